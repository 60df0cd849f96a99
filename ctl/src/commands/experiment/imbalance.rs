//! Checks whether a service's replicas shared the work evenly. Published ports balance per connection, and nodes may
//! differ in speed, so additional replicas may add less throughput than they could.

use std::collections::BTreeMap;

use roster_client::ConnectOptions;
use roster_proto::wire;

use crate::error::Error;

/// The ratio of CPU time between two replicas from which an imbalance is reported.
const IMBALANCE_RATIO: f64 = 1.5;
/// CPU time in nanoseconds. A service whose replicas all used less counts as idle.
const MIN_CPU_NANOS: u64 = 1_000_000_000;

/// Describes imbalances in CPU time since the stack started.
pub(super) async fn remarks(options: &ConnectOptions, stack: &str, load_service: &str) -> Result<Vec<String>, Error> {
    let (mut containers, _) = roster_client::containers(options).await?;
    let used =
        containers.stats(wire::StatsRequest { targets: vec![stack.to_owned()], nodes: false }).await?.into_inner();
    Ok(uneven(&used.tasks, load_service))
}

fn uneven(tasks: &[wire::TaskUsage], load_service: &str) -> Vec<String> {
    let mut services: BTreeMap<&str, Vec<(u64, &str)>> = BTreeMap::new();
    for task in tasks {
        let name = task.task.as_ref().map(|task| task.name.as_str());
        if let Some((name, cpu)) = name.zip(task.usage.as_ref().and_then(|usage| usage.cpu)) {
            services.entry(&task.service).or_default().push((cpu, name));
        }
    }
    services.retain(|service, _| service.rsplit('/').next() != Some(load_service));
    services.into_values().filter_map(|replicas| unevenness(&replicas)).collect()
}

fn unevenness(replicas: &[(u64, &str)]) -> Option<String> {
    let ((least, idle), (most, busy)) = (replicas.iter().min()?, replicas.iter().max()?);
    let times = *most as f64 / (*least).max(1) as f64;
    (*most >= MIN_CPU_NANOS && times >= IMBALANCE_RATIO).then(|| match times {
        ..100.0 => format!("{busy} used {times:.1} times as much CPU time as {idle}"),
        _ => format!("{busy} did all the work, and {idle} next to none"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn used(service: &str, replicas: &[u64]) -> Vec<wire::TaskUsage> {
        let task = |(index, millis): (usize, &u64)| wire::TaskUsage {
            task: Some(wire::TaskName { task: format!("{service}{index}"), name: format!("{service}.{}", index + 1) }),
            service: format!("shop/{service}"),
            node: "vm1".to_owned(),
            usage: Some(wire::Usage { cpu: Some(millis * 1_000_000), ..Default::default() }),
        };
        replicas.iter().enumerate().map(task).collect()
    }

    #[test]
    fn only_replicas_of_one_service_that_worked_are_compared() {
        let tasks = [
            used("db", &[9_000]),
            used("idle", &[10, 900]),
            used("roster-load", &[2_000, 9_000]),
            used("web", &[4_000, 1_250, 3_900]),
            used("wheel", &[4_000, 3_000]),
            used("worker", &[0, 5_000]),
        ];
        let reported = uneven(&tasks.concat(), "roster-load");
        assert_eq!(
            reported,
            ["web.1 used 3.2 times as much CPU time as web.2", "worker.2 did all the work, and worker.1 next to none"]
        );
    }
}
