//! The benchmarks of `deploy/bench`: the real release binaries, compared in the same run with another system (the peer)
//! where there is one. `docs/performance.md` has the results.
//!
//! [`roster`] and [`swarm`] drive the two orchestrators, [`etcd`] is the peer for the replicated log, and [`runtimes`]
//! compares the OCI runtimes. Most other modules are one benchmark each, and [`report`] defines the printed rows.
//!
//! Running containers are counted in the kernel's process list, never in a system's own store. Absolute times drift
//! with the machine, so compare the ratio to the peer of the same run.

pub mod agents;
pub mod bare;
pub mod clusters;
pub mod docker_cli;
pub mod etcd;
pub mod failover;
pub mod generators;
pub mod images;
pub mod overlay;
pub mod page;
pub mod plans;
pub mod probes;
pub mod repair;
pub mod report;
pub mod rolling;
pub mod roster;
pub mod runtimes;
pub mod spread;
pub mod swarm;
pub mod swarms;
pub mod web_server;
pub mod weight;
pub mod wire;
pub mod writes;

use std::time::{Duration, Instant};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use roster_tests::processes::{ProcessCounter, TIMEOUT, wait_for};

/// Time from the SIGKILL of one container's process until its replacement exists.
pub fn kill_to_replacement(marker: &str) -> Result<Duration, String> {
    let census = ProcessCounter::new(marker);
    let before = census.count();
    let victim = *before.first().ok_or("no container runs")?;
    let began = Instant::now();
    kill(Pid::from_raw(victim.cast_signed()), Signal::SIGKILL).map_err(|error| format!("kill {victim}: {error}"))?;
    wait_for(|| {
        let now = census.count();
        (now.len() == before.len() && !now.contains(&victim)).then(|| began.elapsed())
    })
    .ok_or_else(|| format!("no replacement of process {victim} after {TIMEOUT:?}"))
}

pub fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied()
}
