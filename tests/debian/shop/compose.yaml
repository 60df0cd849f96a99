# The stack of tests/system. Its data is on vm2.
name: shop
services:
  web:
    image: shop-web
    build: .
    init: true
    ports: ["8081:8080"]
    deploy: {placement: {constraints: [node.id == vm1]}}
  db:
    image: roster-hello
    init: true
    ports: ["8082:8080"]
    secrets: [password]
    volumes: ["data:/data"]
    deploy: {placement: {constraints: [node.id == vm2]}}
  # Once it is told to stop, it needs its database after more than the 30 seconds that systemd used to allow.
  app:
    image: roster-hello
    depends_on: [db]
    stop_signal: SIGINT
    stop_grace_period: 2m
    volumes: ["data:/data"]
    command:
      - sh
      - -c
      - |
        close() {
          if rm /data/slow 2> /dev/null; then sleep 35; fi
          timeout 20 wget -q -O /dev/null http://db:8080/ && echo closed >> /data/life
          exit
        }
        trap close INT
        sleep inf &
        wait
volumes: {data: {}}
secrets: {password: {content: sesame}}
