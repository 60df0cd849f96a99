//! Start, recovery and memory on one host: Roster, its previous release, Swarm, Nomad and Kubernetes.
//!
//! Each of the [`systems`] runs alone in a [`sandbox`], where the same [`observer`] gives it the same workload. The
//! observer is this program, started again with `--observe`.

mod observer;
mod sandbox;
mod systems;

use observer::Samples;
pub use observer::Workload;
pub use systems::System;

use crate::{
    median,
    report::{Aim, Row},
};

/// The benchmarks whose rows one run yields.
pub const BENCHES: [&str; 3] = ["apply", "restart", "weight"];

/// The rows of Roster next to each of `peers`. A peer that fails is added to `failures`, and the others still run.
pub fn measure(peers: &[System], workload: Workload, failures: &mut Vec<String>) -> Result<Vec<Row>, String> {
    let run = |system: System| {
        let options = [
            format!("--observe={}", system.name()),
            format!("--replicas={}", workload.replicas),
            format!("--rounds={}", workload.rounds),
        ];
        let observed = sandbox::run(&system.software()?, &options).and_then(|json| Ok(serde_json::from_str(&json)?));
        observed.map(rows).map_err(|error| format!("{}: {error}", system.name()))
    };
    let ours = run(System::Roster)?;
    let mut theirs = Vec::new();
    for peer in peers {
        match peer.software().map(|_| run(*peer)) {
            Ok(Ok(rows)) => theirs.push((peer.name(), rows)),
            Ok(Err(error)) => failures.push(error),
            Err(missing) => eprintln!("bench: {missing}"),
        }
    }
    Ok(Row::compare(ours, &theirs))
}

/// The part that runs in the sandbox. It prints the samples as JSON.
pub fn observe(system: System, workload: Workload) -> sandbox::Result<()> {
    sandbox::enter()?;
    eprintln!("bench: {}: {}, {} replicas", system.name(), system.start()?, workload.replicas);
    println!("{}", serde_json::to_string(&observer::measure(system, workload)?)?);
    Ok(())
}

fn rows(samples: Samples) -> Vec<Row> {
    let [apply, restart, weight] = BENCHES;
    let row = |(bench, metric, values, unit): (_, _, Vec<f64>, _)| {
        let count = values.len();
        Some(Row::new(bench, metric, (median(values)?, unit), None, Aim::Stated).samples(count))
    };
    [
        (apply, "the host's first replica, until it listens", samples.first.listens, "ms"),
        (apply, "1 replica, until it listens", samples.one.listens, "ms"),
        (apply, "1 replica, until it answers", samples.one.answers, "ms"),
        (apply, "many replicas, until all listen", samples.many.listens, "ms"),
        (apply, "many replicas, until all answer", samples.many.answers, "ms"),
        (apply, "many replicas, CPU time", samples.many_cpu, "s"),
        (restart, "SIGKILL until the replacement listens", samples.recovery.listens, "ms"),
        (restart, "SIGKILL until the replacement answers", samples.recovery.answers, "ms"),
        (weight, "PSS of daemons, shims and loggers", vec![samples.pss], "MiB"),
        (weight, "their anonymous memory", vec![samples.anonymous], "MiB"),
        (weight, "idle CPU usage", vec![samples.idle_cpu], "%"),
    ]
    .into_iter()
    .filter_map(row)
    .collect()
}
