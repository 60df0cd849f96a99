//! The stack `project`, which has two writable project mounts during the faults. A container has written to `notes`.
//! `conf` has only the sent file, so it may fail over.

use std::{fs, path::Path};

use roster_tests::{drive::Rctl, lab::cluster::TestCluster, wait};

use super::commands::{TIMEOUT, list, retry, until_listed};

const FILE: &str = "
name: project
services:
  conf: {image: roster-hello, init: true, volumes: ['./conf:/mount'], deploy: {update_config: {monitor: 1s}}}
  notes: {image: roster-hello, init: true, volumes: ['./notes:/mount'], deploy: {update_config: {monitor: 1s}}}
";

pub(super) fn deploy(cluster: &TestCluster, checkout: &Path) {
    apply(cluster, checkout, "1");
    until_as_sent(cluster, 2);
    retry(cluster, &["exec", "project/notes", "sh", "-c", "printf work > /mount/work"]);
    until_as_sent(cluster, 1);
}

pub(super) fn verify_and_remove(cluster: &TestCluster, checkout: &Path) {
    apply(cluster, checkout, "2");
    for (service, expected) in [("project/conf", "2"), ("project/notes", "2work")] {
        wait::within(TIMEOUT, &format!("{service} to have its files"), || {
            let output = cluster.rctl(&["exec", service, "sh", "-c", "cat /mount/*"]);
            if output.stdout == expected { Ok(()) } else { Err(output) }
        });
    }
    retry(cluster, &["rm", "--volumes", "project"]);
    let volumes = list(cluster, &["volume", "ls"]);
    let mut left: Vec<&str> = volumes.iter().filter_map(|volume| volume["name"].as_str()).collect();
    left.retain(|name| name.starts_with("project_"));
    assert!(left.iter().any(|name| name.starts_with("project_notes")), "a container's files were deleted");
    retry(cluster, &[&["volume", "rm"], &left[..]].concat());
}

fn apply(cluster: &TestCluster, checkout: &Path, version: &str) {
    for directory in ["conf", "notes"] {
        fs::create_dir_all(checkout.join(directory)).unwrap();
        fs::write(checkout.join(directory).join("version"), version).unwrap();
    }
    let file = checkout.join("compose.yaml");
    fs::write(&file, FILE).unwrap();
    retry(cluster, &["apply", "--send-files", "--timeout=60s", &file.to_string_lossy()]);
}

fn until_as_sent(cluster: &TestCluster, count: usize) {
    until_listed(cluster, &format!("{count} project directories without data"), &["volume", "ls"], |volumes| {
        volumes.iter().filter(|volume| volume["as_sent"] == true).count() == count
    });
}
