# A Redis Cluster of three primaries and three replicas. Each member has its own volume, and so keeps its address.
#   rctl apply deploy/examples/redis-cluster.yaml
#   rctl exec redis-cluster/redis.1 redis-cli -c set greeting hello
#   rctl exec redis-cluster/redis.2 redis-cli -c get greeting
# Clients connect to redis:6379 and are redirected to the members' addresses, so they must be on the stack's network.
# Redis does not know the nodes. To survive the loss of one, no primary may share it with its replica or with another
# primary: compare `redis-cli cluster nodes` with `rctl network inspect redis-cluster_default`.
name: redis-cluster
services:
  redis:
    image: redis:7
    command: redis-server --cluster-enabled yes --cluster-node-timeout 5000 --appendonly yes --appendfsync always
    volumes: ["data:/data"]
    x-readiness: {test: [CMD, redis-cli, -e, ping], interval: 2s}
    deploy:
      replicas: 6
  create:                          # forms the cluster unless it exists, then exits
    image: redis:7
    command:
      - bash
      - -c
      - >-
        redis-cli -h redis-1 cluster info | grep cluster_slots_assigned:16384
        || redis-cli --cluster create redis-{1..6}:6379 --cluster-replicas 1 --cluster-yes
    tmpfs: [/data]                 # in place of the image's anonymous volume
    depends_on:
      redis: {condition: service_healthy}
    deploy:
      mode: replicated-job
volumes:
  data: {name: "{{.Service.Name}}-{{.Task.Slot}}"}
