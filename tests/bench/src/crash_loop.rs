//! The controller's memory while replicas crash and are restarted without a delay.

use std::{
    thread,
    time::{Duration, Instant},
};

use roster_tests::{cluster::Cluster, drive::Rctl};

use super::{
    report::{Aim, Row},
    weight,
};

const SPEC: &str = "name: bench\nservices:\n  s: {image: roster-hello, network_mode: none, \
                    command: [sh, -c, 'exit 1'], deploy: {replicas: 6, restart_policy: {delay: 0s}}}\n";
/// Enough to reach the limit of stored events, and for several snapshots and checkpoints of the log.
const RESTARTS: u64 = 40_000;
const TIMEOUT: Duration = Duration::from_secs(30 * 60);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// Starts a cluster of its own, so that no other benchmark affects the controller's heap.
pub fn measure() -> Result<Vec<Row>, String> {
    let cluster = Cluster::start();
    let controller = cluster.controller_pid().ok_or("no controller runs")?;
    cluster.ok(&["apply", "--detach", "--quiet", &cluster.spec(SPEC).to_string_lossy()]);
    let began = Instant::now();
    let (mut peak, mut restarts) = (0.0_f64, 0_u64);
    while restarts < RESTARTS {
        if began.elapsed() > TIMEOUT {
            return Err(format!("only {restarts} of {RESTARTS} restarts after {TIMEOUT:?}"));
        }
        thread::sleep(SAMPLE_INTERVAL);
        peak = peak.max(weight::total(&[controller], "Anonymous"));
        restarts = cluster.tasks().iter().filter_map(|task| task["restarts"].as_u64()).sum();
    }
    cluster.down();
    Ok(vec![Row::new("crashes", "controller's peak heap, 40,000 restarts", (peak, "MiB"), None, Aim::AtMost(64.0))])
}
