//! Whether a service's replicas shared the work of a step evenly. If not, more replicas add less than they could.

use std::collections::BTreeMap;

use crate::record::{ReplicaUsage, Usage};

/// The ratio of two replicas' CPU usage from which it is reported, unless both use less than this many CPUs.
const UNEVEN_CPU: f64 = 1.5;
const MIN_CPUS: f64 = 0.05;

pub(crate) fn services(usage: &Usage) -> impl Iterator<Item = Vec<&ReplicaUsage>> {
    let mut services: BTreeMap<&str, Vec<&ReplicaUsage>> = BTreeMap::new();
    for replica in usage.replicas.iter().filter(|replica| !replica.is_load) {
        services.entry(&replica.service).or_default().push(replica);
    }
    services.into_values()
}

pub(crate) fn uneven_cpu(usage: &Usage) -> impl Iterator<Item = String> {
    services(usage).filter_map(|mut replicas| {
        replicas.sort_by(|a, b| a.cpus.total_cmp(&b.cpus));
        let (idle, busy) = (replicas.first()?, replicas.last()?);
        let times = busy.cpus / idle.cpus;
        (busy.cpus >= MIN_CPUS && times >= UNEVEN_CPU).then(|| match times {
            ..100.0 => format!("{} used {times:.1} times as much CPU time as {}", busy.name, idle.name),
            _ => format!("{} did all the work, and {} next to none", busy.name, idle.name),
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_replicas_of_one_service_that_worked_are_compared() {
        let services: [(&str, &[f64]); 6] = [
            ("db", &[0.9]),
            ("idle", &[0.0001, 0.009]),
            ("load", &[0.0, 0.9]),
            ("web", &[0.4, 0.125, 0.39]),
            ("wheel", &[0.4, 0.3]),
            ("worker", &[0.0, 0.5]),
        ];
        let replicas = services.into_iter().flat_map(|(service, cpus)| {
            (1..).zip(cpus).map(move |(slot, &cpus)| ReplicaUsage {
                service: service.to_owned(),
                name: format!("{service}.{slot}"),
                cpus,
                is_load: service == "load",
                ..ReplicaUsage::default()
            })
        });
        let usage = Usage { replicas: replicas.collect(), ..Usage::default() };
        assert_eq!(
            Vec::from_iter(uneven_cpu(&usage)),
            ["web.1 used 3.2 times as much CPU time as web.2", "worker.2 did all the work, and worker.1 next to none"]
        );
    }
}
