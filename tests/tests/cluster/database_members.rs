//! Databases that replicate themselves, with a service for each member.

use std::{collections::BTreeSet, path::PathBuf, thread, time::Duration};

use roster_tests::{
    drive::Rctl,
    lab::{cluster::TestCluster, run},
    wait,
};
use serde_json::json;

use crate::{by_node, stand_in_images};

const MEMBERS: [u16; 3] = [1, 2, 3];
/// Long enough for etcd to elect a leader on a busy machine.
const WRITE_ATTEMPTS: usize = 8;

fn file(version: u32) -> String {
    let mut file = json!({"name": "kv"});
    let peers = MEMBERS.map(|number| format!("etcd{number}=http://etcd{number}:2380")).join(",");
    for number in MEMBERS {
        let name = format!("etcd{number}");
        file["volumes"][&name] = json!({});
        file["services"][&name] = json!({
            "image": "quay.io/coreos/etcd:v3.6.7",
            "command": format!(
                "etcd --name {name} --data-dir /data/etcd --initial-cluster {peers} \
                 --listen-peer-urls http://0.0.0.0:2380 --initial-advertise-peer-urls http://{name}:2380 \
                 --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://{name}:2379"
            ),
            "environment": {"VERSION": version},
            "ports": [format!("2370{number}:2379")],
            "volumes": [format!("{name}:/data")],
        });
    }
    file.to_string()
}

fn client_path(cluster: &TestCluster) -> PathBuf {
    cluster.spec_file().with_file_name("etcdctl")
}

/// Runs etcd's client outside the cluster, through the host that is never rebooted.
fn etcdctl(cluster: &TestCluster, members: &[u16], arguments: &[&str]) -> Result<String, String> {
    let endpoints: Vec<_> =
        members.iter().map(|number| format!("{}:2370{number}", cluster.host("h4").address())).collect();
    let mut client = cluster.done(cluster.lab.operator()).command(client_path(cluster));
    run(client.args(["--command-timeout=2s", "--endpoints", &endpoints.join(",")]).args(arguments))
        .map_err(|error| error.to_string())
}

fn until_healthy(cluster: &TestCluster) {
    for member in MEMBERS {
        wait::until("each member to be healthy", || etcdctl(cluster, &[member], &["endpoint", "health"]));
    }
}

fn update_drain_and_reboot(cluster: &TestCluster) {
    cluster.apply(&file(2));
    // Each member moves to the host that was emptied before.
    cluster.ok(&["node", "activate", "h4"]);
    for host in ["h1", "h2", "h3", "h4"] {
        until_healthy(cluster);
        cluster.ok(&["node", "drain", "--volumes", host]);
        cluster.ok(&["node", "activate", host]);
        assert_eq!(by_node(&cluster.tasks()).len(), 3);
    }
    for host in ["h1", "h2", "h3"] {
        until_healthy(cluster);
        cluster.stop(host);
        cluster.start(host);
    }
    until_healthy(cluster);
}

#[test]
#[ignore = "needs root"]
fn etcd_keeps_its_quorum_and_every_write() {
    let cluster = TestCluster::up(4, 1);
    stand_in_images::load(&cluster, &["etcd"]);
    cluster.ok(&["node", "pause", "h4"]);
    cluster.apply(&file(1));
    cluster.ok(&["cp", "-L", "etcd1:/usr/bin/etcdctl", &client_path(&cluster).to_string_lossy()]);
    until_healthy(&cluster);
    let mut acknowledged = BTreeSet::new();
    thread::scope(|scope| {
        let operator = scope.spawn(|| update_drain_and_reboot(&cluster));
        while !operator.is_finished() {
            assert!(cluster.running().len() >= 2, "two members were stopped at once");
            let key = format!("key{}", acknowledged.len());
            assert!(
                (0..WRITE_ATTEMPTS).any(|_| etcdctl(&cluster, &MEMBERS, &["put", &key, &key]).is_ok()),
                "no quorum"
            );
            acknowledged.insert(key);
            thread::sleep(Duration::from_millis(100));
        }
    });
    for member in MEMBERS {
        let stored =
            wait::until("the keys", || etcdctl(&cluster, &[member], &["get", "--prefix", "--print-value-only", "key"]));
        assert_eq!(stored.lines().map(str::to_owned).collect::<BTreeSet<_>>(), acknowledged);
    }
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn members_find_each_other_by_name_and_by_address() {
    let cluster = TestCluster::up(1, 1);
    cluster.apply(
        "name: s
services:
  queue: {image: roster-hello, init: true}
  queue-1: {image: roster-hello, init: true, hostname: 'broker-{{.Task.Slot}}'}",
    );
    let exec = |service, script: &str| cluster.ok(&["exec", service, "sh", "-c", script]);
    assert_eq!(exec("queue", "wget -qO- queue-1:8080").trim(), "queue-1.1");
    let reverse = exec("queue", &format!("nslookup {}", exec("queue-1", "hostname -i")));
    assert!(reverse.contains("broker-1.s_default"), "{reverse}");
    cluster.down();
}
