//! Roster's side of each benchmark: a test cluster that runs the binaries in this program's directory.

use std::time::{Duration, Instant};

use roster_tests::{
    cluster::Cluster,
    drive::Rctl,
    processes::{ProcessCounter, run, wait_for, wait_for_count},
};

use super::{kill_to_replacement, median};

/// Without a network.
pub const ALONE: &str = "    network_mode: none\n";
/// On the stack's network, with DNS names.
pub const NETWORKED: &str = "";

fn spec(marker: &str, replicas: usize, extra: &str) -> String {
    format!(
        "name: bench\nservices:\n  s:\n    image: roster-hello\n    \
         command: [sleep, '{marker}']\n    stop_grace_period: 0s\n{extra}    \
         deploy: {{replicas: {replicas}, restart_policy: {{delay: 0s}}}}\n"
    )
}

fn apply(cluster: &Cluster, marker: &str, replicas: usize, extra: &str) -> Result<(), String> {
    let file = cluster.spec(&spec(marker, replicas, extra));
    run(&mut cluster.rctl_command(&["apply", "--detach", "--quiet", &file.to_string_lossy()])).map(drop)
}

fn remove(cluster: &Cluster, marker: &str) -> Result<(), String> {
    run(&mut cluster.rctl_command(&["rm", "bench"]))?;
    wait_for_count(marker, 0)?;
    wait_for_quiet(cluster, 0)
}

/// Seconds from the start of the command until `replicas` containers run.
pub fn apply_to_running(
    cluster: &Cluster,
    marker: &str,
    replicas: usize,
    network: &str,
    rounds: usize,
) -> Result<f64, String> {
    let mut times = Vec::new();
    for _ in 0..rounds {
        let census = ProcessCounter::new(marker);
        let began = Instant::now();
        apply(cluster, marker, replicas, network)?;
        census.wait_for(replicas)?;
        times.push(began.elapsed().as_secs_f64());
        remove(cluster, marker)?;
    }
    median(times).ok_or_else(|| "no rounds".to_owned())
}

pub fn scale(cluster: &Cluster, marker: &str, from: usize, to: usize, rounds: usize) -> Result<f64, String> {
    let mut times = Vec::new();
    apply(cluster, marker, from, ALONE)?;
    for _ in 0..rounds {
        wait_for_count(marker, from)?;
        wait_for_quiet(cluster, from)?;
        let census = ProcessCounter::new(marker);
        let began = Instant::now();
        run(&mut cluster.rctl_command(&["scale", "--detach", &format!("s={to}")]))?;
        census.wait_for(to)?;
        times.push(began.elapsed().as_secs_f64());
        run(&mut cluster.rctl_command(&["scale", &format!("s={from}")]))?;
    }
    remove(cluster, marker)?;
    median(times).ok_or_else(|| "no rounds".to_owned())
}

/// Time from applying a new command until all replicas run it and none runs the old one.
pub fn update(
    cluster: &Cluster,
    markers: [&str; 2],
    (replicas, parallelism, order): (usize, usize, &str),
    rounds: usize,
) -> Result<f64, String> {
    let put = |marker: &str| {
        let file = cluster.spec(&format!(
            "name: bench\nservices:\n  s:\n    image: roster-hello\n    command: [sleep, '{marker}']\n    \
             stop_grace_period: 0s\n{ALONE}    \
             deploy: {{replicas: {replicas}, update_config: {{parallelism: {parallelism}, order: {order}}}}}\n"
        ));
        run(&mut cluster.rctl_command(&["apply", "--detach", "--quiet", &file.to_string_lossy()])).map(drop)
    };
    let [mut old, mut new] = markers;
    put(old)?;
    wait_for_count(old, replicas)?;
    let mut times = Vec::new();
    for _ in 0..rounds {
        wait_for_quiet(cluster, replicas)?;
        let census = ProcessCounter::new(new);
        let began = Instant::now();
        put(new)?;
        census.wait_for(replicas)?;
        wait_for_count(old, 0)?;
        times.push(began.elapsed().as_secs_f64());
        (old, new) = (new, old);
    }
    remove(cluster, old)?;
    median(times).ok_or_else(|| "no rounds".to_owned())
}

