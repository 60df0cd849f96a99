//! A cluster of three hosts with the stack `shop`, and the check that its clients are served.

use std::{fs, net::Ipv4Addr};

use roster_tests::{
    drive::{Rctl, is_running},
    heartbeat,
    lab::cluster::{TestCluster, programs},
    wait,
};

use super::commands::{TIMEOUT, list, retry, until_all_vote};
use crate::{id, node, volume_moves::data};

pub(super) const HOSTS: [&str; 3] = ["h1", "h2", "h3"];
pub(super) const ROWS: &str = "first";

/// `db` runs only as long as h2 keeps its label.
const SPEC: &str = "name: shop
services:
  web: {image: roster-hello, init: true, ports: ['8080:8080'], deploy: {replicas: 3}}
  db:
    image: roster-hello
    init: true
    command: httpd -f -p 8080 -h /data
    ports: ['8081:8080']
    volumes: ['data:/data']
    deploy: {placement: {constraints: [node.labels.disk == ssd]}}
volumes: {data: {}}
";

pub(super) fn address(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, number)
}

pub(super) fn up(controllers: u8) -> TestCluster {
    up_with(controllers, |_| {})
}

pub(super) fn up_with(controllers: u8, prepare: impl FnOnce(&mut TestCluster)) -> TestCluster {
    let cluster = TestCluster::up_with(3, controllers, &programs(), |cluster| {
        cluster.configure(heartbeat::SETTING, heartbeat::DEFAULT);
        prepare(cluster);
    });
    until_all_vote(&cluster);
    deploy(&cluster);
    cluster
}

pub(super) fn apply(cluster: &TestCluster) {
    retry(cluster, &["node", "label", "h2", "disk=ssd"]);
    cluster.apply(SPEC);
}

/// Applies the stack, and writes its data.
pub(super) fn deploy(cluster: &TestCluster) {
    apply(cluster);
    retry(cluster, &["exec", "shop/db", "sh", "-c", &format!("echo {ROWS} > /data/rows")]);
}

pub(super) fn boot(cluster: &TestCluster, hosts: &[&str]) {
    hosts.iter().for_each(|host| cluster.start(host));
}

pub(super) fn rows_on_disk(cluster: &TestCluster) -> String {
    fs::read_to_string(data(cluster, "h2").join("rows")).unwrap().trim().to_owned()
}

/// Requests a published port from outside the cluster until it answers, and returns the response.
#[track_caller]
pub(super) fn fetch(cluster: &TestCluster, host: &str, port: u16, path: &str) -> String {
    let url = format!("http://{}:{port}{path}", cluster.host(host).address());
    let client = cluster.done(cluster.lab.operator());
    wait::within(TIMEOUT, &format!("{host} to answer at {url}"), || client.get(&url))
}

#[track_caller]
pub(super) fn until_recovered(cluster: &TestCluster) {
    until_serving(cluster, cluster);
    until_all_vote(cluster);
}

/// Waits until all hosts serve the stack with its data, and their agents are connected.
#[track_caller]
pub(super) fn until_serving(cluster: &TestCluster, admin: &impl Rctl) {
    for host in HOSTS {
        assert!(fetch(cluster, host, 8080, "/").starts_with("web."));
        assert_eq!(fetch(cluster, host, 8081, "/rows"), ROWS);
    }
    // A node's stored state may be from before the fault, but only a connected agent starts a container.
    for host in HOSTS {
        retry(admin, &["run", "--rm", "--node", host, "--network", "none", "roster-hello:latest", "true"]);
    }
    wait::within(TIMEOUT, "every replica to run on its reported node", || {
        let (tasks, running) = (list(admin, &["ps", "shop"]), cluster.running());
        let all_run = tasks.iter().all(|task| is_running(task) && running.get(&id(task)) == Some(&vec![node(task)]));
        if tasks.len() == 4 && all_run { Ok(()) } else { Err((tasks, running)) }
    });
    let nodes = list(admin, &["node", "ls"]);
    assert!(nodes.iter().any(|node| node["name"] == "h2" && node["labels"]["disk"] == "ssd"), "{nodes:#?}");
    assert_eq!(rows_on_disk(cluster), ROWS);
}
