//! The overlay network: its throughput, how fast changes propagate, and what a large cluster costs one host.

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    io::{self, Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream},
    os::fd::AsRawFd,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    thread,
    time::{Duration, Instant},
};

use nix::sys::socket::{
    AddressFamily, SockFlag, SockType, SockaddrStorage, connect, setsockopt, socket, sockopt::TcpCongestion,
};
use roster_model::node::NodeDescription;
use roster_tests::{
    drive::{Rctl, is_running, pid},
    lab::{Daemon, Host, cluster::TestCluster},
    names::DnsClient,
    netns::Netns,
    processes::{ProcessCounter, REST, TIMEOUT, run, wait_for, wait_resting},
};
use tokio::{task::JoinSet, time::timeout};

use super::{
    agents::{self, Agent, Running},
    swarms::Swarms,
    weight, wire,
};

const PORT: u16 = 9000;
const LINK: &str = "plain0";
const LENGTH: Duration = Duration::from_secs(1);
/// Number of concurrent clients, each with one request in flight.
const CLIENTS: usize = 8;
const REQUEST: usize = 100;
const BLOCK: usize = 128 * 1024;
/// Interval for checking whether the benchmark is over.
const SELDOM: Duration = Duration::from_millis(200);

/// Linux's default TCP congestion control. It is set explicitly because it affects the result more than the network
/// does.
pub const CUBIC: &str = "cubic";
/// Paces packets with a timer, which in a virtual machine takes a third of the sender's time.
pub const BBR: &str = "bbr";

/// A network path from one namespace to another, through the given address.
#[derive(Debug)]
pub struct NetworkPath {
    pub from: Netns,
    pub to: Netns,
    pub address: SocketAddr,
}

pub fn is_available(algorithm: &str) -> bool {
    let all = std::fs::read_to_string("/proc/sys/net/ipv4/tcp_available_congestion_control");
    all.is_ok_and(|all| all.split_whitespace().any(|name| name == algorithm))
}

impl NetworkPath {
    /// Throughput of one connection, in Gbit/s.
    pub fn data(&self, algorithm: &str) -> Result<f64, String> {
        let send = || {
            let mut stream = self.connect(1, algorithm)?.remove(0);
            let (began, mut sent) = (Instant::now(), 0);
            while began.elapsed() < LENGTH {
                stream.write_all(&[b'x'; BLOCK])?;
                sent += BLOCK;
            }
            stream.shutdown(std::net::Shutdown::Write)?;
            // The server closes the connection once it has received everything.
            stream.read_to_end(&mut Vec::new())?;
            Ok(sent as f64 * 8.0 / 1e9 / began.elapsed().as_secs_f64())
        };
        send().map_err(|error: io::Error| format!("to {}: {error}", self.address))
    }

    /// Requests per second. Each client waits for the response before it sends the next request.
    pub fn requests(&self) -> Result<f64, String> {
        let failed = |error: io::Error| format!("to {}: {error}", self.address);
        let streams = self.connect(CLIENTS, CUBIC).map_err(failed)?;
        let (count, began) = (AtomicUsize::new(0), Instant::now());
        thread::scope(|scope| {
            let asking: Vec<_> = streams.into_iter().map(|stream| scope.spawn(|| ask(stream, began, &count))).collect();
            asking.into_iter().try_for_each(|client| client.join().expect("it does not panic"))
        })
        .map_err(failed)?;
        Ok(count.into_inner() as f64 / began.elapsed().as_secs_f64())
    }

    /// Opens connections, serves them at the other end, and returns the client sockets.
    fn connect(&self, count: usize, algorithm: &str) -> io::Result<Vec<TcpStream>> {
        let listener = self.to.within(|| TcpListener::bind((Ipv4Addr::UNSPECIFIED, self.address.port())))?;
        // Set before connecting, because a connection that started with BBR keeps pacing.
        setsockopt(&listener, TcpCongestion, &algorithm.into())?;
        let one = |_| {
            let made = self.from.within(|| socket(AddressFamily::Inet, SockType::Stream, SockFlag::SOCK_CLOEXEC, None));
            let client = TcpStream::from(made?);
            setsockopt(&client, TcpCongestion, &algorithm.into())?;
            // The timeout also applies to connect.
            client.set_write_timeout(Some(Duration::from_secs(5)))?;
            connect(client.as_raw_fd(), &SockaddrStorage::from(self.address))?;
            let (server, _) = listener.accept()?;
            thread::spawn(move || serve(server));
            Ok(client)
        };
        (0..count).map(one).collect()
    }
}

