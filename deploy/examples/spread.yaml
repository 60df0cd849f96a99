# Six web servers spread across all hosts, a global service with one replica per host, and a singleton.
#   rctl apply deploy/examples/spread.yaml
#   rctl ps                    shows where each replica runs
# To see failover, kill a host (deploy/lab kill h5, or power it off) and run rctl ps again.
name: spread

services:
  web:
    image: roster-hello            # built by deploy/hello/build
    init: true
    ports:
      - "8080:8080"
    stop_grace_period: 1s
    deploy:
      replicas: 6

  watch:                           # one replica on every host, including hosts that join later
    image: roster-hello
    init: true
    command: sleep inf
    stop_grace_period: 1s
    deploy:
      mode: global

  one:                             # never two containers at once, even during a network partition
    image: roster-hello
    init: true
    command: sleep inf
    stop_grace_period: 1s
    x-singleton: true
