name: everywhere
services:
  front:
    image: roster-hello
    init: true
    ports: ["8089:8080"]
    deploy: {mode: global}
