# Measures PostgreSQL's read throughput under two CPU limits, which are small enough for a laptop. To run it in the lab:
#   sudo deploy/examples/run-in-lab pgbench --quick
spec: [db.yaml, bench.yaml]
vary:
  CPUS: [0.05, 0.2]
load: {service: bench, from: role=load, timeout: 2m}
metrics:
  tps: {match: '^tps = ([0-9.]+)'}
  latency: {match: '^latency average = ([0-9.]+)', unit: ms, best: low}
