//! What clients see while a host loses power or shuts down, with default settings.
//!
//! Four hosts run one replica each of an echo server. One client uses a surviving host's published port from outside,
//! and one in a container on that host uses the service's name. Neither retries. Each host also has a container that
//! ignores its stop signal, so that a shutdown outlasts the echo server. In the last cases, the server has
//! only the replica on the failing host.

use std::{
    io::{self, ErrorKind, Read, Write},
    net::{Ipv4Addr, TcpStream},
    path::Path,
    thread::{self, ScopedJoinHandle, sleep},
    time::{Duration, Instant},
};

use roster_tests::{
    drive::{Rctl, pid},
    lab::cluster::TestCluster,
    names::DnsClient,
    netns::Netns,
    wait,
};

use crate::report::{Aim, Row};

pub const ROUNDS: usize = 3;
const HOSTS: u8 = 4;
const CONTROLLERS: u8 = 3;
const PORT: u16 = 8080;
/// Connections that each client keeps open. Round robin gives each replica two.
const ESTABLISHED: u8 = 2 * HOSTS;
const SEND_INTERVAL: Duration = Duration::from_millis(100);
const CONNECT_INTERVAL: Duration = Duration::from_millis(25);
const BEFORE_FAILURE: Duration = Duration::from_secs(1);
/// Long enough for the lost replica's replacement to start.
const DURATION: Duration = Duration::from_secs(8);
/// The same for an only replica, which may first use up its grace period.
const SINGLE_DURATION: Duration = Duration::from_secs(15);
/// A connection that hangs counts with this time.
const TIMEOUT: Duration = Duration::from_secs(10);
const SINGLE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy)]
struct Case {
    name: &'static str,
    controllers: u8,
    is_leader: bool,
    is_shutdown: bool,
    server: Server,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Server {
    OnEveryHost,
    Single,
    SingleIgnoringSigterm,
}

const WORKER: Case = Case {
    name: "worker",
    controllers: CONTROLLERS,
    is_leader: false,
    is_shutdown: false,
    server: Server::OnEveryHost,
};
const CASES: [Case; 8] = [
    WORKER,
    Case { name: "leader", is_leader: true, ..WORKER },
    Case { name: "worker shutdown", is_shutdown: true, ..WORKER },
    Case { name: "leader shutdown", is_leader: true, is_shutdown: true, ..WORKER },
    Case { name: "only controller shutdown", controllers: 1, is_leader: true, is_shutdown: true, ..WORKER },
    Case { name: "only replica", server: Server::Single, ..WORKER },
    Case { name: "only replica shutdown", is_shutdown: true, server: Server::Single, ..WORKER },
    Case { name: "shutdown ignoring SIGTERM", is_shutdown: true, server: Server::SingleIgnoringSigterm, ..WORKER },
];

/// One client's results of all rounds. Times are in seconds.
#[derive(Debug, Default)]
struct Results {
    failed: usize,
    /// The duration of each new connection, including the failed ones.
    new: Vec<f64>,
    /// From the failure until each broken established connection ended.
    broken: Vec<f64>,
    not_reset: usize,
}

pub fn measure(programs: &Path, rounds: usize) -> Result<Vec<Row>, String> {
    let mut rows = Vec::new();
    for case @ Case { name: host, controllers, is_shutdown, server, .. } in CASES {
        let mut results: [Results; 2] = Default::default();
        for _ in 0..rounds {
            let cluster = TestCluster::up_of(HOSTS, controllers, programs);
            lose_host(&cluster, case, &mut results).map_err(|error| format!("outage of the {host}: {error}"))?;
            cluster.down();
        }
        for (client, Results { failed, new, broken, not_reset }) in ["port", "name"].into_iter().zip(results) {
            let longest = |times: &[f64]| (times.iter().copied().fold(0.0, f64::max), "s");
            let row = |metric, value, most, samples| {
                Row::new("outage", &format!("{host}, {client}: {metric}"), value, None, Aim::AtMost(most))
                    .samples(samples)
            };
            rows.push(row("failed new connections", (failed as f64, ""), 0.0, new.len()));
            if server != Server::OnEveryHost {
                rows.push(row("slowest new connection", longest(&new), SINGLE_TIMEOUT.as_secs_f64(), new.len()));
                continue;
            }
            rows.extend([
                row("slowest new connection", longest(&new), 1.5, new.len()),
                row("established, last reset", longest(&broken), 8.0, broken.len()),
            ]);
            // At a shutdown, the server closes its connections.
            if !is_shutdown {
                rows.push(row("established, not reset in 10 s", (not_reset as f64, ""), 0.0, broken.len()));
            }
        }
    }
    Ok(rows)
}

fn lose_host(
    cluster: &TestCluster,
    Case { is_leader, is_shutdown, server, .. }: Case,
    results: &mut [Results; 2],
) -> io::Result<()> {
    let (leader, hosts) = (cluster.leader(), &cluster.lab.hosts);
    let victim = if is_leader { &leader } else { &hosts[usize::from(CONTROLLERS)].name };
    let survivor = hosts.iter().find(|host| host.name != leader).expect("the lab has several hosts");
    let (replicas, duration, timeout) = match server {
        Server::OnEveryHost => (HOSTS, DURATION, TIMEOUT),
        Server::Single | Server::SingleIgnoringSigterm => (1, SINGLE_DURATION, SINGLE_TIMEOUT),
    };
    let init = server != Server::SingleIgnoringSigterm;
    let file = format!(
        "name: bench\nservices:\n  slow: {{image: roster-hello, stop_grace_period: 4s, deploy: {{mode: global}}}}\n  \
         echo: {{image: roster-hello, init: {init}, command: nc -ll -p {PORT} -e cat, \
         ports: ['{PORT}:{PORT}'], deploy: {{replicas: {replicas}}}}}\n  client: {{image: roster-hello, \
         command: sleep inf, deploy: {{placement: {{constraints: [node.hostname == {}]}}}}}}\n",
        survivor.name
    );
    if replicas == 1 {
        // A replica stays where it is when a constraint is removed.
        cluster
            .apply(&file.replace("replicas: 1", &format!("placement: {{constraints: [node.hostname == {victim}]}}")));
    }
    cluster.apply(&file);
    wait::until("every host to know all containers", || cluster.all_reach_all());
    let task = cluster.tasks().into_iter().find(|task| task["name"] == "client.1");
    let container = Netns::of(pid(&task.ok_or_else(|| io::Error::other("the client's container is missing"))?))?;
    let mut clients = [
        Client {
            netns: cluster.done(cluster.lab.operator()),
            host: Some(survivor.address()),
            established: Vec::new(),
            timeout,
        },
        Client { netns: container, host: None, established: Vec::new(), timeout },
    ];
    for client in &mut clients {
        let open = |_| client.connect().and_then(|stream| echo(&stream).map(|()| stream));
        client.established = client.netns.within(|| (0..ESTABLISHED).map(open).collect::<io::Result<_>>())?;
    }
    thread::scope(|scope| {
        let running = clients.each_ref().map(|client| scope.spawn(|| client.netns.within(|| client.run(duration))));
        sleep(BEFORE_FAILURE);
        // The link goes first, which gives the failure a known time: killing the processes takes longer.
        let before_failure = Instant::now();
        if !is_shutdown {
            cluster.cut(victim);
        }
        let after_failure = Instant::now();
        if is_shutdown {
            cluster.stop(victim)
        } else {
            cluster.kill(victim)
        }
        for ((attempts, broken), results) in running.map(join).into_iter().zip(results) {
            if broken.is_empty() {
                return Err(io::Error::other(format!("no established connection went to {victim}")));
            }
            // A connection whose handshake was complete when the host failed is not a new one.
            for attempt in attempts.into_iter().filter(|attempt| attempt.connect_returned > after_failure) {
                results.new.push(attempt.duration.as_secs_f64());
                results.failed += usize::from(attempt.has_failed);
            }
            for (ended, error) in broken {
                results.broken.push((ended - before_failure).as_secs_f64());
                results.not_reset += usize::from(error != ErrorKind::ConnectionReset);
            }
        }
        Ok(())
    })
}

struct Client {
    netns: Netns,
    /// Without a host, the client resolves the service's name for each connection.
    host: Option<Ipv4Addr>,
    established: Vec<TcpStream>,
    timeout: Duration,
}

/// One request on a new connection.
struct Attempt {
    connect_returned: Instant,
    duration: Duration,
    has_failed: bool,
}

impl Client {
    /// Returns the new connections, and when and how established ones broke. Each connection has its own thread, so
    /// that one that hangs delays no other.
    fn run(&self, duration: Duration) -> (Vec<Attempt>, Vec<(Instant, ErrorKind)>) {
        let end = Instant::now() + duration;
        thread::scope(|scope| {
            let sending = self.established.iter().map(|stream| scope.spawn(move || send_until(stream, end)));
            let (sending, mut attempts) = (sending.collect::<Vec<_>>(), Vec::new());
            while Instant::now() < end {
                attempts.push(scope.spawn(|| self.attempt()));
                sleep(CONNECT_INTERVAL);
            }
            (attempts.into_iter().map(join).collect(), sending.into_iter().filter_map(join).collect())
        })
    }

    fn attempt(&self) -> Attempt {
        let began = Instant::now();
        let stream = self.connect();
        let connect_returned = Instant::now();
        let has_failed = stream.and_then(|stream| echo(&stream)).is_err();
        Attempt { connect_returned, duration: began.elapsed(), has_failed }
    }

    fn connect(&self) -> io::Result<TcpStream> {
        let address = match self.host {
            Some(address) => address,
            None => DnsClient::within(&self.netns)?.ask("echo")?.pop_first().ok_or(ErrorKind::NotFound)?,
        };
        let stream = TcpStream::connect_timeout(&(address, PORT).into(), self.timeout)?;
        stream.set_read_timeout(Some(self.timeout))?;
        Ok(stream)
    }
}

fn send_until(stream: &TcpStream, end: Instant) -> Option<(Instant, ErrorKind)> {
    while Instant::now() < end {
        if let Err(error) = echo(stream) {
            return Some((Instant::now(), error.kind()));
        }
        sleep(SEND_INTERVAL);
    }
    None
}

fn echo(mut stream: &TcpStream) -> io::Result<()> {
    stream.write_all(b"x")?;
    stream.read_exact(&mut [0])
}

fn join<T>(thread: ScopedJoinHandle<'_, T>) -> T {
    thread.join().expect("a client does not panic")
}
