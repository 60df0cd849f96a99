//! The benchmarks on one host that have no peer, in a test cluster with the binaries in this program's directory.
//!
//! Times are in seconds. Unless stated otherwise, they end when every new replica has answered at the published port.

use std::{
    net::Ipv4Addr,
    path::Path,
    thread::sleep,
    time::{Duration, Instant},
};

use roster_tests::{
    cluster::Cluster,
    drive::Rctl,
    processes::{ProcessCounter, run, wait_for, wait_for_count},
};

use super::{
    median, median_of,
    service::{self, Client, PUBLISHED},
    sick_to_replacement,
};

/// The pause before a measurement, in which the daemons finish the work of the previous step.
const SETTLE: Duration = Duration::from_millis(200);

fn client(cluster: &Cluster) -> Client {
    Client::new(&cluster.netns, Ipv4Addr::LOCALHOST)
}

/// The restart delay is 0, so that repeated failures cause no backoff.
fn deploy(replicas: usize, settings: &str) -> String {
    format!("{settings}, deploy: {{replicas: {replicas}, restart_policy: {{delay: 0s}}}}")
}

/// Time from the start of `rctl` until `replicas` processes run.
fn until_running(cluster: &Cluster, arguments: &[&str], marker: &str, replicas: usize) -> Result<f64, String> {
    sleep(SETTLE);
    let counter = ProcessCounter::new(marker);
    let began = Instant::now();
    run(&mut cluster.rctl_command(arguments))?;
    counter.wait_for(replicas)?;
    Ok(began.elapsed().as_secs_f64())
}

/// Applies the service, and returns the time until its processes run.
fn start(cluster: &Cluster, marker: &str, replicas: usize, settings: &str) -> Result<f64, String> {
    let file = cluster.spec(&service::spec(marker, settings));
    until_running(cluster, &["apply", "--detach", "--quiet", &file.to_string_lossy()], marker, replicas)
}

/// Removes the service. `others` containers of other stacks remain.
fn remove(cluster: &Cluster, marker: &str, others: usize) -> Result<(), String> {
    run(&mut cluster.rctl_command(&["rm", "bench"]))?;
    wait_for_count(marker, 0)?;
    wait_for_quiet(cluster, others)
}

/// Waits until the previous round's containers are cleaned up, so that no round pays for another.
fn wait_for_quiet(cluster: &Cluster, containers: usize) -> Result<(), String> {
    let entries = |directory: &str| std::fs::read_dir(cluster.path(directory)).map_or(0, Iterator::count);
    wait_for(|| (entries("agent/containers") == containers && entries("agent/trash") == 0).then_some(()))
        .ok_or_else(|| "removed containers are not cleared away".to_owned())
}

/// Calls `measure` while `replicas` containers run and are served, with the time that they took to get there.
fn with_running<T>(
    cluster: &Cluster,
    marker: &str,
    replicas: usize,
    measure: impl FnOnce(f64) -> Result<T, String>,
) -> Result<T, String> {
    let running = start(cluster, marker, replicas, &deploy(replicas, PUBLISHED))?;
    let measured = measure(running + client(cluster).wait_for_new(replicas)?)?;
    remove(cluster, marker, 0)?;
    Ok(measured)
}

pub fn scale(cluster: &Cluster, marker: &str, from: usize, to: usize, rounds: usize) -> Result<f64, String> {
    with_running(cluster, marker, from, |_| {
        let mut client = client(cluster);
        client.wait_for_new(from)?;
        median_of(rounds, || {
            let running = until_running(cluster, &["scale", "--detach", &format!("s={to}")], marker, to)?;
            let took = running + client.wait_for_new(to - from)?;
            run(&mut cluster.rctl_command(&["scale", &format!("s={from}")]))?;
            wait_for_count(marker, from)?;
            wait_for_quiet(cluster, from)?;
            Ok(took)
        })
    })
}

/// Time from applying a new command until all replicas run it and answer, and none runs the old one.
pub fn update(
    cluster: &Cluster,
    [mut old, mut new]: [&str; 2],
    (replicas, parallelism, order): (usize, usize, &str),
    rounds: usize,
) -> Result<f64, String> {
    let settings = format!(
        "{PUBLISHED}, deploy: {{replicas: {replicas}, update_config: {{parallelism: {parallelism}, order: {order}}}}}"
    );
    let mut client = client(cluster);
    start(cluster, old, replicas, &settings)?;
    client.wait_for_new(replicas)?;
    let took = median_of(rounds, || {
        wait_for_quiet(cluster, replicas)?;
        let previous = ProcessCounter::new(old);
        let running = start(cluster, new, replicas, &settings)?;
        let since_running = Instant::now();
        previous.wait_for(0)?;
        client.wait_for_new(replicas)?;
        (old, new) = (new, old);
        Ok(running + since_running.elapsed().as_secs_f64())
    })?;
    remove(cluster, old, 0)?;
    Ok(took)
}

/// Time to start one more service, alone and alongside `others` services that each have one replica on the same
/// network.
pub fn one_more(cluster: &Cluster, marker: &str, others: usize, rounds: usize) -> Result<(f64, f64), String> {
    let alone = median_of(rounds, || with_running(cluster, marker, 1, Ok))?;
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
    let beside_others = median_of(rounds, || {
        let took = start(cluster, marker, 1, &deploy(1, PUBLISHED))? + client(cluster).wait_for_new(1)?;
        remove(cluster, marker, others)?;
        Ok(took)
    })?;
    run(&mut cluster.rctl_command(&["rm", "others"]))?;
    wait_for_quiet(cluster, 0)?;
    Ok((alone, beside_others))
}

/// Times from when the probe starts to fail until the replacement runs, and until it answers.
pub fn health(cluster: &Cluster, marker: &str, flag: &Path, rounds: usize) -> Result<(f64, f64), String> {
    let directory = flag.parent().ok_or("the flag lies in a folder")?;
    let settings = format!(
        "{PUBLISHED}, volumes: ['{}:/flags:ro'], \
         healthcheck: {{test: [CMD, test, '!', -e, /flags/sick], interval: 1s, retries: 1}}",
        directory.display()
    );
    let mut client = client(cluster);
    start(cluster, marker, 1, &deploy(1, &settings))?;
    client.wait_for_new(1)?;
    let is_healthy = || run(&mut cluster.rctl_command(&["ps"])).is_ok_and(|text| text.contains("(healthy)"));
    let mut answering = Vec::new();
    let running = median_of(rounds, || {
        let running = sick_to_replacement(marker, flag, is_healthy)?;
        answering.push(running + client.wait_for_new(1)?);
        Ok(running)
    })?;
    remove(cluster, marker, 0)?;
    Ok((running, median(answering).ok_or("no rounds")?))
}
