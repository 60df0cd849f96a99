spec: compose.yaml
vary:
  web.x-autoscale: [1, {max: 2, requests: 10}]
load: {url: "http://web:8080/", rate: [20]}
repetitions: 2
warm_up: 1s
step: 2s
