# A web server that is scaled by your own program, through the Docker API.
services:
  web:
    image: roster-hello            # built by deploy/hello/build
    init: true
    x-readiness: {x-tcp: {port: 8080}, interval: 1s}
  autoscaler:
    image: python:3
    init: true
    command: python3 -u /autoscaler.py web
    configs: [autoscaler.py]
    volumes: ["/run/roster/docker.sock:/var/run/docker.sock"]
    x-docker-api: operate          # equivalent to root on every node
    depends_on: [web]
configs:
  autoscaler.py: {file: autoscaler.py}
