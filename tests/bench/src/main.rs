//! `deploy/bench`: runs the benchmarks and prints the results next to their targets.

use std::process::ExitCode;

use clap::Parser;
use roster_bench::{
    clusters, crash_loop, docker_cli, environment, etcd, generators, images, median, median_of, page, probes,
    report::{Aim, Better, Row, print},
    roster,
    runtimes::{self, Starts},
    subnets,
    swarm::{self, Swarm},
    volume_moves,
    weight::IdleUsage,
    wireguard,
};
use roster_tests::{cluster::Cluster, dockerd::Dockerd};

const BENCHES: [&str; 30] = [
    "apply",
    "network",
    "scale",
    "update",
    "restart",
    "health",
    "weight",
    "container",
    "build",
    "unpack",
    "failover",
    "cut",
    "recovery",
    "writes",
    "agents",
    "overlay",
    "encrypted",
    "rolling",
    "spread",
    "moves",
    "names",
    "routes",
    "repair",
    "plan",
    "subnets",
    "crashes",
    "load",
    "probes",
    "docker",
    "ui",
];
/// This many benchmarks at the start of the list need only one host.
const ON_ONE_HOST: usize = 7;
/// Rounds for Roster. The peer gets only one round where it takes seconds.
const ROUNDS: usize = 5;
/// Rounds of the measurements with one replica.
const ONE_ROUNDS: usize = 15;
const PEER_ONE_ROUNDS: usize = 5;

/// Roster's benchmarks, compared with Docker Swarm if dockerd is installed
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
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    match bench(&arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("bench: {error}");
            ExitCode::FAILURE
        }
    }
}

fn bench(arguments: &Arguments) -> Result<(), String> {
    environment::print(!arguments.no_peers)?;
    if !arguments.no_peers {
        for (name, is_there) in
            [("dockerd", swarm::is_installed()), ("etcd", etcd::is_installed()), ("wg", wireguard::is_installed())]
        {
            if !is_there {
                eprintln!("bench: {name} is not installed, so it is not compared with (deploy/bench --peers)");
            }
        }
    }
    let (on_one_host, of_clusters) = BENCHES.split_at(ON_ONE_HOST);
    let wanted = |names: &[&'static str]| -> Vec<&'static str> {
        let wanted = |name: &&'static str| arguments.names.is_empty() || arguments.names.iter().any(|n| n == name);
        names.iter().copied().filter(wanted).collect()
    };
    if !wanted(on_one_host).is_empty() {
        on_host(&wanted(on_one_host), arguments)?;
    }
    let full = clusters::Effort::full(!arguments.no_peers);
    let effort = arguments.rounds.map_or(full, |rounds| full.at_most(rounds.into()));
    for name in wanted(of_clusters) {
        eprintln!("bench: {name}");
        let rows = match name {
            "container" => container(!arguments.no_peers)?,
            "build" => images::build(dockerd(arguments)?.as_ref(), arguments.rounds.map(usize::from))?,
            "unpack" => images::unpack(dockerd(arguments)?.as_ref(), arguments.rounds.map(usize::from))?,
            "failover" => clusters::failover(effort)?,
            "cut" => clusters::cut(effort)?,
            "recovery" => clusters::recovery(effort)?,
            "writes" => clusters::writes(effort)?,
            "agents" => clusters::agents()?,
            "load" => generators::measure(!arguments.no_peers, arguments.rounds.map(usize::from))?,
            "probes" => probes::measure(arguments.rounds.map(usize::from))?,
            "docker" if arguments.no_peers || !swarm::is_installed() => Vec::new(),
            "docker" => docker_cli::measure(arguments.rounds.map(usize::from))?,
            "ui" => page::measure()?,
            "overlay" => clusters::overlay(effort)?,
            "encrypted" => clusters::encrypted(effort)?,
            "rolling" => clusters::rolling(effort, arguments.rarer)?,
            "spread" => clusters::spread(effort)?,
            "moves" => volume_moves::measure(!arguments.no_peers, arguments.rounds.map(usize::from))?,
            "names" => clusters::names(effort)?,
            "routes" => clusters::routes()?,
            "repair" => clusters::repair(effort)?,
            "subnets" => subnets::measure()?,
            "crashes" => crash_loop::measure()?,
            _ => clusters::plan()?,
        };
        print(&rows, arguments.json);
    }
    Ok(())
}

fn dockerd(arguments: &Arguments) -> Result<Option<Dockerd>, String> {
    if arguments.no_peers || !swarm::is_installed() { Ok(None) } else { Dockerd::start().map(Some) }
}

/// How many times as fast as each peer roster-runtime must be.
const TIMES: [(&str, f64); 2] = [("runc", 6.0), ("crun", 3.5)];
const RATE_TIMES: [(&str, f64); 2] = [("runc", 5.0), ("crun", 3.0)];

fn container(with_peers: bool) -> Result<Vec<Row>, String> {
    let measured = runtimes::measure(with_peers)?;
    let ours = &measured.ours;
    let aim =
        |times: [(&str, f64); 2], name: &str| times.iter().find(|(peer, _)| *peer == name).map_or(1.0, |aim| aim.1);
    let starts = |beside: &'static str, theirs: &Starts, times: f64| {
        let row = |metric, ours: &[f64], theirs: &[f64]| {
            Row::in_turns("container", metric, (ours, "ms"), (beside, theirs), Better::Less, times)
        };
        [
            row("run /bin/true", &ours.starts.back_to_back, &theirs.back_to_back),
            row("the same after an idle pause", &ours.starts.after_idling, &theirs.after_idling),
        ]
    };
    let mut rows = Vec::new();
    for peer in &measured.peers {
        rows.extend(starts(peer.name, &peer.starts, aim(TIMES, peer.name)));
        rows.push(Row::in_turns(
            "container",
            "200 with 8 workers",
            (&ours.rates, "/s"),
            (peer.name, &peer.rates),
            Better::More,
            aim(RATE_TIMES, peer.name),
        ));
    }
    rows.extend(starts("bare", &measured.floor, 1.0 / 1.4));
    let (idle, floor) = ((&measured.idle[..], "ms"), ("bare", &measured.floor.back_to_back[..]));
    rows.push(Row::in_turns("container", "roster-runtime --version", idle, floor, Better::Less, 0.0).without_aim());
    let peak = (ours.peak_memory, "MB");
    let row = |peer| Row::new("container", "peak memory of the runtime", peak, peer, Aim::AtMost(3.0));
    match &measured.peers[..] {
        [] => rows.push(row(None)),
        peers => rows.extend(peers.iter().map(|peer| row(Some((peer.name, peer.peak_memory))))),
    }
    Ok(rows)
}

fn on_host(names: &[&str], arguments: &Arguments) -> Result<(), String> {
    let peer = if arguments.no_peers || !swarm::is_installed() { None } else { Some(Swarm::start()?) };
    let cluster = Cluster::start();
    let mut rows = Vec::new();
    for name in names {
        eprintln!("bench: {name}");
        rows.extend(one(name, &cluster, peer.as_ref())?);
    }
    // Print the results first, because the teardown may fail.
    print(&rows, arguments.json);
    cluster.down();
    if names.len() > 1 && names.contains(&"weight") {
        eprintln!("bench: weight, of newly started daemons");
        let cluster = Cluster::start();
        print(&weigh(&cluster, None)?, arguments.json);
        cluster.down();
    }
    Ok(())
}

fn one(name: &str, cluster: &Cluster, peer: Option<&Swarm>) -> Result<Vec<Row>, String> {
    match name {
        "apply" => apply(cluster, peer),
        "network" => network(cluster),
        "scale" => scale(cluster, peer),
        "update" => update(cluster, peer),
        "restart" => restart(cluster, peer),
        "health" => health(cluster, peer),
        _ => weigh(cluster, peer),
    }
}

fn beside(
    peer: Option<&Swarm>,
    measure: impl FnOnce(&Swarm) -> Result<f64, String>,
) -> Result<Option<(&'static str, f64)>, String> {
    peer.map(|swarm| Ok(("swarm", measure(swarm)?))).transpose()
}

/// Measures with and without a network in alternating rounds, in milliseconds.
fn alternate(
    networked: impl Fn() -> Result<f64, String>,
    without_network: impl Fn() -> Result<f64, String>,
) -> Result<(Vec<f64>, Vec<f64>), String> {
    (0..ONE_ROUNDS).map(|_| Ok((networked()? * 1000.0, without_network()? * 1000.0))).collect()
}

fn apply(cluster: &Cluster, peer: Option<&Swarm>) -> Result<Vec<Row>, String> {
    // `apply` is the first of `BENCHES`, so the agent has not started a container yet.
    let first = roster::apply(cluster, "770001", 1)? * 1000.0;
    let (ours, none) =
        alternate(|| roster::apply(cluster, "770001", 1), || roster::apply_without_network(cluster, "770001"))?;
    let theirs =
        beside(peer, |swarm| Ok(median_of(PEER_ONE_ROUNDS, || swarm.create_to_running("770002", 1))? * 1000.0))?;
    let many = median_of(ROUNDS, || roster::apply(cluster, "770001", 100))?;
    let their_many = beside(peer, |swarm| swarm.create_to_running("770002", 100))?;
    let metric = "1 replica on an idle host, until it answers";
    Ok(vec![
        Row::new("apply", "first replica of a new agent, once", (first, "ms"), None, Aim::Stated),
        Row::in_turns("apply", metric, (&ours, "ms"), ("no net", &none), Better::Less, 1.0 / 2.5),
        Row::new("apply", metric, (median(ours).ok_or("no rounds")?, "ms"), theirs, Aim::Times(10.0)),
        Row::new("apply", "100 replicas, until all answer", (many, "s"), their_many, Aim::Times(30.0)),
    ])
}

/// Whether the time to start a service depends on the number of other networked services.
fn network(cluster: &Cluster) -> Result<Vec<Row>, String> {
    let (alone, beside_others) = roster::one_more(cluster, "770014", 500, ONE_ROUNDS)?;
    let (ours, alone) = ((beside_others * 1000.0, "ms"), Some(("1 alone", alone * 1000.0)));
    Ok(vec![Row::new("network", "1 more beside 500 services", ours, alone, Aim::Times(0.91))])
}

fn scale(cluster: &Cluster, peer: Option<&Swarm>) -> Result<Vec<Row>, String> {
    let ours = roster::scale(cluster, "770003", 10, 100, ROUNDS)?;
    let theirs = beside(peer, |swarm| swarm.scale("770004", 10, 100))?;
    Ok(vec![Row::new("scale", "10 to 100 replicas, until all answer", (ours, "s"), theirs, Aim::Times(10.0))])
}

/// Rolling updates, with the same settings for both systems.
fn update(cluster: &Cluster, peer: Option<&Swarm>) -> Result<Vec<Row>, String> {
    [
        ("20 replicas, 5 at a time, start-first", "start-first", ["770015", "770016"], ["770017", "770018"]),
        ("20 replicas, 5 at a time, stop-first", "stop-first", ["770025", "770026"], ["770027", "770028"]),
    ]
    .into_iter()
    .map(|(metric, order, markers, peers)| {
        let ours = roster::update(cluster, markers, (20, 5, order), ROUNDS)?;
        let theirs = beside(peer, |swarm| swarm.update(peers, (20, 5, order)))?;
        Ok(Row::new("update", metric, (ours, "s"), theirs, Aim::Times(5.0)))
    })
    .collect()
}

fn restart(cluster: &Cluster, peer: Option<&Swarm>) -> Result<Vec<Row>, String> {
    let (ours, none) =
        alternate(|| roster::restart(cluster, "770005"), || roster::restart_without_network(cluster, "770005"))?;
    let theirs = beside(peer, |swarm| Ok(swarm.restart("770006", PEER_ONE_ROUNDS)? * 1000.0))?;
    let defaults = roster::restart_with_defaults(cluster, "770007")? * 1000.0;
    let metric = "only replica's SIGKILL to answer, delay 0";
    Ok(vec![
        Row::in_turns("restart", metric, (&ours, "ms"), ("no net", &none), Better::Less, 1.0 / 1.5),
        Row::new("restart", metric, (median(ours).ok_or("no rounds")?, "ms"), theirs, Aim::Times(20.0)),
        Row::new("restart", "the same with all defaults, once", (defaults, "ms"), None, Aim::AtMost(30.0)),
    ])
}

fn health(cluster: &Cluster, peer: Option<&Swarm>) -> Result<Vec<Row>, String> {
    let directory = tempfile::tempdir().map_err(|error| format!("a folder: {error}"))?;
    let flag = directory.path().join("sick");
    let (running, answering) = roster::health(cluster, "770008", &flag, 5)?;
    let theirs = beside(peer, |swarm| swarm.health("770009", &flag, 3))?;
    Ok(vec![
        Row::new("health", "failing check to process, interval 1 s", (running, "s"), theirs, Aim::AtMost(1.2)),
        // The port forwards to the replacement after its first check, one interval later.
        Row::new("health", "the same until it answers", (answering, "s"), None, Aim::AtMost(2.2)),
    ])
}

fn weigh(cluster: &Cluster, peer: Option<&Swarm>) -> Result<Vec<Row>, String> {
    const REPLICAS: usize = 100;
    let ours = roster::with_running(cluster, "770010", REPLICAS, |_| {
        IdleUsage::measure(&roster::daemons(cluster)?, "roster-shim")
    })?;
    let of_swarm = |swarm: &Swarm| {
        swarm.with_running("770011", REPLICAS, || IdleUsage::measure(&swarm.daemons(), "containerd-shim"))
    };
    let theirs = peer.map(of_swarm).transpose()?;
    let row = |metric, pick: fn(IdleUsage) -> f64, unit, aim| {
        Row::new("weight", metric, (pick(ours), unit), theirs.map(|usage| ("docker", pick(usage))), aim)
    };
    Ok(vec![
        row("RSS of daemons and DNS server, 100 tasks", |usage| usage.rss, "MiB", Aim::AtMost(60.0)),
        row("their PSS", |usage| usage.pss, "MiB", Aim::Stated),
        row("their anonymous memory", |usage| usage.anonymous, "MiB", Aim::Stated),
        row("their idle CPU usage", |usage| usage.cpu_percent, "%", Aim::AtMost(0.5)),
        row("PSS of each shim", |usage| usage.pss_per_shim, "MiB", Aim::AtMost(1.0)),
    ])
}
