# Compares the load balancing of connections and of requests, behind a gateway with keep-alive. To run it in the lab:
#   sudo deploy/examples/run-in-lab balancing --quick
spec: compose.yaml
vary:
  REPLICAS: [1, 2, 4]
  BALANCE: [connections, requests]
warm_up: 12s                       # the autoscaler adds the replicas in this time
load:
  url: http://gateway/
  from: role=load
  users: 16