/// Echoes requests. Larger blocks get no response.
fn serve(mut stream: TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut buffer = vec![0; BLOCK];
    loop {
        match stream.read(&mut buffer)? {
            0 => return Ok(()),
            REQUEST => stream.write_all(&buffer[..REQUEST])?,
            _ => {}
        }
    }
}

fn ask(mut stream: TcpStream, began: Instant, count: &AtomicUsize) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut buffer = [b'x'; REQUEST];
    while began.elapsed() < LENGTH {
        stream.write_all(&buffer)?;
        stream.read_exact(&mut buffer)?;
        count.fetch_add(1, Ordering::Relaxed);
    }
    Ok(())
}

/// Two namespaces that are connected only by a veth pair.
pub fn plain() -> Result<NetworkPath, String> {
    let failed = |error: io::Error| format!("a network namespace: {error}");
    let (one, other) = (Netns::new().map_err(failed)?, Netns::new().map_err(failed)?);
    let peer = ["link", "add", LINK, "type", "veth", "peer", "name", LINK, "netns"];
    run(one.command("ip").args(peer).arg(other.path()))?;
    for (netns, address) in [(&one, "10.0.0.1/24"), (&other, "10.0.0.2/24")] {
        run(netns.command("ip").args(["address", "add", address, "dev", LINK]))?;
        run(netns.command("ip").args(["link", "set", LINK, "up"]))?;
    }
    Ok(NetworkPath { from: one, to: other, address: ([10, 0, 0, 2], PORT).into() })
}

/// Three paths: between containers on two hosts by the container's address, the same by the service's address, and from
/// outside through the host that has no replica.
pub fn roster(cluster: &TestCluster) -> Result<[NetworkPath; 3], String> {
    cluster.apply(
        "name: bench\nservices:\n  client: &s {image: roster-hello, command: [sleep, inf], stop_grace_period: 0s, \
         deploy: {placement: {constraints: [node.role == manager]}}}\n  server:\n    <<: *s\n    ports: ['9000:9000']\n    \
         deploy: {placement: {constraints: [node.role == worker]}}\n",
    );
    let mut containers = containers(cluster)?;
    let mut container = |name: &str| containers.remove(name).ok_or_else(|| format!("{name} does not run"));
    let (client, to) = (container("client.1")?, container("server.1")?);
    roster_tests::wait::until("every host to know all containers", || cluster.all_reach_all());
    let by_name = |name: &str| {
        let found = DnsClient::within(&client).and_then(|asker| asker.ask(name)).map_err(|error| error.to_string())?;
        let address = *found.first().ok_or(format!("{name} has no address"))?;
        Ok::<_, String>(NetworkPath { from: client.clone(), to: to.clone(), address: (address, PORT).into() })
    };
    let outside = cluster.lab.operator().map_err(|error| error.to_string())?;
    let through = cluster.lab.hosts[0].address();
    Ok([by_name("server.1")?, by_name("server")?, NetworkPath { from: outside, to, address: (through, PORT).into() }])
}

/// From outside through the host that has no replica.
pub fn ingress(swarms: &Swarms<'_>, cluster: &TestCluster) -> Result<NetworkPath, String> {
    let to = Netns::of(swarms.behind_port(PORT)?).map_err(|error| format!("a container's network: {error}"))?;
    let from = cluster.lab.operator().map_err(|error| error.to_string())?;
    let way = NetworkPath { from, to, address: (cluster.lab.hosts[0].address(), PORT).into() };
    wait_for(|| way.connect(1, CUBIC).ok()).ok_or("Swarm's published port does not answer")?;
    Ok(way)
}

