# Measures the speed-up and efficiency of a batch job with 1 to 8 workers. To run it in the lab:
#   sudo deploy/examples/run-in-lab batch --quick
spec: batch.yaml
vary:
  worker: [1, 2, 4, 8]
load: {service: job, from: role=load, timeout: 2m}
scaling: strong
