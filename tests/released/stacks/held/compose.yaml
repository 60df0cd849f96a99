# What d792608a added: a failed update on hold, and the logs of replicas that were scaled away.
name: held
services:
  web:
    image: roster-hello
    init: true
    command: ["${PROGRAM:-false}"]
    deploy: {replicas: "${REPLICAS:-1}"}
