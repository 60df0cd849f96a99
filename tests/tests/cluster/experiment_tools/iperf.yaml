services:
  server:
    extends: {file: host.yaml, service: programs}
    command: iperf3 --server
    hostname: "server-{{.Node.ID}}"
    healthcheck: {test: "netstat -ltn | grep :5201", start_period: 1m, start_interval: 200ms}
    deploy: {mode: global}
  client:
    extends: {file: host.yaml, service: programs}
    # A rate limit allows an initial burst, so the limited link is measured for longer.
    command: [sh, -ec, "iperf3 -c server-h2 -T h2 -t 10 -f m -b 200M; iperf3 -c server-h3 -T h3 -t 2 -f m -b 200M"]
    deploy: {placement: {constraints: [node.id == h1]}}
