//! Connectivity between the containers of two linked hosts.

use std::{
    collections::BTreeMap,
    net::{TcpListener, TcpStream},
    sync::Arc,
    time::Duration,
};

use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};
use roster_model::{remote::TUNNEL_PORT, subnet6::Subnet6};
use roster_util::testing::skip;

use super::{
    fast_path::Line,
    networks::{Stage, name, view},
    *,
};

pub(super) const WEB: [u8; 4] = [10, 201, 1, 11];
pub(super) const CLIENT: [u8; 4] = [10, 201, 1, 20];
pub(super) const SUBNET6: &str = "fd12:3456:789a::/64";

/// One host's directory, given its own address and the other host's.
pub(super) fn stage(own: Ipv4Addr, other: Ipv4Addr, container_routes: &[[u8; 4]]) -> Stage {
    let mut front = view(1, &[("s/web", Some(200)), ("s/client", None)]);
    front.settings.ipv6 = Some(SUBNET6.parse().unwrap());
    let mut stage = Stage::of(vec![("front", front)]);
    let container_routes = container_routes.iter().map(|container| ((*container).into(), other)).collect();
    let host = Host { node: "other".parse().unwrap(), silent: false, key: None };
    let hosts = [(other, host)].into();
    stage.0.remote_hosts =
        RemoteHosts { own: Some(own), port: TUNNEL_PORT, hosts, container_routes, ..RemoteHosts::default() };
    stage
}

pub(super) fn replica(service: &str, address: [u8; 4]) -> Replica {
    Replica {
        service: service.parse().unwrap(),
        name: format!("{}.1", service.split_once('/').unwrap().1).into(),
        addresses: [(name("front"), address.into())].into(),
        ready: true,
        excluded: false,
        host_names: Vec::new(),
        node_is_down: false,
    }
}

/// Runs `work` as the other host's agent. What it creates persists afterwards.
pub(super) fn as_agent<T, F>(host: &Path, run_dir: &Path, work: impl FnOnce(Network) -> F + Send + 'static) -> T
where
    F: Future<Output = T>,
    T: Send + 'static,
{
    let config = config(run_dir);
    within(host, move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async { work(Network::open(config).await.unwrap()).await })
    })
}

/// Dumps the router's tunnel device, routes, rules, neighbours and FDB.
fn container_routes(router: &Path) -> String {
    let file = fs::File::open(router).unwrap();
    let dump = || {
        // The neighbours of all namespaces share a hash table, whose order changes whenever it grows.
        let neighbours = run("ip neighbour");
        let neighbours = String::from_iter(BTreeSet::from_iter(neighbours.split_inclusive('\n')));
        let others = ["ip -d link show rst0", "ip route show table all", "ip rule", "bridge fdb show dev rst0"];
        others.map(run).concat() + &neighbours
    };
    netns::within(&file, dump).unwrap()
}

