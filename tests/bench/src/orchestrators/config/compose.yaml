name: s@PORT@
services:
  s:
    image: "@IMAGE@"
    command: [sh, -c, "@SCRIPT@"]
    ports: ["@PORT@:80"]
    stop_grace_period: 0s
    deploy: {replicas: @REPLICAS@, restart_policy: {delay: 0s}}