/// Between containers on two hosts.
pub fn swarm(swarms: &Swarms<'_>) -> Result<NetworkPath, String> {
    let [(client, _), (server, address)] = swarms.on_overlay()?[..] else { return Err("not two hosts".to_owned()) };
    let of = |pid| Netns::of(pid).map_err(|error| format!("a container's network: {error}"));
    Ok(NetworkPath { from: of(client)?, to: of(server)?, address: (address, PORT).into() })
}

fn containers(cluster: &TestCluster) -> Result<BTreeMap<String, Netns>, String> {
    let of = |task: &serde_json::Value| {
        let netns = Netns::of(pid(task)).map_err(|error| format!("a container's network: {error}"))?;
        Ok((task["name"].as_str().unwrap_or_default().to_owned(), netns))
    };
    cluster.tasks().iter().filter(|task| is_running(task)).map(of).collect()
}

/// Short compared with the time that is measured.
const BETWEEN_QUESTIONS: Duration = Duration::from_millis(5);

/// Seconds from a container's start until the containers of each host resolve its name.
pub fn found_by_name(cluster: &TestCluster, rounds: usize) -> Result<Vec<f64>, String> {
    const MARKER: &str = "770031";
    // The network is internal, so that a name that does not exist yet is not forwarded to an external DNS server.
    cluster.apply(&format!(
        "name: bench\nservices:\n  asker: {{image: roster-hello, command: [sleep, inf], stop_grace_period: 0s, \
         deploy: {{mode: global}}}}\n  s: {{image: roster-hello, command: [sleep, '{MARKER}'], stop_grace_period: 0s}}\n\
         networks: {{default: {{internal: true}}}}\n"
    ));
    let all = containers(cluster)?;
    let askers = all.iter().filter(|(name, _)| name.starts_with("asker.")).map(|(_, netns)| DnsClient::within(netns));
    let askers: Vec<DnsClient> = askers.collect::<io::Result<_>>().map_err(|error| format!("a socket: {error}"))?;
    let mut took = Vec::new();
    for number in 2..2 + rounds {
        let census = ProcessCounter::new(MARKER);
        cluster.ok(&["scale", "--detach", &format!("s={number}")]);
        census.wait_for(number)?;
        let began = Instant::now();
        let name = format!("s.{number}");
        let mut waiting: Vec<&DnsClient> = askers.iter().collect();
        while !waiting.is_empty() {
            if began.elapsed() > TIMEOUT {
                return Err(format!("{} hosts do not know {name} after {TIMEOUT:?}", waiting.len()));
            }
            waiting.retain(|asker| {
                let is_known = asker.ask(&name).is_ok_and(|found| !found.is_empty());
                took.extend(is_known.then(|| began.elapsed().as_secs_f64()));
                !is_known
            });
            // The hosts share the CPUs with this polling loop.
            thread::sleep(BETWEEN_QUESTIONS);
        }
    }
    Ok(took)
}

/// Number of simulated hosts. The following constants give the services and their replicas.
const HOSTS: usize = 250;
const SERVICES: usize = 250;
const REPLICAS: usize = 20;
pub const CHANGES: usize = 20;

/// The cost of one change to one service, for one host among many.
#[derive(Debug)]
pub struct Change {
    /// Milliseconds from receiving the change until names and ports route accordingly.
    pub took: f64,
    /// The agent's resident memory, in MiB.
    pub memory: f64,
}

