//! The names and addresses by which the members of clustered software know themselves and each other.

use roster_tests::{drive::Rctl, lab::cluster::TestCluster, wait};
use serde_json::Value;

use crate::stand_in_images;

const STACK: &str = "
name: shop
x-service: &service {image: roster-hello, init: true, stop_grace_period: 1s}
services:
  member:
    <<: *service
    hostname: 'Zoo{{.Task.Slot}}'
    domainname: example
    networks: {default: {aliases: [both]}}
    deploy: {replicas: 2, placement: {max_replicas_per_node: 1}}
  db:
    <<: *service
    volumes: ['data:/data']
    networks: {default: {aliases: [primary, both]}}
volumes:
  data:
";

const ONE_PER_NODE: &str = "
name: spread
services:
  web: {image: roster-hello, init: true, stop_grace_period: 1s, deploy: {placement: {max_replicas_per_node: 1}}}
";

const BINDS_TO_ITS_NAME: &str = "
name: bind
services:
  cache: {image: 'redis:7', command: redis-server --bind cache}
  client: {image: 'redis:7', command: sleep inf, init: true}
";

fn task(cluster: &TestCluster, name: &str) -> Value {
    cluster.tasks().into_iter().find(|task| task["name"] == name).unwrap_or_else(|| panic!("no task {name}"))
}

#[track_caller]
fn until_reaches(cluster: &TestCluster, from: &str, target: &str, replica: &str) {
    wait::until(&format!("{from} to reach {replica} at {target}"), || {
        let output = cluster.rctl(&["exec", from, "timeout", "3", "wget", "-qO-", &format!("http://{target}/")]);
        if output.stdout.trim() == replica { Ok(()) } else { Err(output) }
    });
}

#[test]
#[ignore = "needs root"]
fn templated_host_names_resolve_and_a_single_replica_listens_on_its_service_name() {
    let cluster = TestCluster::up(2, 1);
    cluster.load_image();
    cluster.apply(STACK);
    // One member is on the client's host, and the other is not.
    for slot in [1, 2] {
        for name in [format!("zoo{slot}"), format!("zoo{slot}.example")] {
            until_reaches(&cluster, "db.1", &format!("{name}:8080"), &format!("member.{slot}"));
            let why = cluster.ok(&["network", "why", "db", &name]);
            assert!(why.contains(&format!("it is shop/member.{slot},")), "{why}");
        }
    }

    let first = task(&cluster, "db.1");
    for name in ["db", "primary"] {
        // wget prints the address that it connects to.
        let output = cluster.rctl(&["exec", "db.1", "wget", "-O-", &format!("http://{name}:8080/")]);
        assert!(output.stderr.contains(&format!("({}:8080)", first["address"].as_str().unwrap())), "{output:?}");
    }
    until_reaches(&cluster, "db.1", "both:8080", "member.1");
    until_reaches(&cluster, "member.1", "member:8080", "member.2");

    cluster.ok(&["scale", "--settle=1s", "db=2"]);
    until_reaches(&cluster, "db.2", "db:8080", "db.1");
    until_reaches(&cluster, "db.1", "db:8080", "db.2");
    until_reaches(&cluster, "db.1", "primary:8080", "db.2");
    assert_eq!(task(&cluster, "db.1")["id"], first["id"]);

    // The first replica's node gets no new task here.
    cluster.apply(ONE_PER_NODE);
    cluster.ok(&["scale", "--settle=1s", "web=2"]);
    until_reaches(&cluster, "web.1", "web:8080", "web.2");

    stand_in_images::load(&cluster, &["redis"]);
    cluster.apply(BINDS_TO_ITS_NAME);
    wait::until("Redis to respond at its service's name", || {
        let output = cluster.rctl(&["exec", "client", "timeout", "3", "redis-cli", "-h", "cache", "ping"]);
        if output.stdout.trim() == "PONG" { Ok(()) } else { Err(output) }
    });
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn an_address_survives_a_crash_and_follows_its_volume_to_another_host() {
    let cluster = TestCluster::up(2, 1);
    cluster.load_image();
    cluster.apply(STACK);
    let target = format!("{}:8080", task(&cluster, "db.1")["address"].as_str().unwrap());
    // The killed container is kept for inspection while its replacement runs.
    for command in [&["kill", "db.1"][..], &["volume", "move", "shop_data"]] {
        let before = task(&cluster, "db.1");
        cluster.ok(command);
        cluster.until_tasks("db.1 to be replaced", 3, |task| task["id"] != before["id"]);
        until_reaches(&cluster, "member.1", &target, "db.1");
        until_reaches(&cluster, "member.2", &target, "db.1");
        until_reaches(&cluster, "db.1", "member.1:8080", "member.1");
    }
    cluster.down();
}
