name: blog
services:
  web:
    image: blog:1
    networks: [default, proxy]
    healthcheck: {x-http: {port: 8080}, interval: 2s}
    pre_stop: [{command: sleep 5}]
    deploy:
      replicas: 3
      labels:
        traefik.enable: "true"
        traefik.http.routers.blog.rule: Host(`blog.example`)
        traefik.http.services.blog.loadbalancer.server.port: "8080"
networks:
  proxy: {external: true}
