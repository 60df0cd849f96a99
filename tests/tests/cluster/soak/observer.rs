//! Reads processes and ports without Roster's help, and compares them with what rctl reports.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    path::Path,
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::Duration,
};

use roster_tests::{
    clients::{get, get_site},
    drive::{is_running, pid},
    lab::{cluster::TestCluster, is_alive},
    netns::Netns,
    wait,
};
use serde_json::Value;

use super::{
    application::{BALANCED_PORT, HOST_NAME, PORT, REPLICAS, TASKS},
    commands::{TIMEOUT, list, until_listed},
};
use crate::{id, node};

/// Repeats `step` on another thread until `work` returns or panics.
pub(super) fn in_background(interval: Duration, mut step: impl FnMut() + Send, work: impl FnOnce()) {
    thread::scope(|scope| {
        let (_sender, receiver) = mpsc::channel::<()>();
        scope.spawn(move || {
            while receiver.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                step();
            }
        });
        work();
    });
}

pub(super) fn container_pids(cluster: &TestCluster) -> Vec<u32> {
    cluster.lab.hosts.iter().flat_map(|host| cluster.done(host.contained())).map(|process| process.pid).collect()
}

/// The slot of the `web` replica that answers at the address, if it has this version.
fn answering_slot(netns: &Netns, address: Ipv4Addr, version: u32) -> Result<String, String> {
    let page = netns.within(|| get(address, PORT, "/")).map_err(|error| error.to_string())?;
    page.strip_prefix(&format!("{version} ")).map(str::to_owned).ok_or(page)
}

/// Asks inside the process's network namespace, because load balancing follows a replica's state with a delay.
pub(super) fn served_slot(pid: u32, version: u32) -> Option<String> {
    let netns = Netns::of(pid).ok().filter(|_| Path::new(&format!("/proc/{pid}/root/site/version")).exists())?;
    answering_slot(&netns, Ipv4Addr::LOCALHOST, version).ok()
}

pub(super) struct Observer<'a> {
    cluster: &'a TestCluster,
    /// When each node became Ready.
    ready_since: Vec<Value>,
}

impl<'a> Observer<'a> {
    /// Waits until all nodes are Ready.
    pub(super) fn new(cluster: &'a TestCluster) -> Self {
        // After a fault, a node whose agent has not reconnected is still Ready for a while.
        until_listed(cluster, "all agents to respond", &["stats", "--no-stream", "--nodes"], |nodes| {
            nodes.len() == cluster.lab.hosts.len()
        });
        let nodes = until_listed(cluster, "all nodes to be Ready", &["node", "ls"], |nodes| {
            nodes.iter().filter(|node| node["state"] == "Ready").count() == cluster.lab.hosts.len()
        });
        Self { cluster, ready_since: nodes.iter().map(|node| node["since"].clone()).collect() }
    }

    #[track_caller]
    pub(super) fn assert_no_node_was_down(&self) {
        let nodes = list(self.cluster, &["node", "ls"]);
        let is_unchanged = nodes.iter().map(|node| &node["since"]).eq(&self.ready_since);
        assert!(is_unchanged, "a node was Down without an injected fault:\n{:#}", Value::from(nodes));
    }

    /// Prints the tasks if the condition is false.
    #[track_caller]
    pub(super) fn assert(&self, condition: bool, message: &str) {
        assert!(condition, "{message}\n{:#}", Value::from(list(self.cluster, &["ps"])));
    }

    fn serving(&self, version: u32) -> BTreeSet<String> {
        container_pids(self.cluster).into_iter().filter_map(|pid| served_slot(pid, version)).collect()
    }

    /// Does not wait, so that it detects a success that was reported too early.
    #[track_caller]
    pub(super) fn assert_serving(&self, version: u32, minimum: usize) {
        let slots = self.serving(version);
        self.assert(
            slots.len() >= minimum,
            &format!("{minimum} replicas must serve version {version}, but {slots:?} do"),
        );
    }

    /// Waits until exactly `count` replicas serve the version, and every host's published port does.
    #[track_caller]
    pub(super) fn until_serving(&self, version: u32, count: usize) {
        wait::within(TIMEOUT, &format!("{count} replicas to serve version {version}"), || {
            self.check_ports(version, count)
        });
    }

    pub(super) fn check_ports(&self, version: u32, count: usize) -> Result<(), String> {
        let slots = self.serving(version);
        if slots.len() != count {
            return Err(format!("the slots {slots:?} serve version {version}"));
        }
        let client = self.cluster.done(self.cluster.lab.operator());
        for host in &self.cluster.lab.hosts {
            answering_slot(&client, host.address(), version).map_err(|error| format!("{}: {error}", host.name))?;
        }
        Ok(())
    }

    fn check_proxies(&self, version: u32) -> Result<(), String> {
        let client = self.cluster.done(self.cluster.lab.operator());
        for host in &self.cluster.lab.hosts {
            match client.within(|| (get_site(host.address(), HOST_NAME), get(host.address(), BALANCED_PORT, "/"))) {
                (Ok(page), Ok(replica)) if page.starts_with(&format!("{version} ")) && replica == "backend.1" => {}
                other => return Err(format!("{}: {other:?}", host.name)),
            }
        }
        Ok(())
    }

    /// Waits until rctl reports that everything runs, and the processes, routes and ports agree.
    pub(super) fn until_converged(&self, version: u32) {
        let cluster = self.cluster;
        until_listed(cluster, "volume moves to end", &["volume", "ls"], |all| {
            all.iter().all(|it| it["moving_to"].is_null())
        });
        wait::within(TIMEOUT, "every replica and published port to answer", || self.check_ports(version, REPLICAS));
        wait::within(TIMEOUT, "every host's proxy to answer", || self.check_proxies(version));
        wait::within(TIMEOUT, "every task to run once, on its reported node", || {
            let (tasks, running) = (list(cluster, &["ps"]), cluster.running());
            let reported: BTreeMap<_, _> = tasks.iter().map(|task| (id(task), vec![node(task)])).collect();
            let all_run = tasks.len() == TASKS && tasks.iter().all(|task| is_running(task) && is_alive(pid(task)));
            if all_run && reported == running { Ok(()) } else { Err((tasks, running)) }
        });
        until_listed(cluster, "every service to be ok", &["services"], |services| {
            services.iter().all(|service| service["state"] == "ok" || service["wanted"] == 0)
        });
        wait::within(TIMEOUT, "every host to route to the running tasks", || cluster.all_reach_all());
    }
}
