# A shop whose replicas each serve one request at a time, and share one database.
# shop.experiment.yaml measures how its throughput scales with the number of replicas.
services:
  web:
    image: roster-hello            # built by deploy/hello/build
    init: true
    stop_grace_period: 1s
    command: &serve [sh, -c, "echo well > /www/index.html; mkfifo /tmp/turn; exec 3<>/tmp/turn; echo >&3; exec httpd -f -p 8080 -h /www"]
    configs: [{source: page, target: /www/cgi-bin/page, mode: 0755}]
    healthcheck: &healthy
      x-http: {port: 8080}
      interval: 5s
      start_period: 30s
      start_interval: 100ms

  db:
    image: roster-hello
    init: true
    stop_grace_period: 1s
    command: *serve
    configs: [{source: row, target: /www/cgi-bin/row, mode: 0755}]
    healthcheck: *healthy

configs:
  page:
    content: |
      #!/bin/sh
      # The FIFO is a lock: reading its single line acquires it, and writing the line back releases it.
      exec 3<>/tmp/turn
      read -r _ <&3
      sleep 0.05
      wget -q -O /dev/null http://db:8080/cgi-bin/row
      echo >&3
      printf 'Content-Type: text/plain\r\n\r\na page\n'
  row:
    content: |
      #!/bin/sh
      exec 3<>/tmp/turn
      read -r _ <&3
      sleep 0.015
      echo >&3
      printf 'Content-Type: text/plain\r\n\r\na row\n'
