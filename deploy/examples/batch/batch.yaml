# A job with a serial part of 0.5 s, and 16 tasks of 0.25 s that it divides among the workers.
# The tasks sleep, so that the job also scales on a machine with few CPUs.
services:
  worker:
    image: roster-hello            # built by deploy/hello/build
    init: true
    configs: [{source: task, target: /www/cgi-bin/task, mode: 0755}]
    x-readiness: {x-http: {port: 8080}, interval: 500ms}
  job:
    image: roster-hello
    init: true
    command: sh -e /job ${ROSTER_REPLICAS_worker:-1}
    configs: [job]
    depends_on:
      worker: {condition: service_healthy}
    deploy: {mode: replicated-job}

configs:
  task:
    content: |
      #!/bin/sh
      sleep 0.25
      printf 'Content-Type: text/plain\r\n\r\ntask %s done by %s\n' "$$QUERY_STRING" "$$ROSTER_TASK_NAME"
  job:
    content: |
      workers=$$1
      sleep 0.5
      for worker in $$(seq $$workers); do
        for task in $$(seq $$worker $$workers 16); do wget -qO- "http://worker-$$worker:8080/cgi-bin/task?$$task"; done &
        pids="$$pids $$!"
      done
      # Without an argument, `wait` would ignore failed tasks.
      for pid in $$pids; do wait $$pid; done
