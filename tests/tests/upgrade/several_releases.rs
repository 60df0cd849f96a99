//! A cluster that is several releases behind gets the current package directly.

use std::{
    collections::BTreeSet,
    thread,
    time::{Duration, Instant},
};

use roster_tests::{
    drive::{Rctl, is_running, pid},
    lab::cluster::TestCluster,
    wait,
};
use serde_json::Value;

use crate::hosts::{CONTROLLERS, CurrentRctl, DESTINATIONS, Hosts, WORKER};

const SINGLETON: &str = "name: one\nservices: {one: {image: roster-hello, init: true, x-singleton: true}}";
const REPLICAS: &str = "name: many\nservices: {web: {image: roster-hello, init: true, deploy: {replicas: 4}}}";
/// Twice the time after which a silent node is Down: three of the tests' heartbeats.
const OLD_AGENT_TIME: Duration = Duration::from_secs(30);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);

#[test]
fn after_several_releases_nothing_runs_twice_and_only_singletons_restart() {
    let hosts = Hosts::start(|_| {});
    let (cluster, current) = (&hosts.cluster, CurrentRctl(&hosts.cluster));
    cluster.apply(REPLICAS);
    let replicas = list_containers(cluster);
    assert!(replicas.iter().any(|(_, host)| host == WORKER), "{replicas:?}");
    // The singleton starts on the worker, but may move.
    for name in CONTROLLERS {
        cluster.ok(&["node", "pause", name]);
    }
    cluster.apply(SINGLETON);
    for name in CONTROLLERS {
        cluster.ok(&["node", "activate", name]);
    }
    let processes = list_replica_processes(cluster);

    let refused = hosts.upgrade(&DESTINATIONS);
    let advice = ["rctl cluster backup", "install the package on all hosts"];
    assert!(refused.code == 1 && advice.iter().all(|text| refused.stderr.contains(text)), "{refused:#?}");
    assert!(hosts.list_upgraded().is_empty() && !hosts.has_configuration());

    thread::scope(|scope| {
        let upgrade = scope.spawn(|| upgrade_controllers_only(&hosts));
        while !upgrade.is_finished() {
            let running = list_containers(cluster);
            let is_expected = running.is_superset(&replicas) && running.len() <= replicas.len() + 1;
            assert!(is_expected, "besides one singleton, only {replicas:?} may run, but these do: {running:?}");
            thread::sleep(SAMPLE_INTERVAL);
        }
    });

    // rctl can upgrade a worker whose agent is refused, now that the controllers are current. Its check starts
    // containers of its own, so from here on the history of the replicas shows whether one was started again.
    let output = hosts.upgrade(&DESTINATIONS);
    assert!(output.code == 0 && output.stderr.contains("h4: upgraded"), "{output:#?}");
    wait_for_worker(&current, "to be active", |node| node["state"] == "Ready" && !is_under_maintenance(node));
    current.until_running(5);
    assert_eq!(current.json(&["ps", "--all", "many", "-o", "json"]).len(), replicas.len());
    assert_eq!(list_replica_processes(&current), processes);
    assert_eq!(list_containers(cluster).len(), replicas.len() + 1);

    current.ok(&["rm", "one", "many"]);
    cluster.until_no_traces();
    hosts.cluster.down();
}

fn upgrade_controllers_only(hosts: &Hosts) {
    let current = CurrentRctl(&hosts.cluster);
    for name in CONTROLLERS {
        hosts.install_directly(name);
    }
    wait_for_worker(&current, "to be under maintenance", is_under_maintenance);
    let began = Instant::now();
    while began.elapsed() < OLD_AGENT_TIME {
        let worker = find_worker(&current).unwrap();
        assert!(is_under_maintenance(&worker), "{worker:#}");
        thread::sleep(OLD_AGENT_TIME / 10);
    }
}

fn is_under_maintenance(node: &Value) -> bool {
    node["maintenance_until"].is_string()
}

/// Fails with rctl's message while the cluster has no leader.
fn find_worker(rctl: &impl Rctl) -> Result<Value, String> {
    let output = rctl.rctl(&["node", "ls", "-o", "json"]);
    let nodes: Vec<Value> = serde_json::from_str(&output.stdout).map_err(|_| output.stderr)?;
    Ok(nodes.into_iter().find(|node| node["name"] == WORKER).expect("the worker stays a member"))
}

fn wait_for_worker(rctl: &impl Rctl, what: &str, condition: impl Fn(&Value) -> bool) {
    wait::until(&format!("{WORKER} {what}"), || {
        let worker = find_worker(rctl)?;
        if condition(&worker) { Ok(()) } else { Err(worker.to_string()) }
    });
}

/// The task and host of each container that has a process, according to the kernel.
fn list_containers(cluster: &TestCluster) -> BTreeSet<(String, String)> {
    let on_hosts = |(task, hosts): (String, Vec<String>)| hosts.into_iter().map(move |host| (task.clone(), host));
    cluster.running().into_iter().flat_map(on_hosts).collect()
}

fn list_replica_processes(rctl: &impl Rctl) -> BTreeSet<u32> {
    let tasks = rctl.tasks();
    tasks.iter().filter(|task| task["stack"] == "many" && is_running(task)).map(pid).collect()
}
