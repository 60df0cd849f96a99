name: shop
services:
  proxy:
    image: traefik:v3.7
    command:
      - --providers.swarm.exposedByDefault=false
      - --providers.swarm.network=proxy
      - --providers.swarm.refreshSeconds=2
      - --entrypoints.http.address=:80
      - --entrypoints.http.http.redirections.entrypoint.to=https
      - --entrypoints.https.address=:443
      - --entrypoints.https.http.tls.certresolver=acme
      - --certificatesresolvers.acme.acme.tlschallenge=true
      - --certificatesresolvers.acme.acme.storage=/data/acme.json
    ports: ["80:80", "443:443"]
    networks: [proxy]
    volumes: ["/run/roster/docker.sock:/var/run/docker.sock:ro", "certificates:/data"]
  web:
    image: shop:1
    networks: [default, proxy]
    healthcheck: {x-http: {port: 8080}, interval: 2s}
    pre_stop: [{command: sleep 5}]    # keeps serving until Traefik has dropped this replica
    deploy:
      replicas: 3
      labels:
        traefik.enable: "true"
        traefik.http.routers.shop.rule: Host(`shop.example`)
        traefik.http.services.shop.loadbalancer.server.port: "8080"
networks:
  proxy: {name: proxy}
volumes:
  certificates:
