# Traefik routes two host names to replicas on any node, with HTTPS. It finds them through the Docker API.
#   deploy/hello/build hello.tar && rctl image load hello.tar
#   rctl apply deploy/examples/traefik.yaml
#   curl --insecure --resolve shop.test:8443:NODE_ADDRESS https://shop.test:8443/
# Without a certificate of your own, Traefik uses a self-signed one. The names of routers and services in the labels
# must be unique in the cluster. For several stacks and Let's Encrypt, see `traefik-acme`.
name: edge
services:
  proxy:
    image: traefik:v3.7
    command:
      - --providers.swarm
      - --providers.swarm.exposedByDefault=false
      - --providers.swarm.refreshSeconds=2
      - --entrypoints.https.address=:443
      - --entrypoints.https.http.tls=true
      - --global.checkNewVersion=false
    ports: ["8443:443"]
    # /var/run/docker.sock works too, on nodes where Docker is not running.
    volumes: ["/run/roster/docker.sock:/var/run/docker.sock:ro"]
  shop:
    image: roster-hello
    init: true
    pre_stop: [{command: sleep 5}]    # keeps serving until Traefik has dropped this replica
    deploy:
      replicas: 3
      update_config: {order: start-first}
      labels:
        traefik.enable: "true"
        traefik.http.routers.shop.rule: Host(`shop.test`)
        traefik.http.services.shop.loadbalancer.server.port: "8080"
  blog:
    image: roster-hello
    init: true
    pre_stop: [{command: sleep 5}]    # keeps serving until Traefik has dropped this replica
    deploy:
      replicas: 2
      update_config: {order: start-first}
      labels:
        traefik.enable: "true"
        traefik.http.routers.blog.rule: Host(`blog.test`)
        traefik.http.services.blog.loadbalancer.server.port: "8080"
