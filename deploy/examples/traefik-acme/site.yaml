services:
  web:
    build: .
    networks: [default, proxy]
    x-balance: {ports: [8080]}
    deploy:
      replicas: 3
      labels:    # a list, because variables in the keys of a mapping are not expanded
        - traefik.enable=true
        - traefik.swarm.lbswarm=true
        - traefik.http.routers.${COMPOSE_PROJECT_NAME}.rule=Host(`${COMPOSE_PROJECT_NAME}.example`)
        - traefik.http.services.${COMPOSE_PROJECT_NAME}.loadbalancer.server.port=8080
networks:
  proxy: {external: true}
