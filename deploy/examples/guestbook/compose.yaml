# A guestbook: nginx, two replicas of a small Python application, PostgreSQL, Redis, and a migration that runs once.
#   rctl apply deploy/examples/guestbook/compose.yaml
#   curl http://127.0.0.1:8080/entries.json          or open http://127.0.0.1:8080/ in a browser
# Without access to Docker Hub, first build the images from Debian packages and load them:
#   deploy/examples/guestbook/images /tmp/images
#   for image in /tmp/images/*.tar; do rctl image load "$image"; done
# The stack runs on one host or several. This file also works with Docker Compose.
name: guestbook

services:
  proxy:
    image: nginx:1
    ports:
      - "${GUESTBOOK_PORT:-8080}:80"
    networks: [front]
    configs:
      - source: nginx.conf
        target: /etc/nginx/nginx.conf
    depends_on:
      web:
        condition: service_healthy

  web:
    image: python:3
    command: python3 /guestbook.py
    init: true                     # forwards the stop signal, which Python ignores as PID 1
    networks: [front, back]        # the only service on both networks
    configs: [guestbook.py]        # mounted at /guestbook.py
    secrets: [db_password]         # mounted at /run/secrets/db_password
    depends_on:
      migrate:
        condition: service_completed_successfully
      redis:
        condition: service_healthy
    healthcheck:
      test: ["CMD", "python3", "-c", "import urllib.request as r; r.urlopen('http://127.0.0.1:8000/health')"]
      interval: 2s
      timeout: 5s
    deploy:
      replicas: 2

  migrate:                         # creates the table, then exits
    image: postgres:15
    command:
      - sh
      - -c
      - PGPASSWORD=$$(cat /run/secrets/db_password) psql -h db -U guestbook -f /schema.sql
    restart: "no"
    networks: [back]
    configs: [schema.sql]
    secrets: [db_password]
    depends_on:
      db:
        condition: service_healthy

  db:
    image: postgres:15
    environment:
      POSTGRES_USER: guestbook
      POSTGRES_PASSWORD_FILE: /run/secrets/db_password
    networks: [back]
    volumes:
      - entries:/var/lib/postgresql/data
    secrets: [db_password]
    healthcheck:
      test: pg_isready -h 127.0.0.1 -U guestbook
      interval: 1s
      retries: 30                  # initializing a new database takes a few seconds

  redis:
    image: redis:7
    command: redis-server --appendonly yes
    networks: [back]
    volumes:
      - visits:/data
    healthcheck:
      test: redis-cli ping
      interval: 1s

networks:
  front:
  back:
    internal: true                 # its containers can reach only each other; nginx is not attached

volumes:
  entries:
  visits:

configs:
  nginx.conf:
    file: nginx.conf
  guestbook.py:
    file: guestbook.py
  schema.sql:
    file: schema.sql

secrets:
  db_password:
    file: password.txt             # change it before the first start: PostgreSQL keeps its initial password
