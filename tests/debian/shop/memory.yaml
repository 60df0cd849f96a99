name: memory
x-service: &service {image: roster-hello, init: true, restart: "no", network_mode: none}
services:
  small: *service
  modest: {<<: *service, mem_reservation: 32m}
  # Grows to 30 workers of 16 MiB when /grow appears.
  pool:
    <<: *service
    mem_reservation: 100m
    command:
      - sh
      - -c
      - until [ -e /grow ]; do sleep 2; done;
        for i in $$(seq 30); do dd if=/dev/zero bs=16M count=1 | sleep 1000 & sleep 0.2; done;
        echo grown; sleep 1000