#[test]
#[ignore = "needs root"]
fn containers_of_two_hosts_reach_each_other() {
    on_a_host(|dir| async move {
        let there = neighbour(&dir).await;
        let there_dir = dir.join("there");
        fs::create_dir(&there_dir).unwrap();
        let dir_of_agent = there_dir.clone();
        let web = as_agent(&there, &there_dir, |network| async move {
            let mut stage = stage(NEIGHBOUR, WIRE, &[CLIENT]);
            let web = stage.join(&network, "s/web.1", &[("front", WEB[3])]).await;
            stage.0.replicas.push(Arc::new(replica("s/client", CLIENT)));
            network.apply_directory(&stage.0).await.unwrap();
            serve(&web, 80, "web");
            serve_ipv6(&web, 81, "web");
            web
        });
        let network = Network::open(config(&dir)).await.unwrap();
        let mut stage = stage(WIRE, NEIGHBOUR, &[WEB]);
        let client = stage.join(&network, "s/client.1", &[("front", CLIENT[3])]).await;
        stage.0.replicas.push(Arc::new(replica("s/web", WEB)));
        network.publish(&[]).await.unwrap();

        // Packets from hosts outside the cluster are dropped, even if they are well-formed.
        let waiting = within(&client, || UdpSocket::bind("0.0.0.0:82").unwrap());
        waiting.set_read_timeout(Some(Duration::from_millis(300))).unwrap();
        let sends = |word: &'static [u8]| {
            within(&web, move || {
                UdpSocket::bind("0.0.0.0:0").unwrap().send_to(word, (Ipv4Addr::from(CLIENT), 82)).unwrap()
            })
        };
        let strangers =
            RemoteHosts { hosts: BTreeMap::new(), container_routes: BTreeMap::new(), ..stage.0.remote_hosts.clone() };
        let remote_hosts = std::mem::replace(&mut stage.0.remote_hosts, strangers);
        network.apply_directory(&stage.0).await.unwrap();
        sends(b"stranger");
        assert_eq!(waiting.recv(&mut [0; 8]).unwrap_err().kind(), io::ErrorKind::WouldBlock);
        stage.0.remote_hosts = remote_hosts;
        network.apply_directory(&stage.0).await.unwrap();
        sends(b"known");
        waiting.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        let mut word = [0; 8];
        assert_eq!(waiting.recv(&mut word).map(|length| word[..length].to_vec()).unwrap(), b"known");

        let seen = |who: [u8; 4]| Ok(("web".to_owned(), Ipv4Addr::from(who).to_string()));
        let asks = |from: &Path, address: [u8; 4], port| {
            within(from, move || ask(address, port).map_err(|error| error.kind()))
        };
        assert_eq!(asks(&client, WEB, 80), seen(CLIENT), "its address");
        assert_eq!(asks(&client, [10, 201, 1, 200], 80), seen(CLIENT), "the service's");
        assert_eq!(ask(WEB, 80).map_err(|error| error.kind()), seen(WIRE.octets()), "from the host itself");

        let v6 = |address: [u8; 4]| SUBNET6.parse::<Subnet6>().unwrap().of(address.into());
        let asks_six = |from: &Path, address: std::net::Ipv6Addr, port| {
            within(from, move || ask(address, port).map_err(|error| error.kind()))
        };
        let seen_six = Ok(("web".to_owned(), v6(CLIENT).to_string()));
        assert_eq!(asks_six(&client, v6(WEB), 81), seen_six, "by IPv6");
        assert_eq!(asks_six(&client, v6([10, 201, 1, 200]), 81), seen_six, "the service's");
        assert_eq!(ask(v6(WEB), 81).unwrap().0, "web", "from the host itself");

        // A published port works on a host without a replica, and the replica sees the client's address.
        network.publish(&[tcp(8080, &[(WEB.into(), 80)])]).await.unwrap();
        assert_eq!(asks(&there, WIRE.octets(), 8080), seen(NEIGHBOUR.octets()), "through the host without replicas");
        assert_eq!(asks(&client, WIRE.octets(), 8080), seen(WIRE.octets()), "a container by its host's address");
        assert_eq!(ask(LOCALHOST, 8080).unwrap().0, "web");

        network.publish(&[tcp(8090, &[(WEB.into(), 90)])]).await.unwrap();
        for router in [&dir, &there_dir].map(|dir| dir.join("run/router/netns")) {
            Line::open(&client, &web, ([10, 201, 1, 200].into(), 90)).assert_fast(&router);
            Line::open(&there, &web, (WIRE, 8090)).assert_fast(&router);
        }

        // The same over IPv6.
        run("ip -6 address add 2001:db8::1/64 dev wire nodad");
        within(&there, || {
            fs::write("/proc/sys/net/ipv6/conf/eth0/disable_ipv6", "0").unwrap();
            run("ip -6 address add 2001:db8::2/64 dev eth0 nodad")
        });
        let own: std::net::Ipv6Addr = "2001:db8::1".parse().unwrap();
        let port = Publication { backends6: vec![(v6(WEB), 81)], ..tcp(8081, &[(WEB.into(), 81)]) };
        network.publish(&[tcp(8080, &[(WEB.into(), 80)]), port]).await.unwrap();
        assert_eq!(asks_six(&there, own, 8081), Ok(("web".to_owned(), "2001:db8::2".to_owned())));

        // The tunnel gives no access to the outside or to the other host itself.
        let _listener = within(&there, || TcpListener::bind(("0.0.0.0", 81)).unwrap());
        let router = dir.join("run/router/netns");
        let through = within(&client, || ask([10, 209, 0, 1], 81).is_ok());
        assert!(!through);

        // A firewall that drops the tunnel's port is noticed.
        let probes = async || {
            for _ in 0..3 {
                network.router.probe().await.unwrap();
            }
            network.router.probe().await.unwrap()
        };
        assert_eq!(probes().await, None);
        let closed = "add table ip closed
add chain ip closed input { type filter hook input priority 0; }
add rule ip closed input udp dport 7640 drop";
        let load = |rules: &'static str| {
            within(&there, move || {
                let file = std::env::temp_dir().join(format!("rules-{}", std::process::id()));
                fs::write(&file, rules).unwrap();
                run(&format!("nft -f {}", file.display()));
                fs::remove_file(file).unwrap();
            })
        };
        load(closed);
        let reported = probes().await.unwrap();
        assert!(reported.contains("other (198.51.100.2): no response on UDP port 7640"), "{reported}");
        load("delete table ip closed");
        assert_eq!(probes().await, None);

        // The kernel adds the local route of an IPv6 address in a background task.
        let local_route = format!("local {} dev rst0", crate::ipv6_addresses::next_hop(WIRE));
        let until_complete = || until("the tunnel's local route", || container_routes(&router).contains(&local_route));
        until_complete().await;
        let before = container_routes(&router);
        let second = Network::open(config(&dir)).await.unwrap();
        second.apply_directory(&stage.0).await.unwrap();
        assert_eq!(container_routes(&router), before, "an agent that takes over changes nothing");
        second.publish(&[tcp(8080, &[(WEB.into(), 80)])]).await.unwrap();

        run("nft add table ip other");
        // A new device has a different index, and the kernel lists restored entries in a different order.
        let leading = |router| container_routes(router).lines().skip(1).map(str::to_owned).collect::<BTreeSet<_>>();
        let leading_before = leading(&router);
        for damage in [
            "ip link delete rst0",
            "ip link set rst0 address 02:00:00:00:00:09",
            "ip link set rst0 down",
            "ip link set rst0 down; ip link set rst0 up",
            "ip route delete 10.201.1.11",
            "ip -6 route delete fd12:3456:789a::ac9:10b",
            &format!("ip route flush table {}", ifname::mark(NEIGHBOUR)),
            "ip rule delete priority 1",
            "ip rule delete priority 2",
            "ip -6 rule delete priority 1",
            "ip -6 rule delete priority 2",
            "ip neighbour delete 198.51.100.2 dev rst0",
            &format!(
                "bridge fdb delete {} dev rst0",
                ifname::tunnel_mac(NEIGHBOUR).map(|b| format!("{b:02x}")).join(":")
            ),
        ] {
            netns::within(&fs::File::open(&router).unwrap(), || damage.split("; ").for_each(|step| drop(run(step))))
                .unwrap();
            assert_eq!(second.router.repair().await.unwrap(), ["the tunnel to other hosts was missing"], "{damage}");
            assert_eq!(asks(&client, WEB, 80), seen(CLIENT), "{damage}");
            assert_eq!(second.router.repair().await.unwrap(), [""; 0], "{damage}");
            until_complete().await;
            assert_eq!(leading(&router), leading_before, "{damage}");
        }
        assert!(run("nft list tables").contains("table ip other"));

        stage.0.replicas.retain(|replica| &*replica.name != "web.1");
        stage.0.remote_hosts.container_routes.clear();
        second.apply_directory(&stage.0).await.unwrap();
        // More connections than the kernel would send ICMP errors for.
        for _ in 0..30 {
            assert_eq!(asks(&client, WEB, 80).unwrap_err(), io::ErrorKind::ConnectionRefused);
        }

        // All entries of a host that leaves are removed, even if some were already missing.
        within(&router, || run("ip rule delete priority 2"));
        stage.0.remote_hosts.hosts.clear();
        Network::open(config(&dir)).await.unwrap().apply_directory(&stage.0).await.unwrap();
        assert!(!container_routes(&router).contains(&NEIGHBOUR.to_string()), "{}", container_routes(&router));
        drop(web);
        as_agent(&there, &dir_of_agent, |network| async move { network.remove().await.unwrap() });
    });
}