/// Measures one real host. The others are simulated.
pub fn change(cluster: &TestCluster) -> Result<Change, String> {
    let text = |error: roster_tests::lab::Error| error.to_string();
    let host = &cluster.lab.hosts[0];
    let agent = host.pid(Daemon::Agent).map_err(text)?.ok_or("the agent does not run")?;
    let service = format!(
        "&s {{image: roster-hello, deploy: {{replicas: {REPLICAS}, placement: {{constraints: [node.role == worker]}}}}}}"
    );
    let mut spec = format!("name: bench\nservices:\n  s0: {service}\n");
    for number in 1..SERVICES {
        writeln!(spec, "  s{number}: *s").expect("a String takes every write");
    }
    spec += "  here: {image: roster-hello, command: [sleep, inf], deploy: {placement: {constraints: [node.role == manager]}}}\n\
             networks: {default: {ipam: {config: [{subnet: 10.100.0.0/16}]}}}\n";
    let operator = cluster.lab.operator().map_err(text)?;
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let others = scope.spawn(|| wire::inside(&operator, async || simulate(host, &is_over).await));
        let measured = follow(cluster, host, &spec).map(|took| Change { took, memory: weight::rss(&[agent]) });
        is_over.store(true, Ordering::Relaxed);
        others.join().map_err(|_| "the simulated hosts panicked")??;
        measured
    })
}

/// Simulates the other hosts until the benchmark is over.
async fn simulate(host: &Host, is_over: &AtomicBool) -> Result<(), String> {
    let running = Running::default();
    let mut agents = JoinSet::new();
    let channel = wire::unix(&host.socket()).await?;
    for number in 1..=HOSTS {
        let agent = Agent::live(channel.clone(), format!("sim{number}"), description(number), running.clone());
        agents.spawn(agent);
    }
    while !is_over.load(Ordering::Relaxed) {
        if let Ok(Some(Ok(Err(error)))) = timeout(SELDOM, agents.join_next()).await {
            return Err(error);
        }
    }
    Ok(())
}

/// How long the host takes for one change, in milliseconds.
fn follow(cluster: &TestCluster, host: &Host, spec: &str) -> Result<f64, String> {
    let until = |what: &str, is_so: &dyn Fn() -> bool| {
        wait_resting(REST, || is_so().then_some(())).ok_or_else(|| format!("waited {TIMEOUT:?} for {what}"))
    };
    until("all hosts to be Ready", &|| cluster.nodes("Ready").len() == HOSTS + 1)?;
    let file = cluster.spec(spec);
    cluster.ok(&["apply", "--detach", "--quiet", "--request-timeout=60s", &file.to_string_lossy()]);
    let all = SERVICES * REPLICAS;
    until("the host to know all", &|| ways(host).is_ok_and(|ways| ways == all))?;
    let before = updates(host)?;
    for number in 0..CHANGES {
        for (replicas, all) in [(REPLICAS - 1, all - 1), (REPLICAS, all)] {
            cluster.ok(&["scale", "--detach", &format!("s{number}={replicas}")]);
            until("the host to follow", &|| ways(host).is_ok_and(|ways| ways == all))?;
        }
    }
    let after = updates(host)?;
    Ok((after.0 - before.0) / (after.1 - before.1) * 1000.0)
}

/// The host reports no IPv6, so it is not probed for reachability.
fn description(number: usize) -> NodeDescription {
    let address = u32::from(Ipv4Addr::new(10, 77, 1, 0)) + number as u32;
    NodeDescription { tunnel: Some(address.into()), ..agents::description(&format!("sim{number}")) }
}

/// Number of containers on other hosts to which this host has a route.
fn ways(host: &Host) -> Result<usize, String> {
    let router = Netns::open(&host.agent_run().join("router/netns")).map_err(|error| error.to_string())?;
    let router = router.ok_or("the host has no router")?;
    Ok(run(router.command("ip").args(["route", "show", "dev", "rst0"]))?.lines().count())
}

/// Total time that the agent has spent updating DNS records and published ports, and the number of updates.
fn updates(host: &Host) -> Result<(f64, f64), String> {
    let text = host.here().map_err(|error| error.to_string())?.get("http://127.0.0.1:9641/metrics")?;
    let value = |name: &str| {
        let line = text
            .lines()
            .find_map(|line| line.strip_prefix("roster_agent_exposure_duration_seconds_")?.strip_prefix(name));
        line.and_then(|value| value.trim().parse::<f64>().ok()).ok_or(format!("the agent's metrics have no {name}"))
    };
    Ok((value("sum")?, value("count")?))
}
