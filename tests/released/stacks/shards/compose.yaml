# What 5a6555ba added to stacks: a volume for each replica, sent files, probes, hooks and log limits.
name: shards
x-send: true
services:
  shard:
    image: roster-hello
    init: true
    expose: ["8080"]
    volumes: ["data:/data", "./site:/site:ro", "./site/page:/page"]
    healthcheck: {x-http: {port: 8080, path: /, headers: {Host: shard}, status: [200, 204]}, interval: 1s, timeout: 10s}
    x-readiness: {x-tcp: {port: 8080}, interval: 1s, timeout: 10s}
    post_start: [{command: "touch /started"}]
    pre_stop: [{command: "true"}]
    logging: {options: {max-size: 1m, max-file: "2"}}
    deploy: {replicas: 2}
  idle:
    image: roster-hello
    healthcheck: {x-grpc: {port: 9000, service: idle}}
    deploy: {replicas: 0}
volumes:
  data: {name: "shard-{{.Task.Slot}}", labels: {kind: shard}}