#[test]
#[ignore = "needs root"]
fn a_host_that_cannot_open_its_tunnel_has_a_warning_until_it_can() {
    on_a_host(|dir| async move {
        neighbour(&dir).await;
        let other_program = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, TUNNEL_PORT)).unwrap();
        let network = Network::open(config(&dir)).await.unwrap();
        network.apply_directory(&stage(WIRE, NEIGHBOUR, &[]).0).await.unwrap();
        let warning = network.router.probe().await.unwrap().unwrap();
        assert!(warning.contains("cannot reach each other") && warning.contains("7640"), "{warning}");
        drop(other_program);
        network.router.repair().await.unwrap();
        assert_eq!(network.router.probe().await.unwrap(), None);
    });
}

#[test]
#[ignore = "needs root"]
fn a_node_that_had_this_hosts_address_does_not_break_the_tunnel() {
    on_a_host(|dir| async move {
        neighbour(&dir).await;
        let network = Network::open(config(&dir)).await.unwrap();
        let mut stage = stage(WIRE, NEIGHBOUR, &[WEB]);
        stage.0.remote_hosts.hosts.insert(WIRE, Host { node: "gone".parse().unwrap(), silent: true, key: None });
        stage.0.remote_hosts.container_routes.insert(CLIENT.into(), WIRE);
        network.apply_directory(&stage.0).await.unwrap();
        assert!(!*network.is_cut_off().borrow());
        let routes = container_routes(&dir.join("run/router/netns"));
        assert!(routes.contains("10.201.1.11 via 198.51.100.2") && !routes.contains("10.201.1.20"), "{routes}");
    });
}

/// The first packet may arrive before the router has the mark of its host. A connection without a mark would hang.
#[test]
#[ignore = "needs root"]
fn a_connection_from_a_host_that_is_only_just_known_succeeds() {
    on_a_host(|dir| async move {
        let there = neighbour(&dir).await;
        let there_dir = dir.join("there");
        fs::create_dir(&there_dir).unwrap();
        as_agent(&there, &there_dir, |network| async move {
            let mut stage = stage(NEIGHBOUR, WIRE, &[]);
            let web = stage.join(&network, "s/web.1", &[("front", WEB[3])]).await;
            network.apply_directory(&stage.0).await.unwrap();
            serve(&web, 80, "web");
        });
        let network = Network::open(config(&dir)).await.unwrap();
        network.apply_directory(&stage(WIRE, NEIGHBOUR, &[WEB]).0).await.unwrap();
        network.publish(&[tcp(8080, &[(WEB.into(), 80)])]).await.unwrap();
        let router = there_dir.join("run/router/netns");
        let nft = |words: String| within(&router, move || run(&format!("nft {words}")));
        nft("flush map ip roster host_marks".into());
        nft("insert rule ip roster way_back tcp dport 80 counter".into());

        // The replies must return through the host that published the port, because only it can undo the DNAT.
        let connect = || io::read_to_string(TcpStream::connect_timeout(&(WIRE, 8080).into(), Duration::from_secs(20))?);
        let client = std::thread::spawn(move || within(&there, connect));
        until("the first packet", || !nft("list chain ip roster way_back".into()).contains("packets 0 ")).await;
        let mac = ifname::tunnel_mac(WIRE).map(|byte| format!("{byte:02x}")).join(":");
        nft(format!("add element ip roster host_marks {{ {mac} : {} }}", ifname::mark(WIRE)));
        assert_eq!(client.join().unwrap().unwrap(), format!("web {NEIGHBOUR}"));
    });
}

