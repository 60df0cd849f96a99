//! Whole clusters of several controllers and many hosts, with the real binaries, in a lab.

mod architectures;
mod autoscale;
mod backup_archives;
mod backup_example;
mod bad_night;
mod celery;
mod certificates;
mod check;
mod clustered_examples;
mod convergence;
mod course;
mod data_on_hosts;
mod database_members;
mod database_passwords;
mod database_starts;
mod docker_swarm;
mod encryption;
mod experiment_examples;
mod experiment_nodes;
mod experiment_tools;
mod experiments;
mod failover;
mod failure;
mod faults;
mod guarantees;
mod guestbook;
mod health_repairs;
mod hosts;
mod http;
mod http_changes;
mod http_failures;
mod http_metrics;
mod http_names;
mod images_direct;
mod images_shared;
mod jobs;
mod lab_vms;
mod leaderless;
mod linearizable;
mod links;
mod membership;
mod node_removal;
mod only_replica;
mod operations;
mod order;
mod overlay;
mod plain;
mod private_ports;
mod project_directories;
mod project_files;
mod readiness;
mod rebalance;
mod reboots;
mod recipes;
#[path = "../../released/records.rs"]
mod records;
mod released_data;
mod replica_names;
mod restores;
mod rollouts;
mod second_writers;
mod secrets;
mod sent_files;
mod slow_disk;
mod slow_reader;
mod soak;
mod ssh_route;
mod stack_backups;
mod stops;
mod troubleshooting;
mod ui;
mod ui_commands;
mod updates;
mod upkeep;
mod users;
mod volume_moves;
mod volume_snapshots;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};

use roster_tests::{
    drive::{Rctl, is_running, pid},
    lab::cluster::TestCluster,
    stand_in_images, wait,
};
use serde_json::Value;

/// A stack of `sleep` containers, which are easy to find among the kernel's processes.
fn sleepers(stack: &str, replicas: usize) -> String {
    format!(
        "name: {stack}\nservices:\n  s:\n    image: roster-hello\n    init: true\n    command: sleep inf\n    \
         network_mode: none\n    stop_grace_period: 1s\n    \
         deploy: {{replicas: {replicas}, restart_policy: {{delay: 0s}}}}\n"
    )
}

fn of_stack<'a>(tasks: &'a [Value], stack: &str) -> Vec<&'a Value> {
    tasks.iter().filter(|task| task["stack"] == stack).collect()
}

fn node(task: &Value) -> String {
    task["node"].as_str().unwrap_or_default().to_owned()
}

fn id(task: &Value) -> String {
    task["id"].as_str().unwrap_or_else(|| panic!("no id: {task:#}")).to_owned()
}

/// How many of the tasks each node has.
fn by_node(tasks: &[Value]) -> BTreeMap<String, usize> {
    let mut count = BTreeMap::new();
    for task in tasks {
        *count.entry(node(task)).or_default() += 1;
    }
    count
}

fn pids(tasks: &[Value]) -> BTreeSet<u32> {
    tasks.iter().map(pid).collect()
}

/// Waits until `count` tasks run, none on these nodes, and the kernel's process list agrees.
#[track_caller]
fn until_running_elsewhere(cluster: &TestCluster, count: usize, not_on: &[&str]) -> Vec<Value> {
    wait::until(&format!("{count} tasks to run, none on {not_on:?}"), || {
        let tasks = cluster.tasks();
        let well = |task: &Value| is_running(task) && !not_on.contains(&node(task).as_str());
        let really = cluster.running();
        let runs = |task: &Value| really.get(&id(task)).is_some_and(|hosts| hosts.contains(&node(task)));
        let right = tasks.len() == count && tasks.iter().all(|task| well(task) && runs(task));
        if right { Ok(tasks) } else { Err(tasks) }
    })
}
