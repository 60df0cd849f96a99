# What f296b782 added: snapshots, a copy of project files, listeners and a pinned tag.
name: snapshots
services:
  db:
    image: roster-hello
    init: true
    environment: {VERSION: "${VERSION:-2}"}
    volumes: ["data:/data"]
  app:
    image: roster-hello
    init: true
    pids_limit: -1
    mem_reservation: 16m
    volumes: ["./uploads:/uploads"]
volumes:
  data: {x-snapshots: {every: 1h, keep: 3, max_pause: 30s}}
