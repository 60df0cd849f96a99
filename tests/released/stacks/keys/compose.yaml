# The Compose keys that ctl/tests/good and ../store do not have. The image does not exist, so nothing here ever runs.
name: keys
include: [{path: included.yaml, project_directory: ., env_file: values.env}]
services:
  names:
    extends: {service: included, file: included.yaml}
    container_name: named
    domainname: example.test
    dns: [192.0.2.53]
    dns_opt: ["ndots:1"]
    dns_search: [example.test]
    extra_hosts: ["host:host-gateway", "other:192.0.2.7"]
    links: ["included:linked"]
    expose: [80]
    env_file: [{path: values.env, format: raw}]
    label_file: values.env
    networks: {fixed: {ipv4_address: 10.7.0.10, gw_priority: 1, priority: 1}}
    ports: [{target: 80, published: "9180", host_ip: 127.0.0.1, mode: host, name: web, app_protocol: http}]
    platform: linux/amd64
    pull_policy: missing
    tty: true
    stdin_open: true
    x-singleton: available
  privileges:
    image: absent
    privileged: true
    group_add: [audio]
    security_opt: ["no-new-privileges:false", seccomp=unconfined, apparmor=profile, systempaths=unconfined]
    devices: [{source: /dev/null, target: /dev/other, permissions: rw}]
    device_cgroup_rules: ["c 189:* rwm"]
    gpus: [{driver: nvidia, count: 1, capabilities: [gpu]}]
    ipc: host
    pid: host
    userns_mode: host
    cgroup: private
    runtime: runsc
    x-singleton: true
  limits:
    image: absent
    cap_add: [NET_ADMIN]
    cap_drop: [MKNOD]
    ulimits: {nofile: {soft: 1024, hard: 4096}, nproc: 100}
    sysctls: {net.core.somaxconn: 1024}
    shm_size: 16m
    oom_score_adj: 100
    oom_kill_disable: true
    cpu_shares: 512
    cpu_period: 50000
    cpu_quota: 5000
    cpuset: "0"
    mem_limit: 64m
    mem_reservation: 16m
    memswap_limit: 128m
    mem_swappiness: 10
    pids_limit: 100
    storage_opt: {size: 64m}
    blkio_config:
      weight: 300
      weight_device: [{path: /dev/sda, weight: 400}]
      device_read_bps: [{path: /dev/sda, rate: 1mb}]
      device_write_bps: [{path: /dev/sda, rate: 1mb}]
      device_read_iops: [{path: /dev/sda, rate: 100}]
      device_write_iops: [{path: /dev/sda, rate: 100}]
  sidecar:
    image: absent
    network_mode: service:limits
    ipc: service:limits
    pid: service:limits
    cpus: 0.1
  mounts:
    image: absent
    network_mode: bridge
    volumes:
      - {type: volume, source: share, target: /share, volume: {nocopy: true, subpath: part}}
      - {type: bind, source: /srv, target: /srv, consistency: cached, bind: {selinux: z}}
    secrets: [{source: file, target: key, uid: "33", gid: "33", mode: 0400}]
    configs: [variable]
    depends_on: {placed: {condition: service_healthy, restart: true, required: false}}
  placed:
    image: absent
    healthcheck: {test: "true"}
    x-canary: 1
    x-affinity: client
    x-autoscale: {min: 2, max: 4, requests: 50, down_after: 2m}
    deploy:
      placement: {constraints: [node.labels.zone == a], preferences: [spread: node.labels.disk], max_replicas_per_node: 1}
      update_config: {failure_action: rollback, max_failure_ratio: 0.2}
      rollback_config: {parallelism: 2, delay: 1s, order: stop-first, monitor: 1s, failure_action: continue}
  by-cpu:
    image: absent
    x-autoscale: {max: 2, cpu: 70}
    deploy:
      endpoint_mode: dnsrr
      resources: {reservations: {devices: [{driver: cdi, device_ids: [vendor.example/class=name], capabilities: [gpu]}]}}
  by-memory: {image: absent, mem_limit: 64m, x-autoscale: {max: 2, memory: 80}}
  by-pressure: {image: absent, x-autoscale: {max: 2, pressure: 10}}
  everywhere: {image: absent, deploy: {mode: global-job}}
  nightly: {image: absent, x-schedule: {cron: "@daily", overlap: replace}}
  optional: {image: absent, profiles: [debug]}
networks:
  fixed:
    name: fixed
    driver: overlay
    driver_opts: {com.docker.network.driver.mtu: 1400}
    attachable: true
    enable_ipv4: true
    labels: {kind: fixed}
    ipam:
      driver: default
      config: [{subnet: 10.7.0.0/24, gateway: 10.7.0.254, ip_range: 10.7.0.128/26, aux_addresses: {printer: 10.7.0.130}}]
volumes:
  share: {name: share, driver: local, driver_opts: {type: nfs, o: "addr=192.0.2.9", device: ":/share"}}
secrets:
  file: {name: from-file, file: values.env}
configs:
  variable: {environment: FROM_FILE}
