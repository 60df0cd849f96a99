spec: compose.yaml
vary: {web: [1, 2]}
load: {image: roster-hello, command: [sh, -c, "wget -qO /out/page web:8080 && sleep 2 && echo rate 42 latency 7ms"], collect: [/out]}
metrics:
  rate: {match: 'rate ([0-9]+)'}
  latency: {match: 'latency ([0-9]+ms)', unit: ms, best: low, max: 50}
repetitions: 2
