# Appends the query and the body of each request for /cgi-bin/post to /tmp/messages.
name: webhook
services:
  webhook:
    image: roster-hello
    init: true
    ports: ["8099:8080"]
    configs: [{source: post, target: /www/cgi-bin/post, mode: 0755}]
    deploy: {placement: {constraints: [node.id == h1]}}
configs:
  post:
    content: |
      #!/bin/sh
      echo "$$QUERY_STRING $$(head -c "$$CONTENT_LENGTH")" >> /tmp/messages
      printf 'Content-Type: text/plain\r\n\r\n'
