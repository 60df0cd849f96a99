//! The agent's CPU time for a service with one published port, alone and beside 1,000 ports of another service.

use std::{path::Path, thread::sleep, time::Duration};

use roster_tests::{
    drive::Rctl,
    lab::{Daemon, cluster::TestCluster},
    processes::wait_for,
};

use crate::{
    median_of,
    report::{Aim, Row},
    service::{self, Client, PUBLISHED},
    weight::{CpuTime, cpu_seconds},
};

pub const ROUNDS: usize = 11;
/// The agent has finished a change when it uses less than `QUIET` seconds of CPU time in this period.
const QUIET_PERIOD: Duration = Duration::from_millis(200);
/// The agent deletes a removed container's conntrack entries after a delay. That must not count for the next apply.
const CLEANUP_TIME: Duration = Duration::from_secs(1);
const QUIET: f64 = 0.005;

pub fn measure(programs: &Path, rounds: usize) -> Result<Vec<Row>, String> {
    let alone = cost(programs, "", rounds)?;
    let beside = cost(programs, "'10000-10999:10000-10999/udp'", rounds)?;
    let mut rows = Vec::new();
    for (index, what) in ["apply, agent", "apply and rm, with nft"].into_iter().enumerate() {
        let row = |case, value, aim| Row::new("ports", &format!("{what}: {case}"), value, None, aim).samples(rounds);
        rows.extend([
            row("alone", (alone[index] * 1e3, "ms"), Aim::Stated),
            row("beside 1,000 ports", (beside[index] * 1e3, "ms"), Aim::Stated),
            row("ratio", (beside[index] / alone[index], ""), Aim::AtMost(2.0)),
        ]);
    }
    Ok(rows)
}

/// The median CPU seconds of the agent's process for an apply, and the mean of a whole round including its child
/// processes. The kernel reports their time in ticks, which are too coarse for a single apply.
fn cost(programs: &Path, other_ports: &str, rounds: usize) -> Result<[f64; 2], String> {
    let cluster = TestCluster::up_of(1, 1, programs);
    let (host, outside) = (cluster.host("h1"), cluster.done(cluster.lab.operator()));
    let agent = cluster.done(host.pid(Daemon::Agent)).ok_or("the agent does not run")?;
    let with_children = || CpuTime::of(agent).map(|time| time.own + time.children).ok_or("the agent has exited");
    cluster.apply(&format!(
        "name: other\nservices:\n  s: {{image: roster-hello, ports: [{other_ports}], deploy: {{replicas: 2}}}}\n"
    ));
    let file = cluster.spec(&service::spec("770051", PUBLISHED));
    let mut before = cpu_when_quiet(agent)?;
    let first = with_children()?;
    let apply = median_of(rounds, || {
        cluster.ok(&["apply", "--detach", "--quiet", &file.to_string_lossy()]);
        Client::new(&outside, host.address()).wait_for_new(1)?;
        let used = cpu_when_quiet(agent)? - before;
        cluster.ok(&["rm", "bench"]);
        sleep(CLEANUP_TIME);
        before = cpu_when_quiet(agent)?;
        Ok(used)
    })?;
    let round = (with_children()? - first) / rounds as f64;
    cluster.down();
    Ok([apply, round])
}

/// The process's CPU time in seconds, once it has stopped growing.
fn cpu_when_quiet(pid: u32) -> Result<f64, String> {
    let read = || cpu_seconds(pid).ok();
    let quiet = wait_for(|| {
        let before = read()?;
        sleep(QUIET_PERIOD);
        read().filter(|after| after - before < QUIET)
    });
    quiet.ok_or_else(|| "the agent has exited, or does not become idle".to_owned())
}
