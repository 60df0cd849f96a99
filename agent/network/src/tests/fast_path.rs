//! Busy connections bypass the router's rules, with no visible difference.

use std::{
    io::{Read, Write},
    net::{TcpListener, TcpStream},
    os::fd::AsRawFd,
    thread,
    time::Duration,
};

use nix::sys::socket::{Shutdown, shutdown};

use super::{
    networks::{Stage, view},
    *,
};

const WEB: Ipv4Addr = Ipv4Addr::new(10, 201, 1, 11);
const SERVICE: Ipv4Addr = Ipv4Addr::new(10, 201, 1, 200);
const IO_TIMEOUT: Duration = Duration::from_secs(20);
pub(super) const ROUNDS: u64 = 500;

/// Both ends of one connection.
pub(super) struct Line(pub(super) TcpStream, pub(super) TcpStream);

impl Line {
    /// Connects through an address that forwards to port 90 in `to`.
    pub(super) fn open(from: &Path, to: &Path, address: (Ipv4Addr, u16)) -> Self {
        let listener = within(to, || TcpListener::bind("0.0.0.0:90").unwrap());
        let client = within(from, move || TcpStream::connect_timeout(&address.into(), IO_TIMEOUT).unwrap());
        let server = listener.accept().unwrap().0;
        // Closing would not free the port while another test's child process holds a copy of the descriptor, until it
        // execs.
        shutdown(listener.as_raw_fd(), Shutdown::Both).unwrap();
        for end in [&client, &server] {
            end.set_read_timeout(Some(IO_TIMEOUT)).unwrap();
            end.set_write_timeout(Some(IO_TIMEOUT)).unwrap();
        }
        Self(client, server)
    }

    pub(super) fn converse(&self) {
        for round in 0..ROUNDS {
            for (mut from, mut to) in [(&self.0, &self.1), (&self.1, &self.0)] {
                let mut heard = [0; 8];
                from.write_all(&round.to_be_bytes()).unwrap();
                to.read_exact(&mut heard).unwrap();
                assert_eq!(heard, round.to_be_bytes());
            }
        }
    }

    /// Asserts that the router's kernel forwards few of many small packets, and that large ones sent right after arrive
    /// intact.
    #[track_caller]
    pub(super) fn assert_fast(&self, router: &Path) {
        let before = counter(router, "Ip:", "ForwDatagrams");
        self.converse();
        let forwarded = counter(router, "Ip:", "ForwDatagrams") - before;
        assert!(forwarded < ROUNDS, "{forwarded} of {} packets took the usual way", 2 * ROUNDS);
        let sent: Vec<u8> = (0..100_000_u32).flat_map(u32::to_be_bytes).collect();
        for (mut from, mut to) in [(&self.0, &self.1), (&self.1, &self.0)] {
            let mut received = vec![0; sent.len()];
            thread::scope(|scope| {
                scope.spawn(|| from.write_all(&sent).unwrap());
                to.read_exact(&mut received).unwrap();
            });
            assert!(received == sent);
        }
    }
}

pub(super) fn of_kernel(netns: &Path, file: &'static str) -> String {
    within(netns, move || fs::read_to_string(Path::new("/proc/thread-self/net").join(file)).unwrap())
}

pub(super) fn counter(netns: &Path, protocol: &str, name: &str) -> u64 {
    let text = of_kernel(netns, "snmp") + &of_kernel(netns, "netstat");
    let mut lines = text.lines().filter(|line| line.starts_with(protocol)).map(str::split_whitespace);
    let (names, values) = (lines.next().unwrap(), lines.next().unwrap());
    names.zip(values).find(|(found, _)| *found == name).unwrap().1.parse().unwrap()
}

/// The namespaces of the router, a client and a server.
async fn shop(network: &Network, dir: &Path) -> (Stage, [PathBuf; 3]) {
    let mut stage = Stage::of(vec![("front", view(1, &[("s/web", Some(200))]))]);
    let web = stage.join(network, "s/web.1", &[("front", 11)]).await;
    let client = stage.join(network, "s/client.1", &[("front", 20)]).await;
    network.apply_directory(&stage.0).await.unwrap();
    (stage, [dir.join("run/router/netns"), client, web])
}

#[test]
#[ignore = "needs root"]
fn busy_connections_take_the_fast_path_however_they_are_translated() {
    on_a_host(|dir| async move {
        let network = Network::open(config(&dir)).await.unwrap();
        let outside = neighbour(&dir).await;
        let (mut stage, [router, client, web]) = shop(&network, &dir).await;
        network.publish(&[tcp(8080, &[(WEB, 90)])]).await.unwrap();
        // Force a source port translation, as when two clients use the same port.
        let other_port = "nft insert rule ip roster postrouting oifname eth0 meta l4proto tcp masquerade to :2000-2999";
        within(&router, || run(other_port));
        // Checksums are first offloaded, so never computed; then computed by the router, then by the sender.
        for without_offload in [vec![], vec![&router], vec![&client, &web, &outside]] {
            for netns in without_offload {
                within(netns, || {
                    for line in run("ip -brief link show type veth").lines() {
                        run(&format!("ethtool -K {} tx off rx off", line.split('@').next().unwrap()));
                    }
                });
            }
            Line::open(&client, &web, (WEB, 90)).assert_fast(&router);
            Line::open(&client, &web, (SERVICE, 90)).assert_fast(&router);
            Line::open(&web, &web, (SERVICE, 90)).assert_fast(&router);
            Line::open(&outside, &web, (WIRE, 8080)).assert_fast(&router);
            Line::open(&client, &outside, (NEIGHBOUR, 90)).assert_fast(&router);
        }
        for netns in [&client, &web, &outside] {
            assert_eq!([counter(netns, "Ip:", "InHdrErrors"), counter(netns, "Tcp:", "InCsumErrors")], [0, 0]);
        }
        let statistics = of_kernel(&web, "dev");
        let received = statistics.split_once("eth0:").unwrap().1.split_whitespace().nth(1).unwrap();
        assert!(received.parse::<u64>().unwrap() > 15 * ROUNDS, "{statistics}");

        let line = Line::open(&client, &web, (SERVICE, 90));
        line.converse();
        drop(network);
        line.assert_fast(&router);
        let next = Network::open(config(&dir)).await.unwrap();
        next.apply_directory(&stage.0).await.unwrap();
        line.assert_fast(&router);
        let late = stage.join(&next, "s/client.2", &[("front", 21)]).await;
        Line::open(&late, &web, (SERVICE, 90)).assert_fast(&router);
    });
}

