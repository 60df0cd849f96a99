spec: compose.yaml
vary: {web: [1, 2]}
load: {url: "http://web:8080/", rate: [20, 40], limit: {p50: 5s}}
faults: [{at: 1s, kill: web.1}]
fault_run: 4s
repetitions: 2
warm_up: 1s
step: 2s
