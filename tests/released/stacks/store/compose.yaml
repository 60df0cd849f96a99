# A stack that runs, with one of everything that a cluster stores. `outside` are made by rctl before it is applied.
name: store
services:
  db:
    image: roster-hello
    init: true
    networks: {back: {aliases: [database]}}
    volumes: ["data:/data", "outside:/outside", /anonymous]
    secrets: [password, outside]
    configs: [{source: tuning, target: /etc/tuning.conf}]
  migrate:
    image: roster-hello
    command: [sh, -c, "echo migrated >> /data/migrations"]
    networks: [back]
    volumes: ["data:/data"]
    deploy: {mode: replicated-job}
  app:
    build:
      context: .
      dockerfile: Dockerfile
      target: app
      args: {WORD: built}
      labels: {kind: app}
      tags: ["store-app:1"]
      network: none
      extra_hosts: ["other:192.0.2.7"]
      shm_size: 16m
      ulimits: {nofile: 1024}
      secrets: [password]
      pull: false
      no_cache: false
    init: true
    environment: {VERSION: "${VERSION:-2}"}
    networks: [back, outside]
    ports: ["8090:8080"]
    depends_on:
      db: {condition: service_started}
      migrate: {condition: service_completed_successfully}
  report:
    image: roster-hello
    command: ["true"]
    network_mode: none
    x-schedule: {cron: "0 3 29 2 *", time_zone: Europe/Berlin, starting_deadline: 1m}
networks:
  back: {internal: true, enable_ipv6: true}
  outside: {external: true}
volumes:
  data: {labels: {kind: database}}
  outside: {external: true}
secrets:
  password: {content: "of the stack"}
  outside: {external: true}
configs:
  tuning: {content: "cache = 1"}
