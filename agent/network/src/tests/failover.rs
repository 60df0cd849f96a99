//! What clients see when another host stops responding, and when a container is removed.

use std::{
    io::{Read, Write},
    net::{Ipv6Addr, SocketAddr, TcpListener, TcpStream},
    thread::{self, JoinHandle},
    time::Duration,
};

use roster_model::subnet6::Subnet6;
use roster_util::task::blocking;

use super::{
    fast_path::{Line, of_kernel},
    hosts::{CLIENT, SUBNET6, WEB, as_agent, replica, stage},
    networks::Stage,
    *,
};
use crate::{conntrack::Filter, netfilter::Netfilter};

const LOCAL_WEB: [u8; 4] = [10, 201, 1, 12];
const SERVICE: [u8; 4] = [10, 201, 1, 200];
const HOST_NETNS: &str = "/proc/thread-self/ns/net";
const TIMEOUT: Duration = Duration::from_secs(30);

fn v6(address: [u8; 4]) -> Ipv6Addr {
    SUBNET6.parse::<Subnet6>().unwrap().of(address.into())
}

/// This host with a client and a replica, and a peer that has another replica and no running agent.
struct Cluster {
    network: Network,
    directory: Directory,
    peer: PathBuf,
    router: PathBuf,
    client: PathBuf,
    local: PathBuf,
    remote: PathBuf,
}

impl Cluster {
    async fn new(dir: &Path) -> Self {
        let peer = neighbour(dir).await;
        fs::create_dir(dir.join("there")).unwrap();
        let remote = as_agent(&peer, &dir.join("there"), |network| async move {
            let mut stage = stage(NEIGHBOUR, WIRE, &[CLIENT]);
            let web = stage.join(&network, "s/web.1", &[("front", WEB[3])]).await;
            network.apply_directory(&stage.0).await.unwrap();
            web
        });
        let network = Network::open(config(dir)).await.unwrap();
        let mut stage = stage(WIRE, NEIGHBOUR, &[WEB]);
        let client = stage.join(&network, "s/client.1", &[("front", CLIENT[3])]).await;
        let local = stage.join(&network, "s/web.2", &[("front", LOCAL_WEB[3])]).await;
        serve_ipv6(&remote, 80, "remote");
        serve_ipv6(&local, 80, "local");
        Self { network, directory: stage.0, peer, router: dir.join("run/router/netns"), client, local, remote }
    }

    /// Sets the service's backends, and whether the remote replica still exists.
    async fn apply(&self, backends: &[[u8; 4]], has_remote: bool) {
        let mut directory = self.directory.clone();
        directory.replicas = backends.iter().map(|address| Arc::new(replica("s/web", *address))).collect();
        directory.remote_hosts.container_routes.retain(|_, _| has_remote);
        self.network.apply_directory(&directory).await.unwrap();
        let port = |port| tcp(8000 + port, &Vec::from_iter(backends.iter().map(|address| ((*address).into(), port))));
        self.network.publish(&[port(80), port(90)]).await.unwrap();
    }

    /// Runs the network's background work during the test.
    async fn run(&self, test: impl Future<Output = ()>) {
        tokio::select! {
            never = self.network.keep() => match never {},
            () = test => {}
        }
    }

    /// Busy connections of every kind to and from the remote replica. The first end of each is on this host.
    fn connections(&self) -> Vec<Line> {
        let Line(remote, local) = Line::open(&self.remote, &self.client, (CLIENT.into(), 90));
        let mut lines = vec![
            Line(local, remote),
            Line::open(&self.client, &self.remote, (SERVICE.into(), 90)),
            Line::open(&self.client, &self.remote, (WEB.into(), 90)),
            Line::open(HOST_NETNS.as_ref(), &self.remote, (WEB.into(), 90)),
            Line::open(HOST_NETNS.as_ref(), &self.remote, (HOST, 8090)),
        ];
        let listener = within(&self.remote, || TcpListener::bind("[::]:0").unwrap());
        let port = listener.local_addr().unwrap().port();
        for address in [SERVICE, WEB] {
            let client = within(&self.client, move || TcpStream::connect((v6(address), port)).unwrap());
            client.set_read_timeout(Some(TIMEOUT)).unwrap();
            lines.push(Line(client, listener.accept().unwrap().0));
        }
        lines.iter().for_each(Line::converse);
        lines
    }

    /// Starts two requests to each load-balanced address, so that round robin uses both replicas.
    fn requests(&self) -> Vec<JoinHandle<String>> {
        let addresses: [SocketAddr; 3] = [(SERVICE, 80).into(), (v6(SERVICE), 80).into(), (HOST, 8080).into()];
        addresses.repeat(2).into_iter().map(|address| request(&self.client, address)).collect()
    }
}

