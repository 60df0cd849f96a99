//! Runs rctl against a cluster that may still be recovering.

use std::{
    collections::BTreeSet,
    path::PathBuf,
    process::{Command, Stdio},
    time::Duration,
};

use roster_tests::{drive::Rctl, lab::cluster::TestCluster, wait};
use serde_json::Value;

/// A recovery has several steps, each of which may have to wait for a timeout or a backoff.
pub(super) const TIMEOUT: Duration = Duration::from_secs(150);

/// Repeats an idempotent command until it succeeds, and returns its stdout.
#[track_caller]
pub(super) fn retry(client: &impl Rctl, arguments: &[&str]) -> String {
    wait::within(TIMEOUT, &format!("`rctl {}` to succeed", arguments.join(" ")), || {
        let output = client.rctl(arguments);
        if output.code == 0 { Ok(output.stdout) } else { Err(output) }
    })
}

/// Repeats a command until its stdout or stderr contains `text`, whatever its exit code. Returns both.
#[track_caller]
pub(super) fn until_prints(client: &impl Rctl, arguments: &[&str], text: &str) -> String {
    wait::within(TIMEOUT, &format!("`rctl {}` to print {text:?}", arguments.join(" ")), || {
        let output = client.rctl(arguments);
        let printed = output.stdout + &output.stderr;
        if printed.contains(text) { Ok(printed) } else { Err(printed) }
    })
}

#[track_caller]
pub(super) fn list(client: &impl Rctl, arguments: &[&str]) -> Vec<Value> {
    serde_json::from_str(&retry(client, &[arguments, &["-o", "json"]].concat())).unwrap()
}

/// Waits until exactly these stacks exist in the local state of the host's controller.
#[track_caller]
pub(super) fn until_stacks(cluster: &TestCluster, host: &str, expected: &[&str]) {
    wait::within(TIMEOUT, &format!("{host} to have the stacks {expected:?}"), || {
        let services = list(&cluster.on(host), &["--stale", "services"]);
        let stacks: BTreeSet<&str> = services.iter().map(|service| service["stack"].as_str().unwrap()).collect();
        if stacks == expected.iter().copied().collect() { Ok(()) } else { Err(format!("{stacks:?}")) }
    });
}

/// Waits until every controller of the lab is a reachable voter at its host's current address.
#[track_caller]
pub(super) fn until_all_vote(cluster: &TestCluster) {
    wait::within(TIMEOUT, "all controllers to vote at their current addresses", || {
        let status = cluster.status().unwrap_or_default();
        let listed = status["controllers"].as_array().cloned().unwrap_or_default();
        let votes = |it: &&Value| it["role"] == "voter" && it["reachable"] == true && it["problem"].is_null();
        let all_vote = cluster.lab.controllers().all(|host| {
            listed.iter().filter(votes).any(|it| it["name"] == host.name && it["address"] == host.peer_address())
        });
        if all_vote { Ok(()) } else { Err(status) }
    });
}

/// Runs `cluster join TOKEN --agent` on each host.
#[track_caller]
pub(super) fn join_agents(cluster: &TestCluster, admin: &impl Rctl, hosts: &[&str]) {
    for host in hosts {
        let token = retry(admin, &["token", "create", "--role", "agent", "--quiet"]);
        retry(&cluster.on(host), &["cluster", "join", token.trim(), "--agent"]);
    }
}

/// A user's machine on the lab's network, which knows the cluster only through its context `lab`.
pub(super) struct Laptop<'a>(&'a TestCluster);

impl<'a> Laptop<'a> {
    pub(super) fn new(cluster: &'a TestCluster) -> Self {
        let credentials = cluster.spec_file().with_file_name("ann.json").to_string_lossy().into_owned();
        cluster.ok(&["user", "add", "ann", "--role", "admin", "--out", &credentials]);
        let laptop = Self(cluster);
        laptop.ok(&["context", "set", "lab", "--from", &credentials, "--use"]);
        retry(&laptop, &["ps"]);
        laptop
    }
}

impl Rctl for Laptop<'_> {
    fn rctl_command(&self, arguments: &[&str]) -> Command {
        let lab = &self.0.lab;
        let mut command = self.0.done(lab.operator()).command(lab.place.bin.join("rctl"));
        command.env_clear().env("ROSTER_CONFIG", lab.place.data.join("laptop/config.yaml"));
        self.0.done(lab.operator_clock().apply_to(&mut command));
        command.args(arguments).stdin(Stdio::null());
        command
    }

    fn spec_file(&self) -> PathBuf {
        self.0.spec_file()
    }

    fn logs(&self) -> String {
        self.0.logs()
    }
}
