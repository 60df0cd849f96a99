//! The agent's CPU usage while `rctl experiment` samples 50 replicas.

use std::{fs, process::Stdio, time::Duration};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use roster_tests::{cluster::Cluster, drive::Rctl, processes::wait_for_count};

use crate::{
    median_of,
    report::{Aim, Row},
    weight::cpu_percent,
};

pub const ROUNDS: usize = 3;
const MEASURED: Duration = Duration::from_secs(20);
const MARKER: &str = "770049";
const SPEC: &str = "services: {web: {image: roster-hello, stop_grace_period: 0s, deploy: {replicas: 50}}}\n";

pub fn measure(cluster: &Cluster, rounds: usize) -> Result<Vec<Row>, String> {
    let io = |error: std::io::Error| format!("cannot run the experiment: {error}");
    let agent = cluster.agent_pid().ok_or("the agent is not running")?;
    let (file, results) = (cluster.path("bench.experiment.yaml"), cluster.path("results"));
    let experiment = format!("spec: bench.yaml\nload: {{image: roster-hello, command: [sleep, '{MARKER}']}}\n");
    fs::write(cluster.path("bench.yaml"), SPEC).and_then(|()| fs::write(&file, experiment)).map_err(io)?;
    let mut command =
        cluster.rctl_command(&["experiment", "run", &file.to_string_lossy(), "-o", &results.to_string_lossy()]);
    let mut rctl = command.stdout(Stdio::null()).spawn().map_err(io)?;
    let percent = wait_for_count(MARKER, 1).and_then(|_| median_of(rounds, || Ok(cpu_percent(&[agent], MEASURED))));
    let has_exited = rctl.try_wait().map_err(io)?.is_some();
    if has_exited {
        return Err("the experiment ended before the measurement did".to_owned());
    }
    kill(Pid::from_raw(rctl.id().cast_signed()), Signal::SIGINT).map_err(|error| io(error.into()))?;
    rctl.wait().map_err(io)?;
    Ok(vec![Row::new("sampling", "CPU of the agent, 50 replicas", (percent?, "%"), None, Aim::AtMost(2.0))])
}
