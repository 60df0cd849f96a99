spec: shop.yaml
load:
  urls: ["http://web/", {url: "https://web/cart", weight: 9}]
  limit: {p99: 50ms, errors: 1%}
  stages: [{rate: 5, for: 10s}, {ramp: 50, for: 1m}]
  headers: {Host: shop}
faults: [{at: 1s, kill: web.1}, {at: 2s, for: 1s, squeeze: web.1, cpus: 0.2}]
repetitions: 2
warm_up: 1s
