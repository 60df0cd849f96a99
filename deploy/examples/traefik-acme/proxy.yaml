name: proxy
services:
  traefik:
    image: traefik:v3.7
    command:
      - --providers.swarm.exposedByDefault=false
      - --providers.swarm.network=proxy
      - --providers.swarm.refreshSeconds=2
      - --entrypoints.http.address=:80
      - --entrypoints.http.http.redirections.entrypoint.to=https
      - --entrypoints.https.address=:443
      - --entrypoints.https.http.tls.certresolver=acme
      - --certificatesresolvers.acme.acme.httpchallenge.entrypoint=http
      - --certificatesresolvers.acme.acme.storage=/data/acme.json
    ports: ["80:80", "443:443"]
    networks: [proxy]
    volumes: ["/run/roster/docker.sock:/var/run/docker.sock:ro", "certificates:/data"]
networks:
  proxy: {name: proxy}
volumes:
  certificates:
