//! The stack `project`, which has two stored directories during the faults. A container has written to `notes`. `conf`
//! has only the sent file, so it may fail over.

use std::fs;

use roster_tests::{drive::Rctl, lab::cluster::TestCluster, wait};

use super::commands::{TIMEOUT, attempt, list, remove_stacks, retry, until_listed};

const FILE: &str = "
name: project
services:
  conf: {image: roster-hello, init: true, volumes: ['./conf:/mount'], deploy: {update_config: {monitor: 1s}}}
  notes: {image: roster-hello, init: true, volumes: ['./notes:/mount'], deploy: {update_config: {monitor: 1s}}}
";
const CONF: &str = "project_conf-0c326c4f";
const NOTES: &str = "project_notes-ab5aa970";

pub(super) fn deploy(cluster: &TestCluster) {
    // The hosts see the checkout, so its sources would be bind mounts if their stored directories did not exist yet.
    for (source, volume) in [("./conf", CONF), ("./notes", NOTES)] {
        retry(cluster, &["volume", "create", "--label", &format!("roster.source={source}"), volume]);
    }
    apply(cluster, "1");
    until_as_sent(cluster, &[CONF, NOTES]);
    retry(cluster, &["exec", "project/notes", "sh", "-c", "printf work > /mount/work"]);
    until_as_sent(cluster, &[CONF]);
}

pub(super) fn verify_and_remove(cluster: &TestCluster) {
    apply(cluster, "2");
    for (service, expected) in [("project/conf", "2"), ("project/notes", "2work")] {
        wait::within(TIMEOUT, &format!("{service} to have its files"), || {
            let output = cluster.rctl(&["exec", service, "sh", "-c", "cat /mount/*"]);
            if output.stdout == expected { Ok(()) } else { Err(output) }
        });
    }
    remove_stacks(cluster, "project");
    // A failover leaves a copy, which the leader may record at any time.
    wait::within(TIMEOUT, "the project's volumes to be removed", || {
        let volumes = list(cluster, &["volume", "ls"]);
        match volumes.iter().filter_map(|volume| volume["name"].as_str()).find(|name| name.starts_with("project_")) {
            Some(name) => Err(attempt(cluster, &["volume", "rm", name])),
            None => Ok(()),
        }
    });
}

fn apply(cluster: &TestCluster, version: &str) {
    let checkout = cluster.spec_file().with_file_name("project");
    for directory in ["conf", "notes"] {
        fs::create_dir_all(checkout.join(directory)).unwrap();
        fs::write(checkout.join(directory).join("version"), version).unwrap();
    }
    let file = checkout.join("compose.yaml");
    fs::write(&file, FILE).unwrap();
    retry(cluster, &["apply", "--send-files", "--timeout=60s", &file.to_string_lossy()]);
}

fn until_as_sent(cluster: &TestCluster, names: &[&str]) {
    until_listed(cluster, &format!("only {names:?} to be unwritten"), &["volume", "ls"], |volumes| {
        volumes.iter().filter(|volume| volume["as_sent"] == true).map(|volume| &volume["name"]).eq(names)
    });
}
