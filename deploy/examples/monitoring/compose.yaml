# Prometheus for the whole cluster, with alert rules. See docs/operating.md.
#   rctl apply deploy/examples/monitoring/compose.yaml
#   rctl port-forward monitoring/prometheus 9090      # then open http://127.0.0.1:9090/alerts
name: monitoring
services:
  prometheus:
    image: prom/prometheus:v2.53.4
    command:
      - --config.file=/config/prometheus.yml
      - --storage.tsdb.path=/prometheus
      - --web.enable-remote-write-receiver
      # A failed host sends no staleness markers, so its series must expire quickly.
      - --query.lookback-delta=30s
    configs:
      - {source: prometheus, target: /config/prometheus.yml}
      - {source: alerts, target: /config/alerts.yml}
    volumes: ["data:/prometheus"]
    # `rctl port-forward` needs a leader. Without one, reach this port on Prometheus's host, as with `ssh -L`.
    ports: ["127.0.0.1:9643:9090"]

  # Roster's daemons serve their metrics only on loopback, so a collector on every host forwards them.
  collector:
    image: prom/prometheus:v2.53.4
    command:
      - --config.file=/config/collector.yml
      - --enable-feature=agent,expand-external-labels
      - --storage.agent.path=/tmp/wal
      - --web.listen-address=127.0.0.1:9642
    network_mode: host
    environment: {NODE: "{{.Node.ID}}"}
    configs: [{source: collector, target: /config/collector.yml}]
    depends_on: [prometheus]
    deploy: {mode: global}

configs:
  prometheus: {file: prometheus.yml}
  alerts: {file: alerts.yml}
  collector: {file: collector.yml}
volumes:
  data: {}