/// Time to start one more service, alone and alongside `others` services that each have one replica on the same
/// network.
pub fn one_more(cluster: &Cluster, marker: &str, others: usize, rounds: usize) -> Result<(f64, f64), String> {
    let alone = apply_to_running(cluster, marker, 1, NETWORKED, rounds)?;
    let services: String = (0..others)
        .map(|number| {
            format!(
                "  s{number}: {{image: roster-hello, command: [sleep, '{marker}0'], stop_grace_period: 0s, \
                 deploy: {{update_config: {{monitor: 0s}}}}}}\n"
            )
        })
        .collect();
    let file = cluster.spec(&format!("name: others\nservices:\n{services}"));
    run(&mut cluster.rctl_command(&["apply", "--quiet", &file.to_string_lossy()]))?;
    let mut times = Vec::new();
    for _ in 0..rounds {
        let census = ProcessCounter::new(marker);
        let began = Instant::now();
        apply(cluster, marker, 1, NETWORKED)?;
        census.wait_for(1)?;
        times.push(began.elapsed().as_secs_f64());
        run(&mut cluster.rctl_command(&["rm", "bench"]))?;
        wait_for_count(marker, 0)?;
        wait_for_quiet(cluster, others)?;
    }
    run(&mut cluster.rctl_command(&["rm", "others"]))?;
    wait_for_quiet(cluster, 0)?;
    Ok((alone, median(times).ok_or("no rounds")?))
}

/// Waits until the previous round's containers are cleaned up, as Swarm's rounds do, so that no round pays for another.
fn wait_for_quiet(cluster: &Cluster, containers: usize) -> Result<(), String> {
    let entries = |directory: &str| std::fs::read_dir(cluster.path(directory)).map_or(0, Iterator::count);
    wait_for(|| (entries("agent/containers") == containers && entries("agent/trash") == 0).then_some(()))
        .ok_or_else(|| "removed containers are not cleared away".to_owned())
}

pub fn restart(cluster: &Cluster, marker: &str, rounds: usize) -> Result<f64, String> {
    apply(cluster, marker, 3, ALONE)?;
    wait_for_count(marker, 3)?;
    let mut times = Vec::new();
    for _ in 0..rounds {
        times.push(kill_to_replacement(marker)?.as_secs_f64());
    }
    remove(cluster, marker)?;
    median(times).ok_or_else(|| "no rounds".to_owned())
}

/// The first failure of a service with default settings, whose task has run for a full healthy window.
pub fn first_restart(cluster: &Cluster, marker: &str) -> Result<f64, String> {
    let file = cluster.spec(&format!(
        "name: bench\nservices:\n  s: {{image: roster-hello, network_mode: none, command: [sleep, '{marker}'], \
         stop_grace_period: 0s}}\n"
    ));
    run(&mut cluster.rctl_command(&["apply", "--quiet", &file.to_string_lossy()]))?;
    wait_for_count(marker, 1)?;
    std::thread::sleep(Duration::from_secs(11));
    let took = kill_to_replacement(marker)?.as_secs_f64();
    remove(cluster, marker)?;
    Ok(took)
}

/// Time from when the probe starts to fail until the replacement runs.
pub fn health(cluster: &Cluster, marker: &str, flag: &std::path::Path, rounds: usize) -> Result<f64, String> {
    let directory = flag.parent().ok_or("the flag lies in a folder")?;
    let extra = format!(
        "{ALONE}    volumes: ['{}:/flags:ro']\n    \
         healthcheck: {{test: [CMD, test, '!', -e, /flags/sick], interval: 1s, retries: 1}}\n",
        directory.display()
    );
    apply(cluster, marker, 1, &extra)?;
    let took = sick_to_replaced(marker, flag, rounds, || {
        run(&mut cluster.rctl_command(&["ps"])).is_ok_and(|text| text.contains("(healthy)"))
    });
    remove(cluster, marker)?;
    took
}

/// Removes the flag as soon as the unhealthy container is gone, so that its replacement is healthy.
pub fn sick_to_replaced(
    marker: &str,
    flag: &std::path::Path,
    rounds: usize,
    mut healthy: impl FnMut() -> bool,
) -> Result<f64, String> {
    let io = |error: std::io::Error| format!("{}: {error}", flag.display());
    let mut times = Vec::new();
    for _ in 0..rounds {
        let before = wait_for_count(marker, 1)?;
        wait_for(|| healthy().then_some(())).ok_or("the container never became healthy")?;
        let census = ProcessCounter::new(marker);
        let began = Instant::now();
        std::fs::write(flag, "").map_err(io)?;
        wait_for(|| census.count().is_disjoint(&before).then_some(())).ok_or("it was never stopped")?;
        std::fs::remove_file(flag).map_err(io)?;
        wait_for(|| (!census.count().is_empty()).then_some(())).ok_or("it was never replaced")?;
        times.push(began.elapsed().as_secs_f64());
    }
    median(times).ok_or_else(|| "no rounds".to_owned())
}