fn request(from: &Path, address: SocketAddr) -> JoinHandle<String> {
    let get = move || io::read_to_string(TcpStream::connect_timeout(&address, TIMEOUT).unwrap()).unwrap();
    within(from, move || thread::spawn(get))
}

/// The name of the replica that responds to each request, sorted.
async fn responders(requests: Vec<JoinHandle<String>>) -> Vec<String> {
    until("all responses", || requests.iter().all(JoinHandle::is_finished)).await;
    let name = |request: JoinHandle<String>| request.join().unwrap().split(' ').next().unwrap().to_owned();
    let mut names: Vec<_> = requests.into_iter().map(name).collect();
    names.sort();
    names
}

/// Makes the peer drop the tunnel's packets without any error, like a host without power.
fn disconnect(peer: &Path) {
    within(peer, || {
        run("nft add table ip outage");
        run("nft add chain ip outage input { type filter hook input priority 0; policy drop; }");
        run("nft add chain ip outage output { type filter hook output priority 0; policy drop; }");
    });
}

fn reconnect(peer: &Path) {
    within(peer, || run("nft delete table ip outage"));
}

async fn assert_reset(mut stream: TcpStream) {
    let name = format!("{stream:?}");
    let result = blocking(move || stream.write_all(b"?").and_then(|()| stream.read_exact(&mut [0]))).await;
    assert_eq!(result.unwrap_err().kind(), io::ErrorKind::ConnectionReset, "{name}");
}