#[test]
#[ignore = "needs root"]
fn connections_on_the_fast_path_idle_and_end_like_others() {
    const DAY: u32 = 24 * 60 * 60;
    on_a_host(|dir| async move {
        let network = Network::open(config(&dir)).await.unwrap();
        let (_, [router, client, web]) = shop(&network, &dir).await;
        let tracked = |port: u16| {
            let all = of_kernel(&router, "nf_conntrack");
            all.lines().find(|line| line.contains(&format!("sport={port} dport=90 "))).unwrap().to_owned()
        };
        let line = Line::open(&client, &web, (SERVICE, 90));
        let port = line.0.local_addr().unwrap().port();
        line.converse();
        let seconds: u32 = tracked(port).split_whitespace().nth(4).unwrap().parse().unwrap();
        assert!(seconds > DAY, "{}", tracked(port));
        line.assert_fast(&router);
        drop(line);
        until("the connection to be over", || tracked(port).contains("TIME_WAIT")).await;

        let line = Line::open(&client, &web, (SERVICE, 90));
        line.assert_fast(&router);
        let Line(mut asking, answering) = line;
        asking.write_all(b"never read").unwrap();
        answering.peek(&mut [0]).unwrap();
        drop(answering);
        assert_eq!(asking.read(&mut [0]).unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    });
}

#[test]
#[ignore = "needs root"]
fn a_router_that_tracks_many_connections_gives_up_on_silent_ones_sooner() {
    on_a_host(|dir| async move {
        let network = Network::open(config(&dir)).await.unwrap();
        let (_, [router, client, _]) = shop(&network, &dir).await;
        let setting = |name: &'static str| -> usize {
            let path = format!("/proc/sys/net/netfilter/nf_conntrack_{name}");
            within(&router, || fs::read_to_string(path).unwrap().trim().parse().unwrap())
        };
        network.router.reconcile_fast_path().await.unwrap();
        assert_eq!(setting("tcp_timeout_unacknowledged"), 2 * 24 * 60 * 60);

        // Set a timeout longer than it takes to create the flows.
        within(&router, || run("sysctl -qw net.netfilter.nf_conntrack_udp_timeout=600"));
        let flows = setting("max") / 2 + 1;
        within(&client, move || {
            let sockets: Vec<_> = (0..=flows / 60_000).map(|_| UdpSocket::bind("0.0.0.0:0").unwrap()).collect();
            for (socket, port) in
                sockets.iter().flat_map(|socket| (1..=60_000).map(move |port| (socket, port))).take(flows)
            {
                socket.send_to(b"", (WEB, port)).unwrap();
            }
        });
        network.router.reconcile_fast_path().await.unwrap();
        assert_eq!(setting("tcp_timeout_unacknowledged"), 300, "{} of {flows}", setting("count"));
    });
}

#[test]
#[ignore = "needs root"]
fn the_rules_have_the_last_word_about_the_fast_path() {
    on_a_host(|dir| async move {
        let network = Network::open(config(&dir)).await.unwrap();
        let (_, [router, client, web]) = shop(&network, &dir).await;
        let counted = BTreeSet::from([task("s-web-1")]);
        network.count_requests(&counted).await.unwrap();
        let line = Line::open(&client, &web, (SERVICE, 90));
        line.converse();
        assert_eq!(network.count_requests(&counted).await.unwrap()[&task("s-web-1")], ROUNDS);
        network.count_requests(&BTreeSet::new()).await.unwrap();
        line.assert_fast(&router);

        within(&router, || run("nft insert rule ip roster forward drop"));
        line.1.set_read_timeout(Some(Duration::from_millis(500))).unwrap();
        until("nothing to arrive any more", || {
            (&line.0).write_all(b"?").unwrap();
            (&line.1).read(&mut [0]).is_err()
        })
        .await;
    });
}

#[test]
#[ignore = "needs root"]
fn the_fast_path_can_be_turned_off_and_on_under_open_connections() {
    on_a_host(|dir| async move {
        let open = async |fast_path| Network::open(NetworkConfig { fast_path, ..config(&dir) }).await.unwrap();
        let network = open(false).await;
        let (stage, [router, client, web]) = shop(&network, &dir).await;
        let line = Line::open(&client, &web, (SERVICE, 90));
        let assert_routed = || {
            let before = counter(&router, "Ip:", "ForwDatagrams");
            line.converse();
            assert!(counter(&router, "Ip:", "ForwDatagrams") - before >= 2 * ROUNDS);
        };
        assert_routed();
        drop(network);

        let network = open(true).await;
        network.apply_directory(&stage.0).await.unwrap();
        line.assert_fast(&router);
        drop(network);

        let network = open(false).await;
        network.apply_directory(&stage.0).await.unwrap();
        assert_routed();
    });
}
