# What a35cdb9d added: steps before a start, a redirect, a replaced version of a project file, and a restore.
name: restored
services:
  web:
    image: roster-hello
    init: true
    volumes: ["data:/data", "./uploads:/uploads"]
    pre_start:
      - command: [sh, -c, "echo migrated >> /data/migrations"]
    x-route:
      - http://restored.example
      - {url: "http://www.restored.example", redirect: "http://restored.example"}
volumes:
  data: {}
