services:
  scheduler:
    extends: {file: host.yaml, service: programs}
    command: python3 -m distributed.cli.dask_scheduler --no-dashboard --host scheduler
    hostname: scheduler
  worker:
    extends: {file: host.yaml, service: programs}
    command: python3 -m distributed.cli.dask_worker tcp://scheduler:8786 --nthreads 1 --no-nanny --no-dashboard
    depends_on: [scheduler]
  job:
    extends: {file: host.yaml, service: programs}
    command:
      - python3
      - -c
      - |
        import time, distributed
        workers = ${ROSTER_REPLICAS_worker}
        with distributed.Client("scheduler:8786", timeout=120) as client:
            client.wait_for_workers(workers)
            client.gather(client.map(abs, range(workers)))  # the first task imports modules
            start = time.monotonic()
            client.gather(client.map(time.sleep, [0.5] * (${SLEEPS}), pure=False))
            print("time", time.monotonic() - start)