/// Packets that exceed the path MTU between the hosts are resent in smaller segments, although neither host was
/// configured for it.
#[test]
#[ignore = "needs root"]
fn a_smaller_path_mtu_between_hosts_loses_nothing() {
    const FAR: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 2);
    const LENGTH: usize = 10_000_000;
    on_a_host(|dir| async move {
        let middle = neighbour(&dir).await;
        let far = dir.join("far");
        drop(netns::open_or_create(far.clone(), netns::ON_BRIDGE).await.unwrap());
        let far_end = far.display().to_string();
        within(&middle, move || {
            fs::write("/proc/sys/net/ipv4/ip_forward", "1").unwrap();
            run("ip link add narrow mtu 1400 type veth peer name eth1 mtu 1400");
            run("ip address add 203.0.113.1/24 dev narrow");
            run("ip link set narrow up");
            run(&format!("ip link set eth1 netns {far_end}"));
        });
        run("ip route add default via 198.51.100.2");
        within(&far, || {
            run("ip address add 203.0.113.2/24 dev eth1");
            run("ip link set eth1 up");
            run("ip route add default via 203.0.113.1");
        });

        let there = dir.join("there");
        fs::create_dir(&there).unwrap();
        let web = as_agent(&far, &there, |network| async move {
            let mut stage = stage(FAR, WIRE, &[CLIENT]);
            let web = stage.join(&network, "s/web.1", &[("front", WEB[3])]).await;
            network.apply_directory(&stage.0).await.unwrap();
            web
        });
        let network = Network::open(config(&dir)).await.unwrap();
        let mut stage = stage(WIRE, FAR, &[WEB]);
        let client = stage.join(&network, "s/client.1", &[("front", CLIENT[3])]).await;
        network.apply_directory(&stage.0).await.unwrap();
        network.router.reconcile_fast_path().await.unwrap();

        // Transfer in both directions at once.
        let exchange = |mut stream: TcpStream| {
            stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
            let mut sending = stream.try_clone().unwrap();
            let sender = std::thread::spawn(move || {
                io::Write::write_all(&mut sending, &vec![b'x'; LENGTH]).unwrap();
                sending.shutdown(std::net::Shutdown::Write).unwrap();
            });
            let received = io::copy(&mut stream, &mut io::sink()).unwrap();
            sender.join().unwrap();
            received
        };
        let listener = within(&client, || TcpListener::bind(("0.0.0.0", 80)).unwrap());
        let there = std::thread::spawn(move || exchange(listener.accept().unwrap().0));
        let here = exchange(within(&web, || TcpStream::connect((Ipv4Addr::from(CLIENT), 80)).unwrap()));
        assert_eq!([here, there.join().unwrap()], [LENGTH as u64; 2]);

        // The router's cached path MTU entry is not mistaken for a route after the container has gone.
        stage.0.remote_hosts.container_routes.clear();
        network.apply_directory(&stage.0).await.unwrap();
        within(&dir.join("run/router/netns"), || {
            ["add", "delete"].map(|verb| run(&format!("ip rule {verb} priority 9")))
        });
        assert_eq!(network.router.repair().await.unwrap(), [""; 0]);
    });
}

/// Captures all traffic on the link between the hosts until the test ends.
fn watch_the_wire() -> std::sync::Arc<std::sync::Mutex<Vec<u8>>> {
    let socket =
        socket(AddressFamily::Packet, SockType::Raw, SockFlag::empty(), SockProtocol::EthAll).expect("a packet socket");
    let seen = std::sync::Arc::new(std::sync::Mutex::new(Vec::new()));
    let noted = std::sync::Arc::clone(&seen);
    std::thread::spawn(move || {
        let mut packet = [0; 4096];
        while let Ok(length) = nix::unistd::read(&socket, &mut packet) {
            noted.lock().unwrap().extend_from_slice(&packet[..length]);
        }
    });
    seen
}

