# 1,234.5e-1us
# 1m2.5s
spec: [db.yaml, bench.yaml]
vary: {db: [1, 2], DELAY: [20ms, 0ms]}
load: {service: bench, from: role=load, timeout: 10m, collect: [/out]}
start_timeout: 20m
scaling: strong
metrics:
  latency: {match: '^# (.+)', unit: ms, best: low, min: 1, max: 5k}
links: [{between: [site=a, h2], delay: "${DELAY}", loss: 1%, rate: 5mbit}]
faults:
  - {at: 1s, scale: db, to: "${ROSTER_NODES}"}
  - {at: 2s, exec: db.1, command: sh -c 'echo $HOME'}
  - {at: 3s, for: 1s, cut: [site=a, node of db.1]}
