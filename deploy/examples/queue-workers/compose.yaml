# A web server queues each order in Redis and waits for a worker. policy.sh decides how many workers run.
services:
  redis:
    image: redis:7
    command: [redis-server, --save, ""]
    healthcheck: {x-tcp: {port: 6379}}
    configs: [policy.sh]
    x-metrics:
      queue: redis-cli llen orders
      workers: sh /policy.sh
  web:
    image: python:3
    init: true
    command: python3 /shop.py web
    configs: [shop.py]
    expose: [8080]
    depends_on: {redis: {condition: service_healthy}}
  worker:
    image: python:3
    init: true
    command: python3 /shop.py worker
    configs: [shop.py]
    depends_on: {redis: {condition: service_healthy}}
    deploy: {replicas: 0}
    x-autoscale: {min: 0, max: 6, metric: redis/workers, target: 1, down_after: 5s}
configs:
  policy.sh: {file: policy.sh}
  shop.py: {file: shop.py}
