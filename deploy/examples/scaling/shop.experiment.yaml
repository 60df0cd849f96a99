# Measures the shop's throughput with 1 to 8 replicas. To run it in the lab (rctl estimates 4m24s):
#   sudo deploy/lab up 3
#   deploy/hello/build hello.tar && sudo deploy/lab rctl image load hello.tar
#   sudo deploy/lab rctl node label h3 role=load
#   sudo deploy/lab rctl experiment run --quick deploy/examples/scaling/shop.experiment.yaml
spec: shop.yaml
vary:
  web: [1, 2, 4, 8]
load:
  url: http://web:8080/cgi-bin/page
  limit: {p50: 400ms, errors: 1%}
  from: role=load
