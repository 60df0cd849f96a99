# A web server whose replicas each serve one request at a time, in 100 ms, and answer with a redirect.
services:
  web:
    image: roster-hello            # built by deploy/hello/build
    init: true
    command: [sh, -c, "mkfifo /tmp/lock; exec 3<>/tmp/lock; echo >&3; exec httpd -f -p 8080 -h /www"]
    configs: [{source: order, target: /www/cgi-bin/order, mode: 0755}]
    x-readiness: {x-tcp: {port: 8080}, interval: 500ms}
    # httpd exits at once on SIGTERM, so scaling down would abort the requests that it is still serving.
    pre_stop: [{command: sleep 2}]
    # Users wait for their responses, so the target must be below the 10 requests per second that a replica can serve.
    x-autoscale: {min: 1, max: "${MAX:-8}", requests: 5, down_after: 10s}

configs:
  order:
    content: |
      #!/bin/sh
      # The FIFO is a lock: reading its single line acquires it, and writing the line back releases it.
      exec 3<>/tmp/lock
      read -r _ <&3
      sleep 0.1
      echo >&3
      printf 'Status: 303 See Other\r\nLocation: /\r\n\r\n'
