# Uses settings that Roster stores in another form. A second run must change nothing.
- hosts: localhost
  connection: local
  gather_facts: false
  tasks:
    - community.docker.docker_network:
        name: front
        labels: {tier: front}
        attachable: false
        driver_options: {encrypted: ''}
        ipam_config: [{subnet: 172.28.0.0/24, aux_addresses: {router: 172.28.0.9}}]
        appends: true
    - community.docker.docker_network: {name: back, driver: overlay, attachable: true, appends: true}
    - community.docker.docker_config: {name: site, data: one}
    - community.docker.docker_swarm_service:
        name: web
        image: roster-hello
        init: true
        env: {B: '2', A: '1'}
        networks: [front, back]
        configs: [{config_name: site, filename: site.conf}]
        mounts:
          - {type: tmpfs, target: /cache/}
          - type: volume
            source: scratch
            target: /scratch
            labels: {tier: front}
            driver_config: {name: local, options: {type: tmpfs, device: tmpfs, o: size=1m}}
        cap_add: [net_admin]
        publish: [{published_port: 8000, target_port: 8080}]
        placement: {constraints: [node.platform.os==linux]}
        logging: {driver: json-file, options: {max-size: 1m}}
        restart_config: {condition: on-failure, delay: 1s}
        update_config: {parallelism: 2, order: start-first}
