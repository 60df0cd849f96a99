//! Start, recovery, memory and updates on one host: Roster, its previous release, Swarm, Nomad and Kubernetes.
//!
//! Each of the [`systems`] runs alone in a [`sandbox`], where the same [`observer`] gives it the same workload. The
//! observer is this program, started again with `--observe`.

mod application;
mod correct_updates;
mod deployment;
mod health;
mod kubernetes;
mod mistakes;
mod observer;
mod overload;
mod redeploy;
mod sandbox;
mod selection;
mod slow_registry;
mod slow_requests;
mod stack;
mod systems;
mod terminal;
mod timing;
mod updates;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use observer::Samples;
pub use observer::Workload;
pub use selection::Selection;
pub use systems::System;

use crate::{
    median,
    report::{Aim, Row},
};

/// These benchmarks share one run.
pub const BENCHES: [&str; 3] = ["apply", "restart", "weight"];

/// The rows of `subject` next to each of `peers`. A peer that fails is added to `failures`, and the others still run.
pub fn measure(
    bench: &str,
    subject: System,
    peers: &[System],
    workload: Workload<'_>,
    failures: &mut Vec<String>,
) -> Result<Vec<Row>, String> {
    let run = |system: System| {
        let mut options = vec![
            bench.to_owned(),
            format!("--observe={}", system.name()),
            format!("--replicas={}", workload.replicas),
            format!("--rounds={}", workload.rounds),
        ];
        options.extend(workload.cases.0.iter().map(|name| format!("--case={name}")));
        let observed = sandbox::run(&system.software()?, &options).and_then(|json| {
            Ok(match bench {
                "mistakes" => mistakes::rows(&serde_json::from_str::<Vec<_>>(&json)?),
                "correct-updates" => correct_updates::rows(&serde_json::from_str(&json)?),
                "health" => health::rows(&serde_json::from_str::<Vec<_>>(&json)?),
                "overload" => overload::rows(&serde_json::from_str::<Vec<_>>(&json)?),
                "redeploy" => {
                    let (updates, stops) = serde_json::from_str(&json)?;
                    [redeploy::rows(updates), slow_requests::rows(stops)].concat()
                }
                _ => rows(serde_json::from_str(&json)?),
            })
        });
        observed.map_err(|error| format!("{}: {error}", system.name()))
    };
    let mut drains = Vec::new();
    if bench == "redeploy" {
        slow_requests::check_installed().map_err(|error| error.to_string())?;
        if subject == System::Roster {
            drains = slow_requests::measure_drains().map_err(|error| error.to_string())?;
        }
    }
    let ours = [run(subject)?, slow_requests::rows(drains)].concat();
    let mut theirs = Vec::new();
    for peer in peers.iter().filter(|peer| BENCHES.contains(&bench) || peer.has_port()) {
        match peer.software().map(|_| run(*peer)) {
            Ok(Ok(rows)) => theirs.push((peer.name(), rows)),
            Ok(Err(error)) => failures.push(error),
            Err(missing) => eprintln!("bench: {missing}"),
        }
    }
    Ok(Row::compare(ours, &theirs))
}

/// The part that runs in the sandbox. It prints the samples as JSON.
pub fn observe(bench: &str, system: System, workload: Workload<'_>) -> sandbox::Result<()> {
    sandbox::enter()?;
    eprintln!("bench: {}: {}", system.name(), system.start()?);
    // The clients of services that do not respond keep thousands of connections open.
    let (_, open_files) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, open_files, open_files)?;
    let json = match bench {
        "mistakes" => serde_json::to_string(&mistakes::measure(system, workload.cases)?),
        "correct-updates" => serde_json::to_string(&correct_updates::measure(system, workload.cases)?),
        "health" => serde_json::to_string(&health::measure(system, workload.cases)?),
        "overload" => serde_json::to_string(&overload::measure(system, workload.cases)?),
        "redeploy" => serde_json::to_string(&(redeploy::measure(system)?, slow_requests::measure(system)?)),
        _ => serde_json::to_string(&observer::measure(system, workload)?),
    };
    println!("{}", json?);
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
