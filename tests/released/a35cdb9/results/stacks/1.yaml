name: web-experiment
networks:
  web-experiment_default:
    name: web-experiment_default
services:
  web:
    deploy:
      mode: replicated
      replicas: 1
      restart_policy:
        condition: any
      update_config:
        delay: 0s
        monitor: 5s
        order: stop-first
        parallelism: 1
    image: roster-hello
    init: true
    networks:
      web-experiment_default: null
    stop_grace_period: 1s