#[test]
#[ignore = "needs root"]
fn what_hosts_send_each_other_is_encrypted_where_they_can() {
    const WORD: &str = "canary-of-the-wire";
    on_a_host(|dir| async move {
        let network = Network::open(config(&dir)).await.unwrap();
        let Some(own_key) = *network.keyring().public_key().borrow() else {
            assert_eq!(std::env::var_os("ROSTER_NEEDS_WIREGUARD"), None, "this kernel should have WireGuard");
            return skip("needs WireGuard");
        };
        let there = neighbour(&dir).await;
        let there_dir = dir.join("there");
        fs::create_dir(&there_dir).unwrap();
        let with = |mut stage: Stage, key, encrypted| {
            stage.0.remote_hosts.encrypted = encrypted;
            stage.0.remote_hosts.hosts.values_mut().for_each(|host| host.key = Some(key));
            stage
        };
        let (web, key) = as_agent(&there, &there_dir, move |network| async move {
            let mut stage = with(stage(NEIGHBOUR, WIRE, &[CLIENT]), own_key, true);
            let web = stage.join(&network, "s/web.1", &[("front", WEB[3])]).await;
            network.apply_directory(&stage.0).await.unwrap();
            serve(&web, 80, WORD);
            (web, network.keyring().key().unwrap().public)
        });
        let mut stage = with(stage(WIRE, NEIGHBOUR, &[WEB]), key, true);
        let client = stage.join(&network, "s/client.1", &[("front", CLIENT[3])]).await;
        network.apply_directory(&stage.0).await.unwrap();
        let wire = watch_the_wire();
        let was_seen = || String::from_utf8_lossy(&wire.lock().unwrap()).contains(WORD);
        let answers = || {
            let seen = within(&client, || ask(WEB, 80).map_err(|error| error.kind()));
            assert_eq!(seen, Ok((WORD.to_owned(), Ipv4Addr::from(CLIENT).to_string())));
        };
        answers();
        Line::open(&client, &web, (WEB.into(), 90)).assert_fast(&dir.join("run/router/netns"));
        assert_eq!(network.router.probe().await.unwrap(), None);
        super::failover::assert_probes_follow_the_link(&network, &there, &client).await;
        assert!(!was_seen(), "it passes the wire as it is");
        // Another agent adopts the existing state.
        let second = Network::open(config(&dir)).await.unwrap();
        second.apply_directory(&stage.0).await.unwrap();
        answers();
        assert!(!was_seen(), "it passes the wire as it is");

        for damage in [
            "ip link delete rstw",
            "ip link set rstw down",
            "ip link set rstw down; ip link set rstw up",
            "ip -6 route delete fd52:6f73:7465:7202::/96",
            "ip address flush dev rstw",
        ] {
            within(&dir.join("run/router/netns"), || damage.split("; ").for_each(|step| drop(run(step))));
            assert_eq!(second.router.repair().await.unwrap(), ["the tunnel to other hosts was missing"], "{damage}");
            until(damage, || within(&client, || ask(WEB, 80).is_ok())).await;
            assert_eq!(second.router.repair().await.unwrap(), [""; 0], "{damage}");
        }

        // Rotate the key during a connection.
        let line = Line::open(&client, &web, (WEB.into(), 90));
        let file = fs::File::open(dir.join("run").join(KEY_FILE)).unwrap();
        file.set_modified(std::time::UNIX_EPOCH).unwrap();
        stage.0.remote_hosts.own_key = Some(own_key);
        second.apply_directory(&stage.0).await.unwrap();
        second.router.announce_next_key().await.unwrap();
        assert_eq!(
            *second.keyring().public_key().borrow(),
            Some(own_key),
            "who is Down is not known without a controller"
        );
        second.keyring().session().send_replace(Some(tokio::time::Instant::now() - wireguard_keys::SETTLED));
        second.router.announce_next_key().await.unwrap();
        let next_key = second.keyring().public_key().borrow().unwrap();
        assert_ne!(next_key, own_key);
        second.apply_directory(&stage.0).await.unwrap();
        answers();
        as_agent(&there, &there_dir, move |network| async move {
            for key in [own_key, next_key] {
                network.apply_directory(&with(self::stage(NEIGHBOUR, WIRE, &[CLIENT]), key, true).0).await.unwrap();
            }
        });
        stage.0.remote_hosts.own_key = Some(next_key);
        second.apply_directory(&stage.0).await.unwrap();
        assert_eq!(second.keyring().key().unwrap().public, next_key);
        // This must work before WireGuard's own retry, from the side whose handshake failed.
        serve(&client, 83, "client");
        assert_eq!(within(&web, || ask(CLIENT, 83)).unwrap().0, "client");
        line.assert_fast(&dir.join("run/router/netns"));
        assert!(!was_seen(), "it passes the wire as it is");

        // A key that was replaced while no agent ran is no longer accepted.
        let router = dir.join("run/router/netns");
        let peers = || within(&router, || run("wg show rstw peers")).lines().count();
        let third = Network::open(config(&dir)).await.unwrap();
        let mut later = with(self::stage(WIRE, NEIGHBOUR, &[WEB]), own_key, true);
        later.0.remote_hosts.own_key = Some(next_key);
        third.apply_directory(&later.0).await.unwrap();
        assert_eq!(peers(), 1);

        // Without encryption, the capture does see the payload.
        as_agent(&there, &there_dir, move |network| async move {
            network.apply_directory(&with(self::stage(NEIGHBOUR, WIRE, &[CLIENT]), own_key, false).0).await.unwrap();
        });
        stage.0.remote_hosts.encrypted = false;
        second.apply_directory(&stage.0).await.unwrap();
        answers();
        until("the watcher to have read it", was_seen).await;
        drop(web);
    });
}
