//! The CPU time and disk space that the agent's usage history needs with 100 idle replicas.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
    path::Path,
    thread::sleep,
    time::Duration,
};

use roster_tests::{cluster::Cluster, drive::Rctl};

use crate::{
    images::timed,
    median_of,
    report::{Aim, Row},
    weight::{MIB, cpu_seconds},
};

/// Rounds of `rctl stats`. The agent is measured once per interval.
pub const ROUNDS: usize = 5;
/// The number of samples at an interval of 1 s, and so the duration of a measurement in seconds.
const SAMPLES: u32 = 30;
/// The pause in which the agent finishes the work of starting the replicas.
const SETTLE: Duration = Duration::from_secs(5);
const SPEC: &str =
    "name: bench\nservices: {web: {image: roster-hello, stop_grace_period: 0s, deploy: {replicas: 100}}}\n";

pub fn measure(rounds: usize) -> Result<Vec<Row>, String> {
    let cluster = start("none")?;
    let (cpu_off, _) = cost_per_second(&cluster)?;
    cluster.down();

    let cluster = start("1s")?;
    let (cpu_on, bytes) = cost_per_second(&cluster)?;
    if bytes <= 0.0 {
        return Err("the agent wrote no samples to history/usage".to_owned());
    }
    let query = median_of(rounds, || timed(&mut cluster.rctl_command(&["stats", "--since", "1h"])))?;
    cluster.down();

    let per_sample = cpu_on - cpu_off;
    let row = |metric: &str, value, aim| Row::new("usage-history", metric, value, None, aim);
    Ok(vec![
        row("CPU of the agent, without sampling", (cpu_off * 100.0, "%"), Aim::Stated),
        row("CPU of the agent, one sample per second", (cpu_on * 100.0, "%"), Aim::Stated),
        row("CPU time per sample of 100 replicas", (per_sample * 1e3, "ms"), Aim::Stated),
        row("added CPU at one sample per minute", (per_sample / 60.0 * 100.0, "%"), Aim::AtMost(0.2)),
        row("disk space per sample", (bytes, "B"), Aim::Stated),
        row("disk space per day, 1,440 samples", (bytes * 1440.0 / MIB, "MiB"), Aim::AtMost(10.0)),
        row("rctl stats --since 1h", (query * 1e3, "ms"), Aim::Stated).samples(rounds),
    ])
}

/// Starts a host with the replicas. A script sets the agent's variable, because changing the environment of this
/// process is unsafe with threads, and would affect later benchmarks.
fn start(interval: &str) -> Result<Cluster, String> {
    let mut cluster = Cluster::empty();
    let (script, agent) = (cluster.path("start-agent"), cluster.agent_program.display());
    fs::write(&script, format!("#!/bin/sh\nexport ROSTER_USAGE_INTERVAL={interval}\nexec '{agent}' \"$@\"\n"))
        .and_then(|()| fs::set_permissions(&script, Permissions::from_mode(0o755)))
        .map_err(|error| format!("{}: {error}", script.display()))?;
    cluster.agent_program = script;
    let cluster = cluster.up();
    cluster.apply(SPEC);
    sleep(SETTLE);
    Ok(cluster)
}

/// The agent's CPU seconds, and the bytes that it adds to the history.
fn cost_per_second(cluster: &Cluster) -> Result<(f64, f64), String> {
    let agent = cluster.agent_pid().ok_or("the agent is not running")?;
    let bytes = || directory_size(&cluster.path("agent/history/usage")) as f64;
    let (cpu_before, bytes_before) = (cpu_seconds(agent)?, bytes());
    sleep(Duration::from_secs(SAMPLES.into()));
    Ok(((cpu_seconds(agent)? - cpu_before) / f64::from(SAMPLES), (bytes() - bytes_before) / f64::from(SAMPLES)))
}

/// The total length of the directory's files. It is 0 if the directory does not exist, as without sampling.
fn directory_size(directory: &Path) -> u64 {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.metadata().ok()).map(|file| file.len()).sum()
}
