//! What the clients of a service see when a host loses power.

use std::{
    collections::BTreeSet,
    io::{self, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
};

use nix::sys::signal::Signal;
use roster_tests::{
    clients::get,
    drive::{Rctl, pid},
    lab::{Daemon, cluster::TestCluster},
    names::DnsClient,
    netns::Netns,
    wait,
};

use super::node;

/// The test itself listens on port 9000 in the replicas' network namespaces.
const SHOP: &str = "
name: shop
services:
  web:
    image: roster-hello
    init: true
    stop_grace_period: 1s
    ports: ['9000:9000']
    post_start: [command: touch /www/ready]
    x-readiness: {x-http: {port: 8080, path: /ready}, interval: 100ms, retries: 3}
    deploy: {replicas: 3, placement: {max_replicas_per_node: 1}}
";
const PORT: u16 = 9000;
const HOSTS: [&str; 3] = ["h1", "h2", "h3"];

struct Connection {
    /// The host of the replica that accepted the connection.
    host: &'static str,
    client: TcpStream,
    server: TcpStream,
}

fn connect((from, address): &(Netns, SocketAddr), listeners: &[TcpListener]) -> io::Result<Connection> {
    let client = from.within(|| TcpStream::connect_timeout(address, wait::TIMEOUT))?;
    let (host, server) = wait::until("a replica to accept the connection", || {
        HOSTS.into_iter().zip(listeners).find_map(|(host, listener)| Some((host, listener.accept().ok()?.0))).ok_or(())
    });
    client.set_read_timeout(Some(wait::TIMEOUT))?;
    server.set_read_timeout(Some(wait::TIMEOUT))?;
    Ok(Connection { host, client, server })
}

#[test]
#[ignore = "needs root"]
fn after_a_power_failure_new_connections_succeed_and_established_ones_are_reset() {
    let cluster = TestCluster::up_with_short_heartbeat(3, 1);
    cluster.apply(SHOP);
    let tasks = cluster.until_running(3);
    let replica = |host: &str| tasks.iter().find(|task| node(task) == host).expect("each host has a replica");
    let netns = |host| Netns::of(pid(replica(host))).expect("the replica runs");
    let listeners = HOSTS.map(|host| {
        let listener = netns(host).within(|| TcpListener::bind(("0.0.0.0", PORT))).expect("the port is free");
        listener.set_nonblocking(true).expect("the socket is open");
        listener
    });
    let dns = DnsClient::within(&netns("h1")).expect("a socket");
    let virtual_ip =
        wait::until("the service's name", || dns.ask("web").ok().and_then(|all| all.first().copied()).ok_or(()));
    let clients = [
        (cluster.done(cluster.lab.operator()), SocketAddr::from((cluster.host("h1").address(), PORT))),
        (netns("h1"), SocketAddr::from((virtual_ip, PORT))),
    ];
    let connect_to = |host: &str| {
        clients.each_ref().map(|client| {
            wait::until(&format!("a connection to {host}"), || match connect(client, &listeners) {
                Ok(connection) if connection.host == host => Ok(connection),
                other => Err(other.map(|connection| connection.host)),
            })
        })
    };
    let [_, not_ready, lost] = HOSTS.map(connect_to);
    let responders = || -> Vec<&str> {
        let attempts = clients.iter().cycle().take(12);
        attempts.map(|client| connect(client, &listeners).expect("no new connection fails").host).collect()
    };

    cluster.ok(&["exec", replica("h2")["name"].as_str().expect("a name"), "rm", "/www/ready"]);
    wait::until("the replica on h2 to leave load balancing", || {
        let hosts = responders();
        if hosts.contains(&"h2") { Err(hosts) } else { Ok(()) }
    });

    // Without a controller, only h1's own probes can find out that h3 has failed.
    cluster.signal("h1", Daemon::Controller, Signal::SIGKILL);
    cluster.kill("h3");
    assert_eq!(responders(), ["h1"; 12]);

    for Connection { mut client, .. } in lost {
        let result = client.write_all(b"?").and_then(|()| client.read_exact(&mut [0]));
        assert_eq!(result.map_err(|error| error.kind()), Err(io::ErrorKind::ConnectionReset));
    }
    cluster.start_daemon("h1", Daemon::Controller);
    cluster.until_nodes("Down", &["h3"]);
    assert_eq!(responders(), ["h1"; 12]);
    for Connection { mut client, mut server, .. } in not_ready {
        let result = client.write_all(b"?").and_then(|()| server.read_exact(&mut [0]));
        result.expect("a replica that is not ready keeps its connections");
    }
    drop((listeners, clients, dns));
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_host_that_reboots_without_a_leader_gets_no_connections_until_its_replica_runs() {
    let cluster = TestCluster::up_with_short_heartbeat(2, 1);
    cluster.apply(&SHOP.replace("9000:9000", "8080:8080").replace("replicas: 3", "replicas: 2"));
    let outside = cluster.done(cluster.lab.operator());
    let ask = |host| outside.within(|| get(cluster.host(host).address(), 8080, "/"));
    let responders = |host| (0..6).map(|_| ask(host)).collect::<io::Result<BTreeSet<_>>>();
    let until_both_respond = |host| {
        wait::until("both replicas to respond", || match responders(host) {
            Ok(replicas) if replicas.len() == 2 => Ok(()),
            other => Err(other),
        });
    };
    until_both_respond("h2");
    until_both_respond("h1");

    cluster.signal("h1", Daemon::Controller, Signal::SIGKILL);
    // A stopping agent finishes writing its ledger, without which it would have no tunnel after the reboot.
    cluster.signal("h2", Daemon::Agent, Signal::SIGTERM);
    wait::until("the agent to exit", || cluster.done(cluster.host("h2").pid(Daemon::Agent)).map_or(Ok(()), Err));
    cluster.kill("h2");
    cluster.start("h2");
    wait::until("h2 to forward its port", || ask("h2"));
    assert_eq!(responders("h1").expect("no new connection fails").len(), 1);

    cluster.start_daemon("h1", Daemon::Controller);
    until_both_respond("h1");
    drop(outside);
    cluster.down();
}
