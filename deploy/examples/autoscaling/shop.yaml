# A web server that is scaled by its request rate. shop.experiment.yaml measures how it follows a changing load.
services:
  web:
    image: roster-hello            # built by deploy/hello/build
    init: true
    stop_grace_period: 1s
    x-readiness: {x-http: {port: 8080}, interval: 200ms}
    x-autoscale: {min: 1, max: 10, requests: 50, down_after: 10s}
