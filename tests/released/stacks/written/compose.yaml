# What ec0fe438 added: a pinned anonymous volume with data, a secret in a variable, and a revision that never came up.
name: written
x-disabled-services: [debug]
services:
  db:
    image: roster-hello
    init: true
    command: ["${PROGRAM:-/bin/serve}"]
    volumes: [{type: volume, target: /data, x-pin: true}]
    secrets: [{source: password, x-env: PASSWORD}]
secrets:
  password: {content: "in a variable"}
