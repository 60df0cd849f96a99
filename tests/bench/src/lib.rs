//! The benchmarks of `deploy/bench`: the real release binaries, compared in the same run with another system (the peer)
//! where there is one. `docs/contributing/benchmarks.md` has the results.
//!
//! [`orchestrators`] compares whole systems on one host, [`swarms`] and [`etcd`] are the peers in a cluster, and
//! [`runtimes`] compares the OCI runtimes. Most other modules are one benchmark each, and [`report`] defines the rows.
//!
//! Running containers are counted in the kernel's process list, never in a system's own store. Absolute times drift
//! with the machine, so compare the ratio to the peer of the same run.

pub mod accuracy;
pub mod agents;
pub mod bare;
pub mod churn;
pub mod client;
pub mod cluster_size;
pub mod clusters;
pub mod crash_loop;
pub mod docker_cli;
pub mod durability;
pub mod edit;
pub mod environment;
pub mod etcd;
pub mod everyday;
pub mod failover;
pub mod generators;
pub mod images;
pub mod logs;
pub mod orchestrators;
pub mod outage;
pub mod overlay;
pub mod page;
pub mod plans;
pub mod ports;
pub mod probes;
pub mod proxy;
pub mod recovery;
pub mod repair;
pub mod report;
pub mod restore;
pub mod rolling;
pub mod roster;
pub mod runtimes;
pub mod sampling;
pub mod service;
pub mod snapshots;
pub mod spread;
pub mod subnets;
pub mod swarms;
pub mod usage_history;
pub mod volume_moves;
pub mod web_server;
pub mod weight;
pub mod wire;
pub mod wireguard;
pub mod writes;

use std::{
    path::Path,
    time::{Duration, Instant},
};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use roster_tests::processes::{ProcessCounter, TIMEOUT, wait_for, wait_for_count};

/// Longer than the default `restart_policy.window`, after which a failure causes no backoff.
pub const RESTART_WINDOW: Duration = Duration::from_secs(11);

/// The process that replaced a killed one.
#[derive(Clone, Copy, Debug)]
pub struct Replacement {
    pub pid: u32,
    /// From the SIGKILL until the process ran.
    pub seconds: f64,
}

/// Kills one container's process, and waits until its replacement runs.
pub fn kill_to_replacement(marker: &str) -> Result<Replacement, String> {
    let counter = ProcessCounter::new(marker);
    let before = counter.count();
    let victim = *before.first().ok_or("no container runs")?;
    let began = Instant::now();
    kill(Pid::from_raw(victim.cast_signed()), Signal::SIGKILL).map_err(|error| format!("kill {victim}: {error}"))?;
    let pid = wait_for(|| counter.count().difference(&before).next().copied())
        .ok_or_else(|| format!("no replacement of process {victim} after {TIMEOUT:?}"))?;
    Ok(Replacement { pid, seconds: began.elapsed().as_secs_f64() })
}

/// Seconds from creating the file that fails the only container's healthcheck until its replacement runs. The file is
/// removed as soon as the unhealthy container is gone, so that the replacement is healthy.
pub fn sick_to_replacement(marker: &str, flag: &Path, is_healthy: impl Fn() -> bool) -> Result<f64, String> {
    let io = |error: std::io::Error| format!("{}: {error}", flag.display());
    let before = wait_for_count(marker, 1)?;
    wait_for(|| is_healthy().then_some(())).ok_or("the container never became healthy")?;
    let counter = ProcessCounter::new(marker);
    let began = Instant::now();
    std::fs::write(flag, "").map_err(io)?;
    wait_for(|| counter.count().is_disjoint(&before).then_some(())).ok_or("it was never stopped")?;
    std::fs::remove_file(flag).map_err(io)?;
    wait_for(|| (!counter.count().is_empty()).then_some(())).ok_or("it was never replaced")?;
    Ok(began.elapsed().as_secs_f64())
}

/// The median of `rounds` measurements.
pub fn median_of(rounds: usize, mut measure: impl FnMut() -> Result<f64, String>) -> Result<f64, String> {
    median((0..rounds).map(|_| measure()).collect::<Result<_, _>>()?).ok_or_else(|| "no rounds".to_owned())
}

pub fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied()
}
