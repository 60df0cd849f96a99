name: routes
services:
  site:
    image: roster-hello
    init: true
    ports: ["8090:8080"]
    x-balance: requests
    x-route: {url: "https://shop.example", certificate: tls}
    deploy: {replicas: 2}
secrets:
  tls: {file: /tmp/shop.pem}
