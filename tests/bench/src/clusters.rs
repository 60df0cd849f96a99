//! Benchmarks of whole clusters. Each system runs in its own lab, one after the other, on the same disk.

use std::path::Path;

use roster_tests::{dockerd, drive::Rctl, lab::cluster::TestCluster};

use super::{
    agents,
    etcd::{self, Etcd},
    failover::{self, Rounds},
    median, overlay, plans, recovery,
    repair::{self, Event, Repairs},
    report::{Aim, Better, Row},
    rolling, spread,
    swarms::{self, Swarms},
    wire::Load,
    wireguard, writes,
};

/// Number of rounds for each measurement.
#[derive(Clone, Copy, Debug)]
pub struct Effort {
    pub kills: usize,
    pub cuts: usize,
    /// Rounds for Swarm, which takes long to recover.
    pub peer: usize,
    pub with_peers: bool,
}

impl Effort {
    pub fn full(with_peers: bool) -> Self {
        Self { kills: 20, cuts: 5, peer: 3, with_peers }
    }

    /// Limits the rounds, for a smoke test of the benchmark.
    pub fn at_most(self, rounds: usize) -> Self {
        let [kills, cuts, peer] = [self.kills, self.cuts, self.peer].map(|all| all.min(rounds));
        Self { kills, cuts, peer, ..self }
    }
}

const CONTROLLERS: u8 = 3;
const HOSTS: u8 = 5;
const REPLICAS: usize = 20;
/// Rounds of the throughput benchmarks.
const TURNS: usize = 15;

/// From SIGKILL of the leader to the next acknowledged change.
pub fn failover(effort: Effort) -> Result<Vec<Row>, String> {
    let Effort { kills, peer, with_peers, .. } = effort;
    let ours = in_lab(CONTROLLERS, TestCluster::up, |cluster| failover::roster(cluster, kills))?;
    let rows = |rounds| median_and_longest("failover", "leader's SIGKILL to next write, median", rounds, [1.0, 2.0]);
    let mut peers = Vec::new();
    if with_peers && dockerd::is_installed() {
        let theirs =
            in_lab(CONTROLLERS, TestCluster::hosts, |cluster| failover::swarm(&mut Swarms::start(cluster)?, peer))?;
        peers.push(("swarm", rows(theirs)?));
    }
    if with_peers && etcd::is_installed() {
        for (name, options) in [("etcd", &[][..]), ("etcd 500 ms", etcd::ROSTER_TIMERS)] {
            let theirs = in_lab(CONTROLLERS, TestCluster::hosts, |cluster| {
                failover::etcd(&mut Etcd::start(cluster, options)?, kills)
            })?;
            peers.push((name, rows(theirs)?));
        }
    }
    Ok(Row::compare(rows(ours)?, &peers))
}

fn median_and_longest(bench: &'static str, metric: &str, rounds: Rounds, aims: [f64; 2]) -> Result<Vec<Row>, String> {
    let row =
        |metric, value, most| Row::new(bench, metric, (value, "s"), None, Aim::AtMost(most)).samples(rounds.0.len());
    Ok(vec![row(metric, rounds.median()?, aims[0]), row("the same, longest", rounds.most(), aims[1])])
}

/// From the moment a host is cut off to all of its tasks running elsewhere.
pub fn cut(effort: Effort) -> Result<Vec<Row>, String> {
    let Effort { cuts, peer, with_peers, .. } = effort;
    let ours = in_lab(HOSTS, TestCluster::up, |cluster| failover::roster_cut(cluster, "770021", REPLICAS, cuts))?;
    let rows = |rounds| median_and_longest("cut", "host cut off to its tasks elsewhere, median", rounds, [3.5, 5.0]);
    let mut peers = Vec::new();
    if with_peers && dockerd::is_installed() {
        let theirs = in_lab(HOSTS, TestCluster::hosts, |cluster| {
            failover::swarm_cut(cluster, &Swarms::start(cluster)?, "770022", REPLICAS, peer)
        })?;
        peers.push(("swarm", rows(theirs)?));
    }
    Ok(Row::compare(rows(ours)?, &peers))
}

/// From SIGKILL of the only replica until its replacement answers through another host.
pub fn recovery(programs: &Path, rounds: usize) -> Result<Vec<Row>, String> {
    let start = |hosts, controllers| TestCluster::up_of(hosts, controllers, programs);
    in_lab(HOSTS, start, |cluster| recovery::measure(cluster, rounds))
}

/// Write throughput and latency, with clients that do nothing else.
pub fn writes(effort: Effort) -> Result<Vec<Row>, String> {
    let measure = |measure: &dyn Fn(usize) -> Result<Load, String>| -> Result<Vec<Load>, String> {
        writes::CLIENTS.iter().map(|clients| measure(*clients)).collect()
    };
    let ours = in_lab(CONTROLLERS, TestCluster::up, |cluster| measure(&|clients| writes::roster(cluster, clients)))?;
    let theirs = if effort.with_peers && etcd::is_installed() {
        let theirs = in_lab(CONTROLLERS, TestCluster::hosts, |cluster| {
            let etcd = Etcd::start(cluster, &[])?;
            measure(&|clients| writes::etcd(cluster, &etcd, clients))
        })?;
        theirs.into_iter().map(Some).collect()
    } else {
        vec![None; ours.len()]
    };
    let names = [
        ("writes per second, 1 client", "p99, 1 client"),
        ("writes per second, 16 clients", "p99, 16 clients"),
        ("writes per second, 128 clients", "p99, 128 clients"),
    ];
    let rows = names.into_iter().zip(ours).zip(theirs).flat_map(|(((rate, p99), ours), theirs)| {
        let peer = |pick: fn(&Load) -> f64| theirs.as_ref().map(|load| ("etcd", pick(load)));
        [
            Row::more("writes", rate, (ours.per_second, "/s"), peer(|load| load.per_second), 1.2),
            Row::new("writes", p99, (ours.p99, "ms"), peer(|load| load.p99), Aim::Times(1.2)),
        ]
    });
    Ok(rows.collect())
}

/// A thousand agents and twenty thousand tasks.
pub fn agents() -> Result<Vec<Row>, String> {
    let figures = in_lab(CONTROLLERS, TestCluster::without_agents, agents::measure)?;
    let row = |metric, value, unit, most| Row::new("agents", metric, (value, unit), None, Aim::AtMost(most));
    Ok(vec![
        row("20,000 tasks placed and acknowledged", figures.placed, "s", 10.0),
        row("one dead agent's tasks re-placed, longest plan", figures.longest_plan, "ms", 100.0),
        row("the same, from its silence to running", figures.replaced, "s", 5.0),
        row("the leader's resident memory", figures.memory, "MiB", 300.0),
    ])
}

/// The overlay network, without encryption. The measurements of all paths are interleaved.
pub fn overlay(effort: Effort) -> Result<Vec<Row>, String> {
    // Indexes of the network paths.
    const VETH: usize = 0;
    const INSIDE: usize = 1;
    const BY_SERVICE: usize = 2;
    const THROUGH: usize = 3;
    const SWARM: usize = 4;
    const SWARM_ALONE: usize = 5;
    const INGRESS: usize = 6;
    let cluster = TestCluster::up(2, 1);
    let kinds = [true, false].into_iter().filter(|_| effort.with_peers && dockerd::is_installed());
    let peers: Vec<_> = kinds.map(|iptables| (TestCluster::hosts(2, 1), iptables)).collect();
    let swarms = peers.iter().map(|(peer, iptables)| Swarms::with_iptables(peer, *iptables));
    let swarms = swarms.collect::<Result<Vec<_>, _>>()?;
    // Swarm does not encrypt by default.
    cluster.ok(&["cluster", "set", "overlay-encryption=off"]);
    let [inside, by_service, through] = overlay::roster(&cluster)?;
    let mut ways = vec![overlay::plain()?, inside, by_service, through];
    for swarm in &swarms {
        ways.push(overlay::swarm(swarm)?);
    }
    if let Some((swarm, (peer, _))) = swarms.first().zip(peers.first()).filter(|_| swarms::has_ingress()) {
        ways.push(overlay::ingress(swarm, peer)?);
    }
    let [mut data, mut paced, mut requests] = [(); 3].map(|()| vec![Vec::new(); ways.len()]);
    let has_bbr = overlay::is_available(overlay::BBR);
    for _ in 0..TURNS.min(effort.kills) {
        for (number, way) in ways.iter().enumerate() {
            data[number].push(way.data(overlay::CUBIC)?);
            requests[number].push(way.requests()?);
            if has_bbr && [VETH, INSIDE, SWARM].contains(&number) {
                paced[number].push(way.data(overlay::BBR)?);
            }
        }
    }
    drop((ways, swarms));
    peers.into_iter().map(|(peer, _)| peer).chain([cluster]).for_each(TestCluster::down);
    let (between, by_port) = ("between containers of two hosts", "by a port of a host without replicas");
    let mut rows = Vec::new();
    for (metric, ours, peer, theirs, aim) in [
        (between, INSIDE, "veth", VETH, None),
        ("by the service's address", BY_SERVICE, "veth", VETH, None),
        (by_port, THROUGH, "veth", VETH, None),
        (between, INSIDE, "swarm", SWARM, Some(1.2)),
        (between, INSIDE, "swarm, no iptables", SWARM_ALONE, None),
        (by_port, THROUGH, "swarm", INGRESS, Some(1.2)),
    ] {
        for (metric, all, unit, aim) in [
            (metric, &data, "Gb", aim),
            ("the same with BBR", &paced, "Gb", None),
            ("the same, requests per second", &requests, "/s", aim),
        ] {
            let Some(theirs) = all.get(theirs).filter(|theirs| theirs.len().min(all[ours].len()) > 0) else { continue };
            let times = aim.unwrap_or_default();
            let row = Row::in_turns("overlay", metric, (&all[ours], unit), (peer, theirs), Better::More, times);
            rows.push(if aim.is_some() { row } else { row.without_aim() });
        }
    }
    Ok(rows)
}

/// TCP throughput of the overlay network with its default encryption, alternating with plain WireGuard between the same
/// two hosts.
pub fn encrypted(effort: Effort) -> Result<Vec<Row>, String> {
    in_lab_of(2, 1, TestCluster::up, |cluster| {
        if cluster.status().ok_or("rctl cluster status fails")?["encrypted"] != true {
            eprintln!(
                "bench: this kernel lacks WireGuard or IPv6, so encryption is not measured (tests/vm bench encrypted)"
            );
            return Ok(Vec::new());
        }
        let [between_containers, ..] = overlay::roster(cluster)?;
        let mut paths = vec![between_containers];
        if effort.with_peers && wireguard::is_installed() {
            paths.push(wireguard::connect([&cluster.lab.hosts[0], &cluster.lab.hosts[1]])?);
        }
        let mut megabits = [Vec::new(), Vec::new()];
        for _ in 0..TURNS.min(effort.kills) {
            for (path, rates) in paths.iter().zip(&mut megabits) {
                rates.push(path.data(overlay::CUBIC)? * 1000.0);
            }
        }
        let (metric, aim, [ours, theirs]) = ("TCP between containers of two hosts", 0.85, megabits);
        Ok(vec![if theirs.is_empty() {
            Row::more("encrypted", metric, (median(ours).ok_or("no rounds")?, "Mb"), None, aim)
                .samples(TURNS.min(effort.kills))
        } else {
            Row::in_turns("encrypted", metric, (&ours, "Mb"), ("wg", &theirs), Better::More, aim)
        }])
    })
}

/// Counts the requests that fail while all replicas are replaced.
pub fn rolling(effort: Effort, rarer: u32) -> Result<Vec<Row>, String> {
    let count = in_lab_of(3, 1, TestCluster::up, |cluster| rolling::roster(cluster, REPLICAS, effort.cuts, rarer))?;
    let row = |metric, value, unit, aim| Row::new("rolling", metric, (value, unit), None, aim);
    let mut rows = vec![
        row("requests while 20 replicas are updated", count.sent as f64, "", Aim::Stated),
        row("the same, through each of 3 hosts", count.rate, "/s", Aim::Stated),
        row("of these, failed", count.failed as f64, "", Aim::AtMost(0.0)),
    ];
    if effort.with_peers && dockerd::is_installed() && swarms::has_ingress() {
        let count = in_lab_of(3, 1, TestCluster::hosts, |cluster| rolling::swarm(cluster, REPLICAS, rarer))?;
        rows.push(row("requests while Swarm updates them once", count.sent as f64, "", Aim::Stated));
        rows.push(row("the same, through each of 3 hosts", count.rate, "/s", Aim::Stated));
        rows.push(row("of these, failed", count.failed as f64, "", Aim::Stated));
    }
    Ok(rows)
}

/// Distributes a large image to five hosts, compared with one. Each host has its own link.
pub fn spread(effort: Effort) -> Result<Vec<Row>, String> {
    let [one, all] = in_lab_of(HOSTS + 1, 1, TestCluster::up, |cluster| spread::measure(cluster, effort.cuts))?;
    let metric = "500 MB to 5 hosts with 1 Gbit/s, running";
    Ok(vec![Row::in_turns("spread", metric, (&all, "s"), ("1 host", &one), Better::Less, 1.0 / 1.5)])
}

/// How soon a new container's name resolves on every host.
pub fn names(effort: Effort) -> Result<Vec<Row>, String> {
    let mut took = in_lab_of(50, 1, TestCluster::up, |cluster| overlay::found_by_name(cluster, effort.kills))?;
    took.sort_by(f64::total_cmp);
    let p99 = took.get(took.len() * 99 / 100).ok_or("no rounds")?;
    Ok(vec![
        Row::new("names", "running to found by name, 50 hosts, p99", (*p99, "s"), None, Aim::AtMost(0.3))
            .samples(took.len()),
    ])
}

/// The work of one host among 250 when a service changes.
pub fn routes() -> Result<Vec<Row>, String> {
    let change = in_lab_of(1, 1, TestCluster::up, overlay::change)?;
    let row = |metric, value, unit, most| Row::new("routes", metric, (value, unit), None, Aim::AtMost(most));
    Ok(vec![
        row("1 change, 5,000 replicas on 250 hosts", change.took, "ms", 50.0).samples(2 * overlay::CHANGES),
        row("the agent's resident memory", change.memory, "MiB", 40.0),
    ])
}

/// Worst-case time for the overlay network to recover.
pub fn repair(effort: Effort) -> Result<Vec<Row>, String> {
    use Event::{InRouter, Joins, Leaves, LongCut, NewAddress, OnHost, Random};
    // The events of a series follow each other in every round.
    let series: [(usize, &[(&'static str, Event)]); 5] = [
        (
            effort.cuts,
            &[
                ("the tunnel's device is deleted", InRouter("ip link delete rst0")),
                ("it gets another hardware address", InRouter("ip link set rst0 address 02:00:00:00:00:09")),
                ("the router's rules are flushed", InRouter("nft flush ruleset")),
                ("the host's rules are flushed", OnHost("nft flush ruleset")),
            ],
        ),
        (effort.cuts, &[("a host changes its address", NewAddress), ("it changes back", NewAddress)]),
        (effort.cuts, &[("a host is removed", Leaves), ("it boots and joins", Joins)]),
        (effort.cuts, &[("a cut of 30 s ends", LongCut)]),
        (effort.kills * 5, &[("random cuts, kills and scalings", Random)]),
    ];
    in_lab_of(repair::HOSTS, 1, TestCluster::up, |cluster| {
        let (mut repairs, mut rows) = (Repairs::begin(cluster), Vec::new());
        for (rounds, events) in series {
            let mut longest = vec![0.0_f64; events.len()];
            for _ in 0..rounds {
                for (longest, (_, event)) in longest.iter_mut().zip(events) {
                    *longest = longest.max(repairs.after(*event)?);
                }
            }
            let row = |(longest, (metric, _))| {
                Row::new("repair", metric, (longest, "s"), None, Aim::AtMost(2.0)).samples(rounds)
            };
            rows.extend(longest.into_iter().zip(events.iter().copied()).map(row));
        }
        Ok(rows)
    })
}

/// How the planning time grows with the cluster, measured in this process.
pub fn plan() -> Result<Vec<Row>, String> {
    const NAMES: [&str; 6] = [
        "a node lost of 10, 200 tasks",
        "of 100, 2,000 tasks",
        "of 500, 10,000 tasks",
        "of 1,000, 20,000 tasks",
        "of 2,500, 50,000 tasks",
        "of 5,000, 50,000 tasks",
    ];
    let mut rows = Vec::new();
    let mut took = Vec::new();
    for (name, (nodes, tasks_each)) in NAMES.into_iter().zip(plans::SIZES) {
        let measured = plans::measure(nodes, tasks_each)?;
        took.push((nodes, measured.node_lost));
        let aim = if nodes == 1_000 { Aim::AtMost(15.0) } else { Aim::Stated };
        rows.push(Row::new("plan", name, (measured.node_lost, "ms"), None, aim).samples(plans::ROUNDS.min(nodes / 4)));
        if nodes == 1_000 {
            rows.push(Row::new(
                "plan",
                "one of 20,000 tasks placed",
                (measured.placing, "µs"),
                None,
                Aim::AtMost(50.0),
            ));
            rows.push(
                Row::new("plan", "nothing to do, 1,000 nodes", (measured.at_rest, "ms"), None, Aim::AtMost(5.0))
                    .samples(plans::ROUNDS),
            );
        }
        if nodes == 5_000 {
            rows.push(
                Row::new("plan", "nothing to do, 5,000 nodes", (measured.at_rest, "ms"), None, Aim::Stated)
                    .samples(plans::ROUNDS),
            );
        }
    }
    let progress = plans::growth(took[1], took[4]);
    rows.push(Row::new("plan", "growth from 100 to 2,500: nodes to the power", (progress, ""), None, Aim::AtMost(1.0)));
    Ok(rows)
}

fn in_lab<T>(
    hosts: u8,
    make: impl FnOnce(u8, u8) -> TestCluster,
    measure: impl FnOnce(&TestCluster) -> Result<T, String>,
) -> Result<T, String> {
    in_lab_of(hosts, CONTROLLERS, make, measure)
}

fn in_lab_of<T>(
    hosts: u8,
    controllers: u8,
    make: impl FnOnce(u8, u8) -> TestCluster,
    measure: impl FnOnce(&TestCluster) -> Result<T, String>,
) -> Result<T, String> {
    let cluster = make(hosts, controllers);
    let measured = measure(&cluster)?;
    cluster.down();
    Ok(measured)
}
