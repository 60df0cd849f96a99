# Plots the queue while policy.sh scales the workers from zero and back. To run it in the lab:
#   sudo deploy/examples/run-in-lab queue-workers --quick
spec: compose.yaml
warm_up: 10s
load:
  url: http://web:8080/
  from: role=load
  timeout: 30s
  stages:
    - {users: 0, for: 12s}
    - {users: 14, for: 25s}
    - {users: 0, for: 20s}
