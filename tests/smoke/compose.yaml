name: smoke
services:
  web:
    image: ${SMOKE_REGISTRY:-docker.io/library}/nginx:stable
    ports: ["18080:80"]
    deploy: {replicas: 2}
  db:
    image: ${SMOKE_REGISTRY:-docker.io/library}/postgres:17
    environment: {POSTGRES_PASSWORD: smoke, PGPASSWORD: smoke}
    volumes: ["data:/var/lib/postgresql/data"]
    healthcheck:
      # The image's temporary server for its initialisation listens only on a Unix socket.
      test: [CMD, pg_isready, -h, 127.0.0.1, -U, postgres]
      interval: 2s
      start_period: 2m
volumes:
  data:
