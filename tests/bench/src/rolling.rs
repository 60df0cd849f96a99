//! Sends requests through every host while a service is updated.

use std::{
    io::{self, Read, Write},
    net::{Ipv4Addr, TcpStream},
    sync::atomic::{AtomicUsize, Ordering},
    thread,
    time::{Duration, Instant},
};

use roster_tests::{drive::Rctl, lab::cluster::TestCluster, processes::wait_for, wait};

use super::swarms::Swarms;

/// Clients per host, which together send 200 requests per second. A client that is late catches up.
const CLIENTS: u32 = 10;
const PACE: Duration = Duration::from_millis(50);
/// Shorter than TCP's initial retransmission timeout, so that a lost SYN counts as a failure.
const TO_CONNECT: Duration = Duration::from_millis(900);
const TO_ANSWER: Duration = Duration::from_secs(5);
/// Like real web servers, it completes its responses before it exits.
const SERVE: &str = "serve & trap 'while netstat -tn | grep -q ESTABLISHED; do sleep 0.1; done; exit' TERM; wait";

#[derive(Debug)]
pub struct Count {
    pub sent: usize,
    pub failed: usize,
    /// Requests per second through each host.
    pub rate: f64,
}

/// `rarer` divides the rate of requests and health checks.
pub fn roster(cluster: &TestCluster, replicas: usize, updates: usize, rarer: u32) -> Result<Count, String> {
    // No encryption, like Swarm.
    cluster.ok(&["cluster", "set", "overlay-encryption=off"]);
    let apply = |version| {
        let file = cluster.spec(&spec(replicas, version, rarer));
        cluster.ok(&["apply", &format!("--timeout={rarer}m"), "--settle=1s", &file.to_string_lossy()]);
    };
    apply(0);
    wait::until("every host to know all containers", || cluster.all_reach_all());
    during(cluster, rarer, || {
        (1..=updates).for_each(apply);
        Ok(())
    })
}

/// The same service, updated once.
pub fn swarm(cluster: &TestCluster, replicas: usize, rarer: u32) -> Result<Count, String> {
    let swarms = Swarms::with_iptables(cluster, true)?;
    let options = [
        &format!("--replicas={replicas}"),
        "--publish=8080:8080",
        "--env=ROSTER_TASK_NAME=web.{{.Task.Slot}}",
        "--health-cmd=wget -q -O /dev/null http://127.0.0.1:8080/",
        &format!("--health-interval={rarer}s"),
        "--update-parallelism=2",
        "--update-monitor=0s",
    ];
    swarms.serve("web", &options, &["sh", "-c", SERVE])?;
    let outside = cluster.lab.operator().map_err(|error| error.to_string())?;
    let answer = || cluster.lab.hosts.iter().try_for_each(|host| request(host.address()));
    wait_for(|| outside.within(answer).ok()).ok_or("Swarm's published port does not answer")?;
    during(cluster, rarer, || swarms.update("web", 1))
}

fn during(
    cluster: &TestCluster,
    rarer: u32,
    update: impl FnOnce() -> Result<(), String> + Send,
) -> Result<Count, String> {
    let outside = cluster.lab.operator().map_err(|error| error.to_string())?;
    let pace = PACE * rarer;
    let (sent, failed, began) = (AtomicUsize::new(0), AtomicUsize::new(0), Instant::now());
    thread::scope(|scope| {
        let updating = scope.spawn(update);
        let client = |host, mut due: Instant| {
            while !updating.is_finished() {
                thread::sleep(due.saturating_duration_since(Instant::now()));
                due += pace;
                sent.fetch_add(1, Ordering::Relaxed);
                if let Err(error) = request(host) {
                    eprintln!("bench: a request through {host} failed: {error}");
                    failed.fetch_add(1, Ordering::Relaxed);
                }
            }
        };
        let (outside, client) = (&outside, &client);
        thread::scope(|scope| {
            for host in &cluster.lab.hosts {
                for number in 0..CLIENTS {
                    scope.spawn(move || outside.within(|| client(host.address(), began + pace * number / CLIENTS)));
                }
            }
        });
        updating.join().map_err(|_| "the update panicked")?
    })?;
    let sent = sent.into_inner();
    let rate = sent as f64 / began.elapsed().as_secs_f64() / cluster.lab.hosts.len() as f64;
    Ok(Count { sent, failed: failed.into_inner(), rate })
}

fn spec(replicas: usize, version: usize, rarer: u32) -> String {
    format!(
        "name: bench
services:
  web:
    image: roster-hello
    command: [sh, -c, \"{SERVE}\"]
    ports: ['8080:8080']
    environment: {{VERSION: '{version}'}}
    healthcheck: {{test: [CMD, wget, -q, -O, /dev/null, 'http://127.0.0.1:8080/'], interval: {rarer}s}}
    deploy: {{replicas: {replicas}, update_config: {{parallelism: 2, monitor: 0s}}}}
"
    )
}

fn request(host: Ipv4Addr) -> io::Result<()> {
    let mut stream = TcpStream::connect_timeout(&(host, 8080).into(), TO_CONNECT)?;
    stream.set_read_timeout(Some(TO_ANSWER))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    if answer.contains("\r\n\r\nweb.") { Ok(()) } else { Err(io::Error::other(format!("answered {answer:?}"))) }
}
