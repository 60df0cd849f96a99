# A replica that moves with its volume, and has a file that only vm1 has.
name: moving
services:
  store:
    image: roster-hello
    init: true
    environment: {VERSION: "${VERSION:-1}"}
    volumes:
      - data:/data
      - {type: bind, source: ./sent, target: /sent, read_only: true, x-send: true}
volumes: {data: {}}
