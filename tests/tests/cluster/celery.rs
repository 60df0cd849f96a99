//! Autoscaling of real Celery workers, with the manual's settings and metric.

use roster_tests::{drive::Rctl, lab::cluster::TestCluster, stand_in_images, wait};

/// Each task records its start, waits for the key `finish`, and records its end.
const FILE: &str = r#"
name: shop
services:
  redis:
    image: redis:7
    healthcheck: {x-tcp: {port: 6379}}
    x-metrics:
      tasks: redis-cli eval "return redis.call('llen', 'celery') + redis.call('hlen', 'unacked')" 0
  client: {image: 'celery:5', init: true, command: sleep inf, configs: [tasks.py]}
  worker:
    image: celery:5
    init: true
    command: python3 -m celery --app tasks worker --concurrency 1
    configs: [tasks.py]
    stop_grace_period: 1m
    deploy: {replicas: 0}
    x-autoscale: {min: 0, max: 6, metric: redis/tasks, target: 5, down_after: 2s}
configs:
  tasks.py:
    content: |
      import celery, redis, time
      app = celery.Celery('tasks', broker='redis://redis')
      app.conf.update(task_acks_late=True, worker_prefetch_multiplier=1)
      store = redis.Redis('redis')
      @app.task
      def work(number):
          store.sadd('started', number)
          while not store.exists('finish'):
              time.sleep(0.2)
          time.sleep(3)
          store.sadd('finished', number)
"#;

#[test]
#[ignore = "needs root"]
fn workers_scale_from_zero_to_six_and_back_and_lose_no_task() {
    let cluster = TestCluster::up(2, 1);
    stand_in_images::load(&cluster, &["redis", "celery"]);
    let until_count = |set: &str, expected: &str| {
        wait::within(wait::TIMEOUT * 3, &format!("{expected} {set} tasks"), || {
            let count = cluster.ok(&["exec", "redis", "redis-cli", "scard", set]);
            if count.trim() == expected { Ok(()) } else { Err(count) }
        });
    };
    cluster.apply(FILE);
    cluster.until_running(2);

    cluster.ok(&["exec", "client", "python3", "-c", "import tasks\nfor n in range(30): tasks.work.delay(n)"]);
    until_count("started", "6");
    cluster.until_running(8);

    // The count falls with the queue, so workers are stopped while they are busy.
    cluster.ok(&["exec", "redis", "redis-cli", "set", "finish", "1"]);
    until_count("finished", "30");
    cluster.until_running(2);
    cluster.down();
}
