# Three replicas of a small HTTP server that responds with its task's name.
#   rctl apply deploy/examples/hello.yaml
#   curl http://127.0.0.1:8080/                      load-balanced round robin across the replicas
#   curl http://127.0.0.1:8080/cgi-bin/unhealthy     the responding replica fails its healthcheck and is replaced
name: hello

services:
  web:
    image: roster-hello            # built by deploy/hello/build
    init: true                     # httpd ignores signals as PID 1
    ports:
      - "${ROSTER_PORT:-8080}:8080"
    healthcheck:
      test: "! test -e /tmp/unhealthy && wget -q -O /dev/null http://127.0.0.1:8080/"
      interval: 2s
      timeout: 2s
      retries: 2
      start_period: 5s
      start_interval: 100ms
    deploy:
      replicas: 3
      resources:
        limits:
          cpus: "0.5"
          pids: 50
      restart_policy:
        condition: any
        window: 2s                 # after running this long, a replica is restarted without backoff
      update_config:
        parallelism: 1
        order: start-first