/// Sends datagrams from `client` to the remote replica, and probes until the peer has the expected state.
async fn probe_until(network: &Network, client: &Path, is_responsive: bool) {
    let deadline = Instant::now() + TIMEOUT;
    while network.router.probe_peers().await.unwrap().is_empty() != is_responsive {
        assert!(Instant::now() < deadline, "expected responsive: {is_responsive}");
        within(client, || UdpSocket::bind("0.0.0.0:0").unwrap().send_to(b"?", (Ipv4Addr::from(WEB), 9)).unwrap());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

pub(super) async fn assert_probes_follow_the_link(network: &Network, peer: &Path, client: &Path) {
    disconnect(peer);
    probe_until(network, client, false).await;
    reconnect(peer);
    probe_until(network, client, true).await;
}

#[test]
#[ignore = "needs root"]
fn probes_need_traffic_but_no_ipv6_and_no_agent_on_the_peer() {
    on_a_host(|dir| async move {
        let cluster = Cluster::new(&dir).await;
        cluster.apply(&[WEB], true).await;
        within(&dir.join("there/run/router/netns"), || {
            run("sysctl -qw net.ipv6.conf.all.disable_ipv6=1 net.ipv4.conf.all.arp_ignore=2")
        });
        disconnect(&cluster.peer);
        for _ in 0..10 {
            assert!(cluster.network.router.probe_peers().await.unwrap().is_empty(), "an idle host sends no probes");
        }
        assert_probes_follow_the_link(&cluster.network, &cluster.peer, &cluster.client).await;
    });
}

#[test]
#[ignore = "needs root"]
fn new_connections_avoid_an_unresponsive_host_and_established_ones_stay() {
    on_a_host(|dir| async move {
        let cluster = Cluster::new(&dir).await;
        cluster.apply(&[WEB], true).await;
        let established = cluster.connections();
        cluster.apply(&[WEB, LOCAL_WEB], true).await;
        let test = async {
            disconnect(&cluster.peer);
            assert_eq!(responders(cluster.requests()).await, ["local"; 6]);
            cluster.apply(&[WEB, LOCAL_WEB], true).await;
            assert_eq!(responders(cluster.requests()).await, ["local"; 6], "an update does not bring the host back");

            reconnect(&cluster.peer);
            for (address, port) in [(SERVICE.into(), 80), (HOST, 8080)] {
                let responder = || within(&cluster.client, move || ask(address, port)).unwrap().0;
                until("the remote replica to get connections", || responder() == "remote").await;
            }
            established.iter().for_each(Line::converse);
        };
        cluster.run(test).await;
    });
}

#[test]
#[ignore = "needs root"]
fn a_connection_over_ipv6_starts_the_probes_too() {
    on_a_host(|dir| async move {
        let cluster = Cluster::new(&dir).await;
        cluster.apply(&[WEB, LOCAL_WEB], true).await;
        let address: Ipv6Addr = "2001:db8::1".parse().unwrap();
        run(&format!("ip address add {address}/128 dev lo nodad"));
        until("the local route", || run("ip -6 route show table local").contains("2001:db8::1")).await;
        let port = Publication { backends6: vec![(v6(WEB), 80), (v6(LOCAL_WEB), 80)], ..tcp(8080, &[]) };
        cluster.network.publish(&[port]).await.unwrap();
        disconnect(&cluster.peer);
        let requests = (0..2).map(|_| request(&cluster.client, (address, 8080).into())).collect();
        cluster.run(async { assert_eq!(responders(requests).await, ["local"; 2]) }).await;
    });
}

#[test]
#[ignore = "needs root"]
fn the_only_replica_stays_a_backend_while_its_host_is_unresponsive() {
    on_a_host(|dir| async move {
        let cluster = Cluster::new(&dir).await;
        cluster.apply(&[WEB], true).await;
        disconnect(&cluster.peer);
        probe_until(&cluster.network, &cluster.client, false).await;
        cluster.apply(&[WEB], true).await;
        reconnect(&cluster.peer);
        assert_eq!(responders(cluster.requests()).await, ["remote"; 6]);
    });
}

#[test]
#[ignore = "needs root"]
fn connections_of_a_removed_container_are_reset() {
    for remaining in [&[LOCAL_WEB][..], &[]] {
        on_a_host(move |dir| async move {
            let cluster = Cluster::new(&dir).await;
            cluster.apply(&[WEB], true).await;
            let established = cluster.connections();
            disconnect(&cluster.peer);
            cluster.apply(remaining, false).await;
            let resets = established.iter().map(|line| assert_reset(line.0.try_clone().unwrap()));
            cluster.run(async { _ = futures::future::join_all(resets).await }).await;
        });
    }
}

/// Like [`assert_reset`], for an end that never sends.
async fn assert_reset_while_idle(mut stream: TcpStream) {
    let name = format!("{stream:?}");
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let result = blocking(move || stream.read_exact(&mut [0])).await;
    assert_eq!(result.unwrap_err().kind(), io::ErrorKind::ConnectionReset, "{name}");
}

#[test]
#[ignore = "needs root"]
fn idle_clients_and_servers_learn_that_a_container_was_removed() {
    for remaining in [&[LOCAL_WEB][..], &[]] {
        on_a_host(move |dir| async move {
            let cluster = Cluster::new(&dir).await;
            cluster.apply(&[WEB], true).await;
            let established = cluster.connections();
            disconnect(&cluster.peer);
            cluster.apply(remaining, false).await;
            let resets = established.iter().map(|line| assert_reset_while_idle(line.0.try_clone().unwrap()));
            cluster.run(async { _ = futures::future::join_all(resets).await }).await;
        });
    }
}

#[test]
#[ignore = "needs root"]
fn idle_ends_learn_that_a_replacement_took_over_an_address_and_live_connections_stay() {
    on_a_host(|dir| async move {
        let mut cluster = Cluster::new(&dir).await;
        cluster.directory.remote_hosts.tasks.insert(WEB.into(), task("old"));
        cluster.apply(&[WEB], true).await;
        let (lost, live) = (cluster.connections(), cluster.connections());
        // A socket in repair mode closes without a packet, as in a power failure.
        let survivors = lost.into_iter().map(|Line(survivor, remote)| {
            nix::sys::socket::setsockopt(&remote, nix::sys::socket::sockopt::TcpRepair, &1).unwrap();
            survivor
        });
        let resets: Vec<_> = survivors.map(assert_reset_while_idle).collect();
        cluster.directory.remote_hosts.tasks.insert(WEB.into(), task("new"));
        cluster.apply(&[WEB], true).await;
        cluster.run(async { _ = futures::future::join_all(resets).await }).await;
        live.iter().for_each(Line::converse);
    });
}

#[test]
#[ignore = "needs root"]
fn connections_to_a_failed_host_are_reset_only_if_the_service_has_other_backends() {
    for backend in [LOCAL_WEB, WEB] {
        on_a_host(move |dir| async move {
            let mut cluster = Cluster::new(&dir).await;
            cluster.apply(&[WEB], true).await;
            let lines = [(SERVICE.into(), 90), (HOST, 8090)].map(|to| Line::open(&cluster.client, &cluster.remote, to));
            disconnect(&cluster.peer);
            cluster.directory.remote_hosts.hosts.values_mut().for_each(|host| host.silent = true);
            cluster.apply(&[backend], true).await;
            let network = &cluster.network;
            let released = tokio::select! {
                never = network.avoid_unresponsive_hosts() => match never {},
                released = tokio::time::timeout(TIMEOUT, network.router.take_released()) => released.unwrap(),
            };
            network.delete_connections(released).await.unwrap();
            // A connection without its entry would now go to the local replica.
            cluster.apply(&[LOCAL_WEB], true).await;
            reconnect(&cluster.peer);
            for line in lines {
                if backend == WEB { line.converse() } else { assert_reset(line.0).await }
            }
        });
    }
}

#[test]
#[ignore = "needs root"]
fn pending_connections_to_a_removed_container_reach_its_replacement() {
    on_a_host(|dir| async move {
        let cluster = Cluster::new(&dir).await;
        cluster.apply(&[WEB], true).await;
        disconnect(&cluster.peer);
        let requests =
            vec![request(&cluster.client, (SERVICE, 80).into()), request(HOST_NETNS.as_ref(), (HOST, 8080).into())];
        until("both SYNs", || of_kernel(&cluster.router, "nf_conntrack").matches("SYN_SENT").count() == 2).await;
        cluster.apply(&[LOCAL_WEB], false).await;
        // Retransmissions before the entries are deleted must not fail the connections.
        let retransmissions =
            || [&cluster.client, Path::new(HOST_NETNS)].map(|netns| fast_path::counter(netns, "Tcp:", "RetransSegs"));
        let before = retransmissions();
        until("both to retransmit", || retransmissions().into_iter().zip(before).all(|(now, before)| now > before))
            .await;
        cluster.run(async { assert_eq!(responders(requests).await, ["local"; 2]) }).await;
    });
}

#[test]
#[ignore = "needs root"]
fn a_reused_address_keeps_the_connections_of_its_next_container() {
    on_a_host(|dir| async move {
        let cluster = Cluster::new(&dir).await;
        let network = &cluster.network;
        let connect = |to| Line::open(&cluster.client, to, (SERVICE.into(), 90));
        cluster.apply(&[WEB], true).await;
        cluster.apply(&[], false).await;
        cluster.apply(&[WEB], true).await;
        let remote = connect(&cluster.remote);

        cluster.apply(&[LOCAL_WEB], true).await;
        let old = connect(&cluster.local);
        network.detach(&task("s-web-2")).await.unwrap();
        let next = Stage(cluster.directory.clone()).join(network, "s/web.3", &[("front", LOCAL_WEB[3])]).await;
        let local = connect(&next);

        cluster.apply(&[], true).await;
        let released = network.router.take_released().await;
        assert_eq!(released, [WEB.into(), LOCAL_WEB.into()].into());
        network.delete_connections(released).await.unwrap();
        remote.converse();
        local.converse();
        assert_reset(old.0).await;

        network.detach(&task("s-web-3")).await.unwrap();
        let is_tracked = || of_kernel(&cluster.router, "nf_conntrack").contains("src=10.201.1.12 ");
        cluster.run(until("the entries to be deleted", || !is_tracked())).await;
        assert_reset(local.0).await;
    });
}

#[test]
#[ignore = "needs root"]
fn a_connection_that_reuses_a_client_port_after_the_scan_keeps_its_entry() {
    on_a_host(|dir| async move {
        let network = Network::open(config(&dir)).await.unwrap();
        let (old, new) = (attach(&network, "old").await, attach(&network, "new").await);
        serve(&old.netns, 90, "old");
        let client = neighbour(&dir).await;
        let socket = Netfilter::open().unwrap();
        // Several rounds, because both entries have the same ID only if the kernel reuses the first one's memory.
        for port in 40_000..40_010_u16 {
            let range = format!("{port} {port}");
            within(&client, move || fs::write("/proc/sys/net/ipv4/ip_local_port_range", range).unwrap());
            network.publish(&[tcp(8080, &[(old.address, 90)])]).await.unwrap();
            assert_eq!(within(&client, || ask(WIRE, 8080)).unwrap().0, "old");
            until("the port to be free", || !of_kernel(&client, "tcp").contains(&format!(":{port:04X} "))).await;
            network.publish(&[tcp(8080, &[(new.address, 90)])]).await.unwrap();
            let stale = conntrack::scan(&socket, Filter::Tcp, false, |flow| flow.from.1 == port).unwrap();
            assert_eq!(stale.len(), 1);

            let line = Line::open(&client, &new.netns, (WIRE, 8080));
            assert_eq!(conntrack::delete(&socket, &stale).unwrap(), 0, "the new connection lost its entry");
            line.converse();
        }
    });
}

#[test]
fn dnsrr_omits_an_unresponsive_replica_only_if_another_is_ready() {
    for (ready, expected) in [(true, LOCAL_WEB), (false, WEB)] {
        let mut directory = Stage::of(vec![("front", networks::view(1, &[("s/web", None)]))]).0;
        directory.replicas =
            vec![replica("s/web", WEB).into(), Replica { ready, ..replica("s/web", LOCAL_WEB) }.into()];
        let zones = backends::filter_directory(&directory, &[WEB.into()].into()).zones();
        let names = &zones[&networks::name("front")].names;
        assert_eq!(names["web"][0].addresses, [Ipv4Addr::from(expected)]);
        assert_eq!(names["tasks.web"][0].addresses.len(), 2);
    }
}
