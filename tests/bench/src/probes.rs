//! The CPU time that a health probe costs: `x-http` against `wget` in the container.

use std::{fs, thread, time::Duration};

use roster_tests::{
    cluster::Cluster,
    drive::{Rctl, pid},
};

use crate::{
    report::{Better, Row},
    weight::CpuTime,
};

const CONTAINERS: usize = 200;
const ROUNDS: usize = 3;
const MEASURED: Duration = Duration::from_secs(10);
const HTTP: &str = "x-http: {port: 8080}";
const WGET: &str = "test: [CMD, wget, -q, -O, /dev/null, 'http://127.0.0.1:8080/']";

pub fn measure(rounds: Option<usize>) -> Result<Vec<Row>, String> {
    let cluster = Cluster::start();
    let (mut http, mut wget) = (Vec::new(), Vec::new());
    for _ in 0..rounds.unwrap_or(ROUNDS).min(ROUNDS) {
        http.push(per_probe(&cluster, HTTP)?);
        wget.push(per_probe(&cluster, WGET)?);
    }
    cluster.down();
    let row = |metric, seconds: fn(&CpuTime) -> f64| {
        let [http, wget] = [&http, &wget].map(|times| times.iter().map(|time| seconds(time) * 1e3).collect::<Vec<_>>());
        Row::in_turns("probes", metric, (&http, "ms"), ("wget", &wget), Better::Less, 10.0)
    };
    Ok(vec![
        row("CPU time of the agent and its child processes", |time| time.own + time.children),
        row("CPU time of the agent process alone", |time| time.own).without_aim(),
    ])
}

fn per_probe(cluster: &Cluster, test: &str) -> Result<CpuTime, String> {
    cluster.apply(&format!(
        "name: bench\nservices:\n  web:\n    image: roster-hello\n    stop_grace_period: 0s\n    \
         healthcheck: {{{test}, interval: 2s}}\n    deploy: {{replicas: {CONTAINERS}}}\n"
    ));
    let containers: Vec<u32> = cluster.tasks().iter().map(pid).collect();
    let agent = cluster.agent_pid().ok_or("the agent is not running")?;
    let sample = || {
        let probes = containers.iter().map(|pid| accepted_connections(*pid)).sum::<Option<u64>>();
        CpuTime::of(agent).zip(probes).ok_or("a process has exited")
    };
    let (before, probes_before) = sample()?;
    thread::sleep(MEASURED);
    let (after, probes_after) = sample()?;
    cluster.ok(&["rm", "bench"]);
    let probes = (probes_after - probes_before) as f64;
    Ok(CpuTime { own: (after.own - before.own) / probes, children: (after.children - before.children) / probes })
}

/// `PassiveOpens` of the process's network namespace. Each probe is one connection.
fn accepted_connections(pid: u32) -> Option<u64> {
    let snmp = fs::read_to_string(format!("/proc/{pid}/net/snmp")).ok()?;
    let mut lines = snmp.lines().filter(|line| line.starts_with("Tcp:")).map(str::split_whitespace);
    lines.next()?.zip(lines.next()?).find(|(name, _)| *name == "PassiveOpens")?.1.parse().ok()
}
