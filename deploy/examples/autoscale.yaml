# Autoscaling: 2 to 10 web servers, with a target of 20 requests per second per replica.
#   rctl apply deploy/examples/autoscale.yaml
#   roster-load http://127.0.0.1:8080/ --rate 150 --for 30s &
#   rctl events -f             scales to 8 replicas within seconds, and back to 2 after the load stops
#   rctl why web               explains the current replica count
name: autoscale

services:
  web:
    image: roster-hello            # built by deploy/hello/build
    init: true
    ports:
      - "8080:8080"
    stop_grace_period: 1s
    x-autoscale:
      min: 2
      max: 10
      requests: 20
      down_after: 15s
