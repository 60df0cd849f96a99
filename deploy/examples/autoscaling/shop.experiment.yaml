# Measures how quickly autoscaling follows a step, a spike and a ramp. To run it in the lab:
#   sudo deploy/lab up 3
#   deploy/hello/build hello.tar && sudo deploy/lab rctl image load hello.tar
#   sudo deploy/lab rctl node label h3 role=load
#   sudo deploy/lab rctl experiment run --quick deploy/examples/autoscaling/shop.experiment.yaml
spec: shop.yaml
load:
  url: http://web:8080/
  from: role=load
  stages:
    - {rate: 30, for: 10s}
    - {rate: 180, for: 20s}        # a step
    - {rate: 430, for: 5s}         # a spike
    - {rate: 180, for: 25s}
    - {ramp: 30, for: 15s}
    - {rate: 30, for: 20s}
