# What e9b911cf added: routes, a certificate, balanced requests, metrics, autoscaling on them, and a stack's snapshots.
# site.pem is generated before this file is applied.
name: site
x-snapshots: {every: 1h, keep: 3}
services:
  db:
    image: roster-hello
    init: true
    environment: {VERSION: "${VERSION:-2}"}
    volumes: ["data:/data", "cache:/cache"]
    x-metrics:
      queue: {command: [sh, -c, "cat /cache/queue || echo 0"], interval: 1s, timeout: 20s}
  web:
    image: roster-hello
    init: true
    volumes: ["uploads:/uploads"]
    x-route:
      - {url: "https://site.example", port: 8080, certificate: tls}
      - "http://plain.example/index.html"
    x-balance: {ports: [8080]}
    x-autoscale: {max: 1, concurrency: 4}
  worker:
    image: roster-hello
    init: true
    deploy: {replicas: 0, update_config: {monitor: 1s}}
    x-autoscale: {min: 0, max: 2, metric: db/queue, target: 1}
volumes:
  data: {}
  uploads: {}
  cache: {x-snapshots: false}
secrets:
  tls: {file: ./site.pem}
