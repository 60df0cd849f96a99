services:
  web: {image: roster-hello, init: true, cpus: 0.2, x-readiness: {x-tcp: {port: 8080}, interval: 200ms}}
  wrk:
    extends: {file: host.yaml, service: programs}
    command: wrk -t1 -c2 -d2s -s /script.lua http://web:8080/
    configs: [script.lua]
    deploy: {replicas: 2}
configs:
  script.lua:
    content: |
      function done(summary)
        local file = assert(io.open("/out/requests", "w"))
        file:write(os.getenv("ROSTER_TASK_NAME"), " sent ", summary.requests)
        file:close()
      end
