# mpirun starts its daemon on each worker through a shell on a TCP port, in place of SSH.
services:
  worker:
    extends: {file: host.yaml, service: programs}
    command: /bin/nc -ll -p 514 -e /usr/bin/sh
    x-readiness: {x-tcp: {port: 514}, interval: 200ms}
    configs: [{source: remote-shell, mode: 0755}]
  job:
    extends: {file: host.yaml, service: programs}
    command:
      - sh
      - -ec
      - |
        mpirun.openmpi --allow-run-as-root --mca plm_rsh_agent /remote-shell --mca plm_rsh_no_tree_spawn 1 --bind-to none \
          --leave-session-attached \
          --host $$(seq -s, -f worker-%g ${ROSTER_REPLICAS_worker}) -n ${ROSTER_REPLICAS_worker} \
          sh -c 'echo $$ROSTER_TASK_NAME is one of $$OMPI_COMM_WORLD_SIZE ranks'
    configs: [{source: remote-shell, mode: 0755}]
configs:
  remote-shell:
    content: |
      #!/bin/sh
      host=$$1
      shift
      echo "$$*" | /bin/nc $$host 514
