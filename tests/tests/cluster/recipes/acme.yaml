# Pebble replaces Let's Encrypt. It validates the HTTP challenge through the published port of h2.
name: acme
services:
  pebble:
    image: debian:12-slim
    init: true
    command: [pebble, -config, /settings]
    network_mode: host
    extra_hosts: ["shop.example:10.77.0.2", "blog.example:10.77.0.2"]
    environment: {PEBBLE_VA_NOSLEEP: "1", PEBBLE_WFE_NONCEREJECT: "0"}
    configs: [settings, certificate, key]
    healthcheck: {x-tcp: {port: 14000}, interval: 2s}
    deploy: {placement: {constraints: [node.id == h1]}}
configs:
  certificate: {file: acme.pem}
  key: {file: acme.key}
  settings:
    content: |
      {"pebble": {"listenAddress": ":14000", "managementListenAddress": ":15000", "httpPort": 80,
                  "certificate": "/certificate", "privateKey": "/key"}}
