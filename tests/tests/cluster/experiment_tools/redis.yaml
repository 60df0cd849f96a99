services:
  redis:
    image: redis:7
    command: redis-server --cluster-enabled yes
    x-readiness: {test: [CMD, redis-cli, -e, ping], interval: 1s}
  create:
    image: redis:7
    command:
      - bash
      - -ec
      - |
        redis-cli --cluster create redis-{1..${ROSTER_REPLICAS_redis}}:6379 --cluster-yes
        for member in redis-{1..${ROSTER_REPLICAS_redis}}; do
          until redis-cli -h $$member cluster info | grep cluster_state:ok; do sleep 0.2; done
        done
    depends_on: {redis: {condition: service_healthy}}
  bench:
    image: redis:7
    command: redis-benchmark --cluster -h redis-1 -t set -n 20000 -q
    depends_on: {create: {condition: service_completed_successfully}}
