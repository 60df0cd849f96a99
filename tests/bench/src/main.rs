//! `deploy/bench`: runs the benchmarks and prints the results next to their targets.

use std::{path::Path, process::ExitCode};

use clap::Parser;
use roster_bench::{
    accuracy, churn, cluster_size, clusters, crash_loop, docker_cli, durability, edit, environment, etcd, everyday,
    generators, images, logs,
    orchestrators::{self, Selection, System, Workload},
    outage, page, ports, probes, proxy, recovery,
    report::{Aim, Row, print},
    restore, roster, runtimes, sampling, snapshots, subnets, usage_history, volume_moves, wireguard,
};
use roster_tests::{
    cluster::Cluster,
    dockerd::{self, Dockerd},
    heartbeat,
    lab::cluster::programs,
};

const BENCHES: [&str; 52] = [
    "apply",
    "network",
    "scale",
    "update",
    "mistakes",
    "correct-updates",
    "health",
    "redeploy",
    "edit",
    "everyday",
    "restart",
    "healthcheck",
    "overload",
    "weight",
    "container",
    "build",
    "unpack",
    "pull",
    "failover",
    "cut",
    "recovery",
    "outage",
    "ports",
    "churn",
    "writes",
    "agents",
    "overlay",
    "encrypted",
    "rolling",
    "spread",
    "moves",
    "snapshots",
    "restore",
    "durability",
    "durability-rows",
    "durability-failover",
    "durability-copy",
    "names",
    "routes",
    "proxy",
    "repair",
    "plan",
    "subnets",
    "crashes",
    "load",
    "accuracy",
    "probes",
    "sampling",
    "usage-history",
    "logs",
    "docker",
    "ui",
];
const ROUNDS: usize = 5;
/// Rounds of the measurements with one replica.
const ONE_ROUNDS: usize = 15;

/// Roster's benchmarks, compared with the peers that are installed
#[derive(Debug, Parser)]
struct Arguments {
    /// Benchmarks to run [default: all]
    #[arg(value_parser = BENCHES)]
    names: Vec<String>,
    /// Print one JSON object per line
    #[arg(long)]
    json: bool,
    /// Do not compare with other systems
    #[arg(long)]
    no_peers: bool,
    /// Run at most N rounds of the slow benchmarks
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    rounds: Option<u16>,
    /// For a slow machine: divide the rate of requests and health checks in `rolling` by TIMES
    #[arg(long, value_name = "TIMES", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100))]
    rarer: u32,
    /// The size of the large service in `apply` and `weight`
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..=200))]
    replicas: u16,
    /// The peers in `apply`, `restart`, `weight`, `mistakes`, `correct-updates`, `health`, `overload` and `redeploy`
    #[arg(long, value_name = "PEER,...", value_enum, value_delimiter = ',', default_values_t = System::PEERS)]
    against: Vec<System>,
    /// Measure this peer in place of Roster in those benchmarks; with --no-peers, it runs alone
    #[arg(long, value_name = "PEER", value_enum)]
    system: Option<System>,
    /// Run only this case of `mistakes`, `correct-updates`, `health`, `overload` or `everyday`; can be repeated
    #[arg(long = "case", value_name = "NAME")]
    cases: Vec<String>,
    /// Run as the observer in a sandbox
    #[arg(long, hide = true)]
    observe: Option<System>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    heartbeat::use_default_in_this_process();
    match bench(&arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("bench: {error}");
            ExitCode::FAILURE
        }
    }
}

