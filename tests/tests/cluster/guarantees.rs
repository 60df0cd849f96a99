//! Drains, moves and updates while the application misbehaves, and what `--force` changes.

use roster_tests::{drive::Rctl, lab::cluster::TestCluster, wait};
use serde_json::Value;

use super::{node, pids};

const PROBED: &str = "image: roster-hello, init: true, stop_grace_period: 1s, post_start: [command: touch /www/ready], \
                      x-readiness: {x-http: {port: 8080, path: /ready}, interval: 100ms, retries: 1}";

/// Applies the file with all its replicas on h2.
fn on_h2(spec: &str) -> TestCluster {
    let cluster = TestCluster::up(2, 1);
    cluster.ok(&["node", "pause", "h1"]);
    cluster.apply(spec);
    cluster.ok(&["node", "activate", "h1"]);
    cluster
}

fn replicas(cluster: &TestCluster, service: &str) -> Vec<Value> {
    cluster.tasks().into_iter().filter(|task| task["service"] == service).collect()
}

#[track_caller]
fn until_state(cluster: &TestCluster, service: &str, state: &str) {
    wait::until(state, || {
        let services = cluster.json(&["services", "-o", "json"]);
        if services.iter().any(|it| it["service"] == service && it["state"] == state) { Ok(()) } else { Err(services) }
    });
}

#[track_caller]
fn times_out(cluster: &TestCluster, arguments: &[&str], reason: &str) {
    let output = cluster.rctl(&[arguments, &["--timeout=3s"]].concat());
    assert!(output.code == 3 && output.stderr.contains(reason), "{output:?}");
}

#[test]
#[ignore = "needs root"]
fn a_drain_stops_at_the_first_replica_that_does_not_come_up() {
    let cluster = on_h2(
        "name: shop
services:
  web:
    image: roster-hello
    init: true
    environment: {NODE: '{{.Node.ID}}'}
    command: [sh, -c, 'test $$NODE = h2 && exec sleep inf']
    healthcheck: {test: 'test $$NODE = h2', interval: 200ms}
    deploy: {replicas: 3}
",
    );
    let before = pids(&cluster.tasks()[1..]);
    times_out(&cluster, &["node", "drain", "h2"], "waits for web.1 to be up; --force");
    until_state(&cluster, "web", "crash-looping");
    assert_eq!(pids(&cluster.tasks()[1..]), before);
    assert!(before.iter().all(|pid| std::path::Path::new(&format!("/proc/{pid}")).exists()));

    times_out(&cluster, &["node", "drain", "--force", "h2"], "shop/web.3");
    cluster.until_tasks("h2 to be empty", 3, |task| node(task) != "h2");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_volume_move_waits_for_the_other_replicas() {
    let cluster = on_h2(&format!(
        "name: shop
services:
  db: {{{PROBED}, volumes: ['data:/data'], deploy: {{replicas: 2}}}}
volumes: {{data: {{name: 'db-{{{{.Task.Slot}}}}'}}}}
"
    ));
    let before = pids(&cluster.tasks());
    cluster.ok(&["exec", "db.2", "touch", "/data/row"]);
    cluster.ok(&["exec", "db.1", "rm", "/www/ready"]);
    until_state(&cluster, "db", "degraded");
    let planned = cluster.rctl(&["volume", "move", "--dry-run", "db-2"]);
    assert!(planned.stderr.contains("the move waits for db.1 to be up"), "{planned:?}");
    times_out(&cluster, &["volume", "move", "db-2"], "needs db.1 to be up");
    assert_eq!(pids(&cluster.tasks()), before);

    cluster.ok(&["volume", "move", "--force", "db-2"]);
    cluster.ok(&["exec", "db.2", "cat", "/data/row"]);
    // A replica that does not serve needs no --force.
    cluster.ok(&["node", "drain", "--volumes", "h2"]);
    assert!(cluster.tasks().iter().all(|task| node(task) == "h1" && task["ready"] == true));
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn an_update_waits_for_its_dependency_even_if_it_is_forced() {
    let spec = |version: u32| {
        format!(
            "name: shop
services:
  db: {{{PROBED}}}
  web: {{{PROBED}, environment: {{V: {version}}}, depends_on: {{db: {{condition: service_healthy}}}}}}
"
        )
    };
    let cluster = on_h2(&spec(1));
    let before = pids(&replicas(&cluster, "web"));
    cluster.ok(&["exec", "db", "rm", "/www/ready"]);
    until_state(&cluster, "db", "degraded");
    let file = cluster.spec(&spec(2)).to_string_lossy().into_owned();
    times_out(&cluster, &["apply", &file], "waits for db to be healthy");
    assert_eq!(pids(&replicas(&cluster, "web")), before);

    times_out(&cluster, &["apply", "--force", &file], "waits for db to be healthy");
    assert_eq!(pids(&replicas(&cluster, "web")), before, "its replacement could not start");
    cluster.ok(&["exec", "db", "touch", "/www/ready"]);
    until_state(&cluster, "web", "ok");
    assert_eq!(cluster.ok(&["exec", "web", "sh", "-c", "echo $V"]), "2\n");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn states_and_restart_totals_show_what_is_wrong() {
    let cluster = TestCluster::up(1, 1);
    let file = cluster.spec(
        "name: shop
services:
  late: {image: roster-hello, command: [sh, -c, 'sleep 2; exit 1'], deploy: {restart_policy: {window: 1s}}}
  never:
    image: roster-hello
    init: true
    healthcheck: {x-tcp: {port: 80}, interval: 1s}
    deploy: {restart_policy: {window: 1s, max_attempts: 1}}
  nowhere: {image: roster-hello, deploy: {placement: {constraints: [node.id == h9]}}}
  report: {image: roster-hello, command: 'true', deploy: {mode: replicated-job}}
",
    );
    cluster.ok(&["apply", "--detach", &file.to_string_lossy()]);
    for (service, state) in
        [("nowhere", "unschedulable"), ("report", "finished"), ("never", "failed"), ("late", "crash-looping")]
    {
        until_state(&cluster, service, state);
    }
    cluster.until_tasks("the total to exceed the restarts in a row", 4, |task| {
        task["service"] != "late"
            || task["total_restarts"].as_u64() > task["restarts"].as_u64() && task["last_restart"].is_string()
    });
    assert_eq!(replicas(&cluster, "never")[0]["total_restarts"], 1);
    assert_eq!(cluster.ok(&["services", "-q", "-f", "mode=job"]), "shop/report\n");
    cluster.down();
}
