//! Runs and logs rctl commands on a cluster that may still be recovering from a fault.

use std::{collections::BTreeSet, time::Duration};

use roster_tests::{
    drive::{Output, Rctl},
    wait,
};
use serde_json::Value;

/// Covers the longest restart backoff and an aborted volume move, which take a minute each.
pub(super) const TIMEOUT: Duration = Duration::from_secs(180);

pub(super) fn attempt(cluster: &impl Rctl, arguments: &[&str]) -> Output {
    eprintln!("    rctl {}", arguments.join(" "));
    let output = cluster.rctl(arguments);
    if output.code != 0 {
        eprintln!("    exit code {}: {}", output.code, output.stderr.trim());
    }
    output
}

/// Repeats an idempotent command until it succeeds.
#[track_caller]
pub(super) fn retry(cluster: &impl Rctl, arguments: &[&str]) {
    wait::within(TIMEOUT, &format!("`rctl {}` to succeed", arguments.join(" ")), || {
        let output = attempt(cluster, arguments);
        if output.code == 0 { Ok(()) } else { Err(output) }
    });
}

#[track_caller]
pub(super) fn list(cluster: &impl Rctl, arguments: &[&str]) -> Vec<Value> {
    until_listed(cluster, "a response", arguments, |_| true)
}

/// Waits until a command's JSON output meets the condition, and returns it.
#[track_caller]
pub(super) fn until_listed(
    cluster: &impl Rctl,
    what: &str,
    arguments: &[&str],
    condition: impl Fn(&[Value]) -> bool,
) -> Vec<Value> {
    wait::within(TIMEOUT, what, || {
        let output = cluster.rctl(&[arguments, &["-o", "json"]].concat());
        let items = serde_json::from_str::<Vec<Value>>(&output.stdout).ok();
        items.filter(|items| output.code == 0 && condition(items)).ok_or(output)
    })
}

/// Waits until a service of the stack `site` meets the condition, and returns it.
#[track_caller]
pub(super) fn until_service(cluster: &impl Rctl, name: &str, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
    let matches = |service: &Value| service["service"] == name && condition(service);
    let services =
        until_listed(cluster, &format!("{name} {what}"), &["services", "site"], |all| all.iter().any(matches));
    services.into_iter().find(matches).unwrap()
}

pub(super) fn stacks(cluster: &impl Rctl) -> BTreeSet<String> {
    list(cluster, &["services"]).iter().filter_map(|service| service["stack"].as_str().map(str::to_owned)).collect()
}

pub(super) fn remove_stacks(cluster: &impl Rctl, prefix: &str) {
    let stacks = stacks(cluster);
    let names = stacks.iter().map(String::as_str).filter(|name| name.starts_with(prefix));
    cluster.ok(&["rm"].into_iter().chain(names).collect::<Vec<_>>());
}