fn bench(arguments: &Arguments) -> Result<(), String> {
    let workload = Workload {
        replicas: arguments.replicas.into(),
        rounds: arguments.rounds.unwrap_or(u16::MAX),
        cases: Selection(&arguments.cases),
    };
    if let Some(system) = arguments.observe {
        return orchestrators::observe(&arguments.names.concat(), system, workload).map_err(|error| error.to_string());
    }
    environment::print(!arguments.no_peers)?;
    if !arguments.no_peers {
        for (name, is_there) in [
            ("dockerd", dockerd::is_installed()),
            ("etcd", etcd::is_installed()),
            ("wg", wireguard::is_installed()),
            ("httperf", accuracy::has_peer()),
        ] {
            if !is_there {
                eprintln!("bench: {name} is not installed, so it is not compared with (deploy/bench --peers)");
            }
        }
    }
    let selects = |wanted: &str, name: &str| wanted == name || wanted == durability::NAME && name.starts_with(wanted);
    let is_wanted = |name: &str| {
        name != durability::NAME && (arguments.names.is_empty() || arguments.names.iter().any(|it| selects(it, name)))
    };
    let mut failures = Vec::new();
    let peers = if arguments.no_peers { &[][..] } else { &arguments.against };
    let subject = arguments.system.unwrap_or(System::Roster);
    if let Some(name) = orchestrators::BENCHES.into_iter().find(|name| is_wanted(name)) {
        eprintln!("bench: apply, restart and weight, with {} replicas", workload.replicas);
        print(&orchestrators::measure(name, subject, peers, workload, &mut failures)?, arguments.json);
    }
    let rounds = |all: usize| all.min(workload.rounds.into());
    let full = clusters::Effort::full(!arguments.no_peers);
    let effort = arguments.rounds.map_or(full, |rounds| full.at_most(rounds.into()));
    for name in BENCHES.into_iter().filter(|name| is_wanted(name) && !orchestrators::BENCHES.contains(name)) {
        eprintln!("bench: {name}");
        let rows = match name {
            "network" => on_one_host(network, rounds(ONE_ROUNDS))?,
            "scale" => {
                let mut rows = on_one_host(scale, rounds(ROUNDS))?;
                let sizes = with_previous(arguments, cluster_size::measure, rounds(cluster_size::SIZES.len()))?;
                rows.extend(sizes.into_iter().map(cluster_size::with_aim));
                rows
            }
            "update" => on_one_host(update, rounds(ROUNDS))?,
            "mistakes" | "correct-updates" | "health" | "overload" | "redeploy" => {
                orchestrators::measure(name, subject, peers, workload, &mut failures)?
            }
            "edit" => with_previous(arguments, edit::measure, rounds(edit::ROUNDS))?,
            "everyday" => everyday::measure(!arguments.no_peers, workload.cases, rounds(everyday::ROUNDS))?,
            "healthcheck" => on_one_host(healthcheck, rounds(ROUNDS))?,
            "container" => runtimes::measure(!arguments.no_peers, rounds(runtimes::SERIES))?,
            "build" => images::build(dockerd(arguments)?.as_ref(), arguments.rounds.map(usize::from))?,
            "pull" => images::pull::measure(dockerd(arguments)?.as_ref(), arguments.rounds.map(usize::from))?,
            "unpack" => images::unpack(dockerd(arguments)?.as_ref(), arguments.rounds.map(usize::from))?,
            "failover" => clusters::failover(effort)?,
            "cut" => clusters::cut(effort)?,
            "recovery" => with_previous(arguments, clusters::recovery, rounds(recovery::ROUNDS))?,
            "outage" => with_previous(arguments, outage::measure, rounds(outage::ROUNDS))?,
            "ports" => with_previous(arguments, ports::measure, rounds(ports::ROUNDS))?,
            "churn" => with_previous(arguments, churn::measure, rounds(churn::INTERVALS))?,
            "writes" => clusters::writes(effort)?,
            "agents" => clusters::agents()?,
            "load" => generators::measure(!arguments.no_peers, arguments.rounds.map(usize::from))?,
            "accuracy" => accuracy::measure(!arguments.no_peers && accuracy::has_peer())?,
            "probes" => probes::measure(arguments.rounds.map(usize::from))?,
            "docker" if arguments.no_peers || !dockerd::is_installed() => Vec::new(),
            "docker" => docker_cli::measure(arguments.rounds.map(usize::from))?,
            "sampling" => on_one_host(sampling::measure, rounds(sampling::ROUNDS))?,
            "usage-history" => usage_history::measure(rounds(usage_history::ROUNDS))?,
            "logs" => logs::measure(dockerd(arguments)?.as_ref(), rounds(logs::ROUNDS))?,
            "ui" => page::measure()?,
            "overlay" => clusters::overlay(effort)?,
            "encrypted" => clusters::encrypted(effort)?,
            "rolling" => clusters::rolling(effort, arguments.rarer)?,
            "spread" => clusters::spread(effort)?,
            "restore" => restore::measure(!arguments.no_peers)?,
            "snapshots" => snapshots::measure(!arguments.no_peers)?,
            "durability-rows" => durability::rows::measure()?,
            "durability-failover" => {
                with_previous(arguments, durability::failover::measure, rounds(durability::failover::ROUNDS))?
            }
            "durability-copy" => durability::default_copy::measure()?,
            "moves" => volume_moves::measure(!arguments.no_peers, arguments.rounds.map(usize::from))?,
            "names" => clusters::names(effort)?,
            "routes" => clusters::routes()?,
            "proxy" => proxy::measure(!arguments.no_peers, rounds(proxy::ROUNDS))?,
            "repair" => clusters::repair(effort)?,
            "subnets" => subnets::measure()?,
            "crashes" => crash_loop::measure()?,
            _ => clusters::plan()?,
        };
        print(&rows, arguments.json);
    }
    if failures.is_empty() { Ok(()) } else { Err(failures.join("\n")) }
}

