# Merged into proxy.yaml: Traefik contacts only Pebble, and runs on the host that stays up.
services:
  traefik:
    entrypoint:
      - traefik
      - --certificatesresolvers.acme.acme.caserver=https://10.77.0.1:14000/dir
      - --global.checkNewVersion=false
    environment: {LEGO_CA_CERTIFICATES: /certificate}
    configs: [certificate]
    deploy: {placement: {constraints: [node.id == h1]}}
configs:
  certificate: {file: acme.pem}
