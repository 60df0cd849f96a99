global:
  scrape_interval: 5s
  external_labels: {host: "${NODE}"}
scrape_configs:
  - job_name: roster-agent
    static_configs: [{targets: ["127.0.0.1:9641"]}]
  # On a host without a controller, this target is down.
  - job_name: roster-controller
    static_configs: [{targets: ["127.0.0.1:9640"]}]
remote_write:
  - url: http://prometheus:9090/api/v1/write
    queue_config: {batch_send_deadline: 1s}
