//! Recovery of a service's only replica after SIGKILL, in a cluster with default settings.

use std::{fs, thread::sleep};

use roster_tests::{drive::Rctl, lab::cluster::TestCluster, wait};
use serde_json::Value;

use super::{
    RESTART_WINDOW, kill_to_replacement, median,
    report::{Aim, Row},
    service::{self, Client, PUBLISHED},
};

pub const ROUNDS: usize = 9;
const MARKER: &str = "770041";
/// The times that a client observes, each from the SIGKILL.
const OBSERVED: [&str; 3] = [
    "SIGKILL until the replacement's process runs",
    "until it answers on its own host",
    "until it answers through another host",
];
/// The consecutive steps that `rctl incidents` reports, and the metrics of their rows.
const STEPS: [(&str, &str); 6] = [
    ("detect", "step: the controllers learn of the exit"),
    ("decide", "step: a node is chosen"),
    ("assign", "step: its agent starts work"),
    ("pull", "step: the image is ready"),
    ("start", "step: the program runs"),
    ("ready", "step: the node's port routes to it"),
];

/// Returns the medians of the observed times and of the steps.
pub fn measure(cluster: &TestCluster, rounds: usize) -> Result<Vec<Row>, String> {
    cluster.apply(&service::spec(MARKER, PUBLISHED));
    let times = (0..rounds).map(|_| kill_once(cluster)).collect::<Result<Vec<_>, _>>()?;
    let row =
        |metric, milliseconds| Row::new("recovery", metric, (milliseconds, "ms"), None, Aim::Stated).samples(rounds);
    let mut rows = Vec::new();
    for (index, metric) in OBSERVED.into_iter().enumerate() {
        rows.push(row(metric, median(times.iter().map(|round| round[index] * 1000.0).collect()).ok_or("no rounds")?));
    }
    let steps = median_steps(cluster, rounds);
    for (step, metric) in STEPS {
        match steps[step].as_f64() {
            Some(milliseconds) => rows.push(row(metric, milliseconds)),
            None => eprintln!("bench: rctl incidents has no duration for the step {step}"),
        }
    }
    Ok(rows)
}

/// The [`OBSERVED`] times of one round, in seconds.
fn kill_once(cluster: &TestCluster) -> Result<[f64; 3], String> {
    let operator = cluster.lab.operator().map_err(|error| error.to_string())?;
    let hosts = &cluster.lab.hosts;
    sleep(RESTART_WINDOW);
    let replacement = kill_to_replacement(MARKER)?;
    let path = format!("/proc/{}/cgroup", replacement.pid);
    let cgroups = fs::read_to_string(&path).map_err(|error| format!("{path}: {error}"))?;
    let own = hosts.iter().find(|host| cgroups.contains(&format!("/{}/", host.cgroup_parent)));
    let own = own.ok_or_else(|| format!("the replacement is in no host's cgroup: {cgroups}"))?;
    // The last hosts have no controller, so they learn of the replacement over the network.
    let other = hosts.iter().rfind(|host| host.name != own.name).ok_or("the lab has only one host")?;
    // The killed container is gone by now, so any answer is the replacement's.
    let on_own_host = replacement.seconds + Client::new(&operator, own.address()).wait_for_new(1)?;
    let through_other = on_own_host + Client::new(&operator, other.address()).wait_for_new(1)?;
    Ok([replacement.seconds, on_own_host, through_other])
}

/// Milliseconds by step, once the incidents of all rounds are complete.
fn median_steps(cluster: &TestCluster, rounds: usize) -> Value {
    wait::until("an incident for every round", || {
        let text = cluster.ok(&["incidents", "-o", "json"]);
        let report: Value = serde_json::from_str(&text).map_err(|error| error.to_string())?;
        let incidents = report["incidents"].as_array().into_iter().flatten();
        let complete = incidents.filter(|incident| incident["successor"].is_object()).count();
        if complete >= rounds { Ok(report["percentiles"]["p50"].clone()) } else { Err(text) }
    })
}