fn dockerd(arguments: &Arguments) -> Result<Option<Dockerd>, String> {
    if arguments.no_peers || !dockerd::is_installed() { Ok(None) } else { Dockerd::start().map(Some) }
}

/// Measures with this release's binaries, and then with the previous release's.
fn with_previous(
    arguments: &Arguments,
    measure: impl Fn(&Path, usize) -> Result<Vec<Row>, String>,
    rounds: usize,
) -> Result<Vec<Row>, String> {
    let ours = measure(&programs(), rounds)?;
    match environment::previous_release().filter(|_| !arguments.no_peers) {
        Some(previous) => Ok(Row::compare(ours, &[("previous", measure(&previous, rounds)?)])),
        None => Ok(ours),
    }
}

fn on_one_host(
    measure: impl Fn(&Cluster, usize) -> Result<Vec<Row>, String>,
    rounds: usize,
) -> Result<Vec<Row>, String> {
    let cluster = Cluster::start();
    let rows = measure(&cluster, rounds)?;
    cluster.down();
    Ok(rows.into_iter().map(|row| row.samples(rounds)).collect())
}

/// Whether the time to start a service depends on the number of other networked services.
fn network(cluster: &Cluster, rounds: usize) -> Result<Vec<Row>, String> {
    let (alone, beside_others) = roster::one_more(cluster, "770014", 500, rounds)?;
    let (ours, alone) = ((beside_others * 1000.0, "ms"), Some(("1 alone", alone * 1000.0)));
    Ok(vec![Row::new("network", "1 more beside 500 services", ours, alone, Aim::Times(0.91))])
}

fn scale(cluster: &Cluster, rounds: usize) -> Result<Vec<Row>, String> {
    let seconds = roster::scale(cluster, "770003", 10, 100, rounds)?;
    Ok(vec![Row::new("scale", "10 to 100 replicas, until all answer", (seconds, "s"), None, Aim::Stated)])
}

fn update(cluster: &Cluster, rounds: usize) -> Result<Vec<Row>, String> {
    let row = |order| {
        let seconds = roster::update(cluster, ["770015", "770016"], (20, 5, order), rounds)?;
        Ok(Row::new("update", &format!("20 replicas, 5 at a time, {order}"), (seconds, "s"), None, Aim::Stated))
    };
    ["start-first", "stop-first"].into_iter().map(row).collect()
}

fn healthcheck(cluster: &Cluster, rounds: usize) -> Result<Vec<Row>, String> {
    let directory = tempfile::tempdir().map_err(|error| format!("a temporary directory: {error}"))?;
    let (running, answering) = roster::health(cluster, "770008", &directory.path().join("sick"), rounds)?;
    Ok(vec![
        Row::new("healthcheck", "failing check to process, interval 1 s", (running, "s"), None, Aim::AtMost(1.2)),
        // The port forwards to the replacement after its first check, one interval later.
        Row::new("healthcheck", "the same until it answers", (answering, "s"), None, Aim::AtMost(2.2)),
    ])
}
