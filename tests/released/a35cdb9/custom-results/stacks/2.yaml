name: custom-experiment
networks:
  custom-experiment_default:
    name: custom-experiment_default
services:
  roster-load:
    command:
    - sh
    - -c
    - wget -qO /out/page web:8080 && sleep 2 && echo rate 42 latency 7ms
    deploy:
      mode: replicated
      replicas: 1
      restart_policy:
        condition: none
      update_config:
        delay: 0s
        monitor: 5s
        order: stop-first
        parallelism: 1
    image: roster-hello
    networks:
      custom-experiment_default: null
    stop_grace_period: 10s
    volumes:
    - source: custom-experiment__collect0-rSLOT
      target: /out
      type: volume
  web:
    deploy:
      mode: replicated
      replicas: 2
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
      custom-experiment_default: null
    stop_grace_period: 1s
volumes:
  custom-experiment__collect0-rSLOT:
    external: false
    name: custom-experiment__collect0-r{{.Task.Slot}}
