# Measures how autoscaler.py follows a changing load, and its cost in replica-seconds. To run it in the lab:
#   sudo deploy/examples/run-in-lab custom-autoscaler --quick
spec: compose.yaml
warm_up: 5s
load:
  url: http://web:8080/
  from: role=load
  stages:
    - {rate: 10, for: 3s}
    - {rate: 100, for: 10s}
    - {rate: 10, for: 10s}
