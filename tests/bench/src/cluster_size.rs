//! The daemons' CPU time, memory and written bytes in a small and a large cluster of real agents.

use std::{fs, path::Path, thread::sleep, time::Duration};

use roster_tests::{
    drive::Rctl,
    heartbeat,
    lab::{Daemon, cluster::TestCluster},
    ui::{Server, Session},
};

use crate::{
    report::{Aim, Row},
    weight,
};

/// The numbers of hosts and stacks.
pub const SIZES: [(u8, usize); 2] = [(4, 10), (40, 100)];
const REPLICAS: usize = 5;
const RESTARTS: usize = 10;
const POLLS: usize = 50;
/// Longer than agents postpone any work after a change.
const SETTLE: Duration = Duration::from_secs(12);
/// A multiple of the intervals of the agents' periodic work. The other costs are small differences from the idle one.
const IDLE_TIME: Duration = Duration::from_secs(60);

#[derive(Clone, Copy)]
struct Cost {
    seconds: f64,
    cpu_seconds: f64,
    written_bytes: f64,
}

/// Measures the first `sizes` of [`SIZES`].
pub fn measure(programs: &Path, sizes: usize) -> Result<Vec<Row>, String> {
    let mut rows = Vec::new();
    for (hosts, stacks) in SIZES.into_iter().take(sizes) {
        let cluster = TestCluster::up_with(hosts, 1, programs, |cluster| cluster.configure(heartbeat::SETTING, "10s"));
        for number in 0..stacks {
            let spec = cluster.spec(&format!(
                "name: s{number}\nservices:\n  web: {{image: roster-hello, ports: ['{}:8080'], \
                 stop_grace_period: 1s, deploy: {{replicas: {REPLICAS}}}}}\n",
                9000 + number
            ));
            cluster.ok(&["apply", "--detach", &spec.to_string_lossy()]);
        }
        cluster.until_running(stacks * REPLICAS);
        rows.extend(measure_cluster(&cluster, programs)?);
        cluster.down();
    }
    Ok(rows)
}

/// Gives a row of the largest size its aim beside the previous release.
pub fn with_aim(row: Row) -> Row {
    if !row.metric.starts_with(&format!("{} hosts", SIZES[1].0)) {
        return row;
    }
    let is_action = row.metric.contains("restart") || row.metric.contains("poll");
    let aim = Aim::Times(if is_action { 4.0 } else { 1.0 });
    Row::new(row.bench, &row.metric, (row.value, row.unit), row.peer.zip(row.peer_value), aim).samples(row.samples)
}

fn measure_cluster(cluster: &TestCluster, programs: &Path) -> Result<Vec<Row>, String> {
    let mut daemons = Vec::from_iter(cluster.done(cluster.host("h1").pid(Daemon::Controller)));
    daemons.extend(cluster.lab.hosts.iter().filter_map(|host| cluster.done(host.pid(Daemon::Agent))));
    let operator = cluster.done(cluster.lab.operator());
    let mut rctl = operator.command(programs.join("rctl"));
    let mut server = Server::start(rctl.envs(cluster.lab.environment()).args(["ui", "--no-open"]));
    let session = Session::login(&operator, &server.line())?;
    sleep(SETTLE);

    let idle = cost(&daemons, || {
        sleep(IDLE_TIME - SETTLE);
        Ok(())
    })?;
    let restarts = cost(&daemons, || {
        for number in 0..RESTARTS {
            cluster.ok(&["restart", &format!("s{number}/web.1")]);
        }
        Ok(())
    })?;
    let polls = cost(&daemons, || (0..POLLS).try_for_each(|_| session.get("/api/stats?stack=s0").map(drop)))?;

    let hosts = cluster.lab.hosts.len();
    let row = |metric: &str, value| Row::new("scale", &format!("{hosts} hosts: {metric}"), value, None, Aim::Stated);
    let mut rows = vec![
        row("the controller's memory", (weight::total(&daemons[..1], "Pss"), "MiB")),
        row("an agent's memory", (weight::total(&daemons[1..], "Pss") / hosts as f64, "MiB")),
        row("idle, CPU", (idle.cpu_seconds / idle.seconds * 100.0, "%")),
    ];
    for (name, total, count) in [("a restart with a port", restarts, RESTARTS), ("a page's poll", polls, POLLS)] {
        let each =
            |used: f64, when_idle: f64| (used - when_idle / idle.seconds * total.seconds).max(0.0) / count as f64;
        let (cpu, written) = (each(total.cpu_seconds, idle.cpu_seconds), each(total.written_bytes, idle.written_bytes));
        rows.push(row(&format!("{name}, CPU"), (cpu * 1000.0, "ms")).samples(count));
        rows.push(row(&format!("{name}, written"), (written / 1024.0, "KiB")).samples(count));
    }
    Ok(rows)
}

/// What the daemons use together during the action and for [`SETTLE`] after it.
fn cost(daemons: &[u32], action: impl FnOnce() -> Result<(), String>) -> Result<Cost, String> {
    let sum = |counter: fn(u32) -> Result<f64, String>| daemons.iter().copied().map(counter).sum::<Result<f64, _>>();
    let (began, cpu, written) = (std::time::Instant::now(), sum(weight::cpu_seconds)?, sum(written_bytes)?);
    action()?;
    sleep(SETTLE);
    Ok(Cost {
        seconds: began.elapsed().as_secs_f64(),
        cpu_seconds: sum(weight::cpu_seconds)? - cpu,
        written_bytes: sum(written_bytes)? - written,
    })
}

/// The bytes that a process has passed to write(2) and similar calls.
fn written_bytes(pid: u32) -> Result<f64, String> {
    let path = format!("/proc/{pid}/io");
    let text = fs::read_to_string(&path).map_err(|error| format!("{path}: {error}"))?;
    text.lines().find_map(|line| line.strip_prefix("wchar: ")?.parse().ok()).ok_or(format!("{path} has no wchar"))
}
