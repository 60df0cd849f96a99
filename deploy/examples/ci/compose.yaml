name: app
services:
  web:
    build: .
    ports: ["8080:8080"]
    healthcheck: {x-http: {port: 8080}, interval: 2s}
    deploy:
      replicas: 3
      update_config: {order: start-first, failure_action: rollback}
