//! Containers on networks: connectivity, isolation and virtual addresses.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};
use roster_model::{
    id::{NetworkName, ServiceId},
    network::{Endpoint, NetworkSettings, NetworkView},
    spec::Names,
};

use super::*;

/// A network `10.201.N.0/24`.
pub(super) fn view(number: u8, services: &[(&str, Option<u8>)]) -> NetworkView {
    let address = |last| Ipv4Addr::new(10, 201, number, last);
    let endpoint = |(service, last): &(&str, Option<u8>)| {
        (service.parse::<ServiceId>().unwrap(), Endpoint { address: last.map(address), ..Endpoint::default() })
    };
    NetworkView {
        settings: NetworkSettings {
            subnets: vec![format!("10.201.{number}.0/24").parse().unwrap()],
            gateway: address(1),
            internal: false,
            mtu: None,
            ipv6: None,
        },
        services: services.iter().map(endpoint).collect(),
    }
}

pub(super) fn name(network: &str) -> NetworkName {
    network.parse().unwrap()
}

/// The networks, with every container that has joined them.
#[derive(Default)]
pub(super) struct Stage(pub(super) Directory);

impl Stage {
    pub(super) fn of(networks: Vec<(&str, NetworkView)>) -> Self {
        let networks = networks.into_iter().map(|(network, view)| (name(network), Arc::new(view))).collect();
        Self(Directory { networks, ..Directory::default() })
    }

    /// Joins the replica `STACK/SERVICE.NUMBER`, with its address on each of the networks.
    pub(super) async fn join(&mut self, network: &Network, replica: &str, on: &[(&str, u8)]) -> PathBuf {
        self.join_with(network, replica, on, &Names::default()).await
    }

    pub(super) async fn join_with(
        &mut self,
        network: &Network,
        replica: &str,
        on: &[(&str, u8)],
        names: &Names,
    ) -> PathBuf {
        let endpoint = |(on, last): &(&str, u8)| {
            let settings = self.0.networks[&name(on)].settings.clone();
            let [a, b, c, _] = settings.gateway.octets();
            NetworkEndpoint {
                network: name(on),
                address: Ipv4Addr::new(a, b, c, *last),
                settings,
                own_names: Vec::new(),
            }
        };
        let endpoints: Vec<NetworkEndpoint> = on.iter().map(endpoint).collect();
        let (service, _) = replica.rsplit_once('.').unwrap();
        let service: ServiceId = service.parse().unwrap();
        let attachment = network
            .join(&task(&replica.replace(['/', '.'], "-")), service.stack.as_str(), &endpoints, names)
            .await
            .unwrap();
        self.0.replicas.push(Arc::new(Replica {
            name: replica.split_once('/').unwrap().1.into(),
            service,
            addresses: endpoints.into_iter().map(|endpoint| (endpoint.network, endpoint.address)).collect(),
            ready: true,
            excluded: false,
            host_names: Vec::new(),
            node_is_down: false,
        }));
        attachment.netns
    }
}

/// Returns the server's name and the client address that it saw.
fn asks(from: &Path, address: [u8; 4], port: u16) -> Result<(String, String), io::ErrorKind> {
    within(from, move || ask(address, port).map_err(|error| error.kind()))
}

fn connects(address: impl Into<Ipv4Addr>, port: u16) -> bool {
    let to = SocketAddr::from((address.into(), port));
    std::net::TcpStream::connect_timeout(&to, Duration::from_millis(300)).is_ok()
}

/// Whether the address replies to an echo request (icmp(7)).
fn echoes(address: Ipv4Addr) -> bool {
    let socket = socket(AddressFamily::Inet, SockType::Datagram, SockFlag::empty(), SockProtocol::Icmp).unwrap();
    let socket = UdpSocket::from(socket);
    socket.set_read_timeout(Some(Duration::from_secs(2))).unwrap();
    socket.connect((address, 0)).unwrap();
    socket.send(&[8, 0, 0, 0, 0, 0, 0, 1]).unwrap();
    socket.recv(&mut [0; 64]).is_ok()
}

/// The combined default policies of ufw and Docker.
const CLOSED: &str = "add table ip filter
add chain ip filter FORWARD { type filter hook forward priority 0; policy drop; }
add chain ip filter INPUT { type filter hook input priority 0; policy drop; }";

#[test]
#[ignore = "needs root"]
fn those_that_share_a_network_reach_each_other_whatever_the_hosts_firewall() {
    on_a_host(|dir| async move {
        let network = Network::open(config(&dir)).await.unwrap();
        let neighbour = neighbour(&dir).await;
        serve(&neighbour, 80, "outside");
        let mut inside = view(3, &[]);
        inside.settings.internal = true;
        let mut stage = Stage::of(vec![("front", view(1, &[])), ("back", view(2, &[])), ("inside", inside)]);
        let members: [(&str, &[(&str, u8)]); 5] = [
            ("s/a.1", &[("front", 11)]),
            ("s/b.1", &[("front", 12), ("back", 12)]),
            ("s/c.1", &[("back", 13)]),
            ("s/d.1", &[("back", 14), ("inside", 14)]),
            ("s/e.1", &[("inside", 15)]),
        ];
        let mut places = Vec::new();
        for (replica, on) in members {
            let netns = stage.join(&network, replica, on).await;
            serve(&netns, 80, replica);
            places.push(netns);
        }
        let bridged = attach(&network, "bridged").await;
        serve(&bridged.netns, 80, "bridged");
        network.apply_directory(&stage.0).await.unwrap();
        nft::load(CLOSED).await.unwrap();

        let number = |on: &str| ["front", "back", "inside"].iter().position(|name| *name == on).unwrap() as u8 + 1;
        for ((from, ours), netns) in members.iter().zip(&places) {
            for (to, theirs) in members {
                for (on, last) in theirs {
                    let answer = asks(netns, [10, 201, number(on), *last], 80);
                    match ours.iter().find(|(network, _)| network == on) {
                        Some((_, own)) => {
                            let seen = format!("10.201.{}.{own}", number(on));
                            assert_eq!(answer, Ok((to.to_owned(), seen)), "{from} to {to} on {on}");
                        }
                        None => assert_eq!(answer, Err(io::ErrorKind::ConnectionRefused), "{from} to {to} on {on}"),
                    }
                }
            }
            let address = bridged.address;
            assert!(!within(netns, move || connects(address, 80)), "{from} to the bridge");
        }
        assert!(!within(&bridged.netns, || connects([10, 201, 1, 11], 80)), "from the bridge");

        nft::load("delete table ip filter").await.unwrap();
        run("ip route add default via 198.51.100.2");
        for (netns, gets_out) in places.iter().zip([true, true, true, true, false]) {
            let answer = asks(netns, NEIGHBOUR.octets(), 80);
            assert_eq!(answer.is_ok_and(|(_, seen)| seen == WIRE.to_string()), gets_out, "{}", netns.display());
        }
        // Scripts find the host's address with `ip route`.
        serve(Path::new("/proc/thread-self/ns/net"), 81, "host");
        for (netns, gets_out) in places.iter().zip([true, true, true, true, false]) {
            assert!(within(netns, || run("ip route")).starts_with("default via 169.254.1.1 "));
            let answer = asks(netns, [169, 254, 1, 1], 81);
            assert_eq!(answer.is_ok_and(|(name, _)| name == "host"), gets_out, "{}", netns.display());
        }
        // As on the bridge, a neighbour with a route to the subnet has no access either.
        within(&neighbour, || run("ip route add 10.201.0.0/16 via 198.51.100.1"));
        assert!(!within(&neighbour, || connects([10, 201, 1, 11], 80)));
        // Spoofing another container's address does not help: the router knows each container's addresses.
        let false_address = within(&places[0], || {
            run("ip address add 10.201.2.13/32 dev eth0");
            let socket = UdpSocket::bind("10.201.2.13:0").unwrap();
            ask_udp(&socket, [10, 201, 2, 12], 80).is_ok()
        });
        assert!(!false_address);
    });
}

#[test]
#[ignore = "needs root"]
fn a_virtual_address_takes_every_port_and_follows_its_replicas() {
    on_a_host(|dir| async move {
        let network = Network::open(config(&dir)).await.unwrap();
        let mut stage = Stage::of(vec![("front", view(1, &[("s/web", Some(200)), ("s/none", Some(201))]))]);
        let mut places = Vec::new();
        for (replica, last) in [("s/web.1", 11), ("s/web.2", 12), ("s/web.3", 13), ("s/client.1", 20)] {
            let netns = stage.join(&network, replica, &[("front", last)]).await;
            serve(&netns, 80, replica);
            serve(&netns, 5432, "other");
            places.push(netns);
        }
        network.apply_directory(&stage.0).await.unwrap();
        let web = [10, 201, 1, 200];
        let answers = |from: &Path, count: usize| {
            let mut names: Vec<_> = (0..count).map(|_| asks(from, web, 80).unwrap().0).collect();
            names.sort();
            names.join(" ")
        };
        assert_eq!(answers(&places[3], 6), "s/web.1 s/web.1 s/web.2 s/web.2 s/web.3 s/web.3");
        assert_eq!(answers(&places[0], 3), "s/web.1 s/web.2 s/web.3", "itself among them");
        assert_eq!(asks(&places[3], web, 5432).unwrap().0, "other");
        assert_eq!(ask(web, 5432).unwrap().0, "other", "from the host");
        assert!(within(&places[3], move || echoes(web.into())));
        assert_eq!(asks(&places[3], [10, 201, 1, 201], 80), Err(io::ErrorKind::ConnectionRefused));

        // Published ports forward to these containers too, including from the container itself.
        network.publish(&[tcp(8080, &[([10, 201, 1, 11].into(), 80)])]).await.unwrap();
        for address in [LOCALHOST, HOST] {
            assert_eq!(ask(address, 8080).unwrap().0, "s/web.1");
        }
        assert_eq!(asks(&places[0], HOST.octets(), 8080).unwrap().0, "s/web.1");
        let neighbour = neighbour(&dir).await;
        assert_eq!(asks(&neighbour, WIRE.octets(), 8080), Ok(("s/web.1".into(), NEIGHBOUR.to_string())));

        // When a replica leaves, existing connections stay, but new ones and the next datagram go elsewhere.
        let client = within(&places[3], || UdpSocket::bind("0.0.0.0:0").unwrap());
        let first = ask_udp(&client, web, 80).unwrap();
        let left = stage.0.replicas.iter().position(|replica| format!("s/{}", replica.name) == first).unwrap();
        stage.0.replicas.remove(left);
        network.apply_directory(&stage.0).await.unwrap();
        assert_ne!(ask_udp(&client, web, 80).unwrap(), first);
        assert!(!answers(&places[3], 4).contains(&first));

        // While no replica is healthy, the starting ones must be able to find each other.
        stage.0.replicas.iter_mut().for_each(|replica| Arc::make_mut(replica).ready = false);
        network.apply_directory(&stage.0).await.unwrap();
        assert!(asks(&places[3], web, 80).is_ok());
        stage.0.replicas.clear();
        network.apply_directory(&stage.0).await.unwrap();
        assert_eq!(asks(&places[3], web, 80), Err(io::ErrorKind::ConnectionRefused));
    });
}

#[test]
#[ignore = "needs root"]
fn another_agent_changes_nothing_and_what_is_taken_away_comes_back() {
    on_a_host(|dir| async move {
        let first = Network::open(config(&dir)).await.unwrap();
        let mut stage = Stage::of(vec![("front", view(1, &[("s/web", Some(200))]))]);
        let a = stage.join(&first, "s/web.1", &[("front", 11)]).await;
        let b = stage.join(&first, "s/web.2", &[("front", 12)]).await;
        serve(&a, 80, "a");
        serve(&b, 80, "b");
        first.apply_directory(&stage.0).await.unwrap();
        let router = dir.join("run/router/netns");
        let dump = || {
            let inside = within(&router, || sorted_ruleset() + &run("ip route") + &run("ip -o link"));
            inside + &run("nft list ruleset") + &run("ip route") + &run("ip -o link")
        };
        let before = dump();
        let answers = || asks(&a, [10, 201, 1, 200], 80).is_ok() && asks(&a, [10, 201, 1, 12], 80).is_ok();
        assert!(answers());
        drop(first);
        let second = Network::open(config(&dir)).await.unwrap();
        second.router.adopt().await.unwrap();
        assert!(answers(), "before the new agent knows what is wanted");
        assert_eq!(second.router.repair().await.unwrap(), [""; 0]);
        second.bridge.ensure().await.unwrap();
        second.apply_directory(&stage.0).await.unwrap();
        assert_eq!(dump(), before);

        for (damage, in_router) in [
            ("nft flush ruleset", true),
            ("nft flush ruleset", false),
            ("ip link set roster0 down", false),
            ("ip link delete roster0", false),
            ("ip route delete 10.201.1.0/24", false),
        ] {
            match in_router {
                true => within(&router, move || run(damage)),
                false => run(damage),
            };
            let repaired = [second.bridge.repair().await.unwrap(), second.router.repair().await.unwrap()].concat();
            assert!(!repaired.is_empty(), "{damage}");
            assert!(answers() && ask([10, 201, 1, 200], 80).is_ok(), "after {damage}: {repaired:?}");
            assert_eq!(second.router.repair().await.unwrap(), [""; 0], "after {damage}");
        }

        second.detach(&task("s-web-1")).await.unwrap();
        second.detach(&task("s-web-2")).await.unwrap();
        assert!(run("ip route").contains("10.201.1.0/24"), "the directory still has its network");
        second.apply_directory(&Directory::default()).await.unwrap();
        assert_router_is_idle(&dir);
        stage.join(&second, "s/web.1", &[("front", 11)]).await;
        second.remove().await.unwrap();
        assert_eq!(traces(&dir), NOTHING);
    });
}

#[test]
#[ignore = "needs root"]
fn a_hundred_join_at_once() {
    on_a_host(|dir| async move {
        let network = Network::open(config(&dir)).await.unwrap();
        let settings = view(1, &[]).settings;
        let tasks: Vec<_> = (0..100).map(|number| task(&format!("t{number:03}"))).collect();
        let endpoints = (100..200).map(|last| {
            let (network, settings) = (name("front"), settings.clone());
            [NetworkEndpoint { network, address: [10, 201, 1, last].into(), settings, own_names: Vec::new() }]
        });
        let endpoints: Vec<_> = endpoints.collect();
        let names = Names::default();
        let start = Instant::now();
        let joins = tasks.iter().zip(&endpoints).map(|(task, endpoints)| network.join(task, "s", endpoints, &names));
        let places = futures::future::try_join_all(joins).await.unwrap();
        println!("join, 100 at once: {:?}", start.elapsed());
        serve(&places[0].netns, 80, "first");
        assert_eq!(asks(&places[99].netns, [10, 201, 1, 100], 80), Ok(("first".into(), "10.201.1.199".into())));
        let start = Instant::now();
        futures::future::try_join_all(tasks.iter().map(|task| network.detach(task))).await.unwrap();
        println!("detach, 100 at once: {:?}", start.elapsed());
        assert_router_is_idle(&dir);
    });
}

#[test]
#[ignore = "needs root"]
fn a_subnet_that_the_host_uses_is_refused_with_a_clear_error() {
    on_a_host(|dir| async move {
        run("ip route add 10.201.1.128/25 dev uplink0");
        run("ip -6 route add fd12:3456:789a::/64 dev uplink0");
        let network = Network::open(config(&dir)).await.unwrap();
        for (number, ipv6, route) in
            [(1, None, "10.201.1.128/25"), (2, Some("fd12:3456:789a::/64"), "fd12:3456:789a::/64")]
        {
            let mut settings = view(number, &[]).settings;
            settings.ipv6 = ipv6.map(|subnet| subnet.parse().unwrap());
            let endpoint = NetworkEndpoint {
                network: name("front"),
                address: [10, 201, number, 11].into(),
                settings,
                own_names: Vec::new(),
            };
            let joined = network.join(&task("a"), "s", &[endpoint], &Names::default()).await;
            let error = joined.unwrap_err().to_string();
            assert!(error.contains(&format!("route {route} on uplink0")) && error.contains("`subnet`"), "{error}");
            network.detach(&task("a")).await.unwrap();
        }
        network.remove().await.unwrap();
        assert!(run("ip -o link").lines().count() == 2);
    });
}

#[test]
#[ignore = "needs root"]
fn a_task_of_which_only_its_dns_settings_are_left_is_found_and_removed() {
    on_a_host(|dir| async move {
        let network = Network::open(config(&dir)).await.unwrap();
        let mut stage = Stage::of(vec![("front", view(1, &[("s/web", Some(200))]))]);
        let web = stage.join(&network, "s/web.1", &[("front", 11)]).await;
        // The agent exits in the middle of the task's removal.
        netns::remove(&web).unwrap();
        drop(network);

        let network = Network::open(config(&dir)).await.unwrap();
        assert_eq!(network.attached().await.unwrap(), [task("s-web-1")]);
        network.apply_directory(&Directory::default()).await.unwrap();
        network.detach(&task("s-web-1")).await.unwrap();
        assert_router_is_idle(&dir);
    });
}

#[test]
#[ignore = "needs root"]
fn a_half_closed_connection_is_tracked_for_an_hour() {
    on_a_host(|dir| async move {
        let network = Network::open(config(&dir)).await.unwrap();
        let mut stage = Stage::of(vec![("front", view(1, &[("s/web", Some(200))]))]);
        let web = stage.join(&network, "s/web.1", &[("front", 11)]).await;
        network.apply_directory(&stage.0).await.unwrap();
        network.publish(&[tcp(8080, &[([10, 201, 1, 11].into(), 80)])]).await.unwrap();
        let _server = within(&web, || std::net::TcpListener::bind("0.0.0.0:80").unwrap());
        let client = std::net::TcpStream::connect((HOST, 8080)).unwrap();
        client.shutdown(std::net::Shutdown::Write).unwrap();

        // Each line has the remaining seconds just before the state.
        let seconds_left = || {
            let table = fs::read_to_string("/proc/thread-self/net/nf_conntrack").unwrap();
            let (before, _) = table.split_once(" CLOSE_WAIT")?;
            before.rsplit(' ').next()?.parse::<u32>().ok()
        };
        until("the FIN to be acknowledged", || seconds_left().is_some()).await;
        assert!(seconds_left() > Some(3000), "on the host");
        assert!(within(&dir.join("run/router/netns"), seconds_left) > Some(3000), "in the router");
    });
}

#[test]
#[ignore = "needs root"]
fn a_router_leaves_no_neighbour_entries() {
    on_a_host(|dir| async move {
        let network = Network::open(config(&dir)).await.unwrap();
        let mut front = view(1, &[]);
        front.settings.ipv6 = Some("fd12:3456:789a::/64".parse().unwrap());
        let entries = || run("ip neighbour show nud permanent").lines().count();
        network.apply_directory(&Stage::of(vec![("front", front)]).0).await.unwrap();
        assert_eq!(entries(), 2);
        network.router.remove().await.unwrap();
        assert_eq!(entries(), 0);
    });
}

#[test]
#[ignore = "needs root"]
fn a_new_stack_and_a_replaced_container_cause_no_reload_of_the_rules() {
    on_a_host(|dir| async move {
        let network = Network::open(config(&dir)).await.unwrap();
        let start = async |stage: &mut Stage, replica: &str, on: &str, address: [u8; 4]| {
            serve(&stage.join(&network, replica, &[(on, address[3])]).await, 80, "web");
            network.apply_directory(&stage.0).await.unwrap();
            network.publish(&[tcp(8080, &[(address.into(), 80)])]).await.unwrap();
            assert_eq!(ask(HOST, 8080).unwrap().0, "web");
        };
        let mut first = Stage::of(vec![("front", view(1, &[("s/web", Some(200))]))]);
        start(&mut first, "s/web.1", "front", [10, 201, 1, 11]).await;
        network.publish(&[]).await.unwrap();
        network.detach(&task("s-web-1")).await.unwrap();
        network.apply_directory(&Directory::default()).await.unwrap();
        assert_router_is_idle(&dir);

        // A reload gives the rules, or their table, new handles.
        let router = dir.join("run/router");
        let identity = || {
            let on_host = run("nft -a list chain ip roster guard") + &run("nft -a list tables");
            let in_router = within(&router.join("netns"), || run("nft -a list table ip roster"));
            (on_host, in_router.lines().next().unwrap().to_owned(), crate::dns::process::holder(&router).unwrap())
        };
        let before = identity();
        let mut second = Stage::of(vec![("back", view(2, &[("t/web", Some(200))]))]);
        start(&mut second, "t/web.1", "back", [10, 201, 2, 11]).await;
        start(&mut second, "t/web.2", "back", [10, 201, 2, 12]).await;
        assert_eq!(identity(), before);
    });
}

#[test]
#[ignore = "needs root"]
fn a_udp_client_follows_its_service_also_after_the_rules_were_reloaded() {
    on_a_host(|dir| async move {
        let network = Network::open(config(&dir)).await.unwrap();
        let mut stage = Stage::of(vec![("front", view(1, &[("s/web", Some(200))])), ("back", view(2, &[]))]);
        let client = stage.join(&network, "s/client.1", &[("front", 10)]).await;
        let client = within(&client, || UdpSocket::bind("0.0.0.0:0").unwrap());
        for (replica, last) in [("s/web.1", 11), ("s/web.2", 12), ("s/web.3", 13)] {
            stage.0.replicas.clear();
            serve(&stage.join(&network, replica, &[("front", last)]).await, 80, replica);
            network.apply_directory(&stage.0).await.unwrap();
            assert_eq!(ask_udp(&client, [10, 201, 1, 200], 80).unwrap(), replica);
            if last == 12 {
                // The reload resets the counter of UDP flows, and the client starts no new one.
                stage.0.networks.remove(&name("back"));
                network.apply_directory(&stage.0).await.unwrap();
            }
        }
    });
}

#[test]
#[ignore = "needs root"]
fn an_idle_router_follows_new_settings_when_the_agent_restarts() {
    on_a_host(|dir| async move {
        neighbour(&dir).await;
        run(&format!("ip route replace default via {NEIGHBOUR}"));
        let mut stage = Stage::of(vec![("front", view(1, &[]))]);
        stage.0.remote_hosts = hosts::stage(WIRE, NEIGHBOUR, &[]).0.remote_hosts;
        let first = Network::open(config(&dir)).await.unwrap();
        first.apply_directory(&stage.0).await.unwrap();
        drop(first);
        // An idle host has no route to a network. The zone remains, as if the agent had exited before removing it.
        run("ip route delete 10.201.1.0/24");

        let uplink = run("ip route show default").split(' ').nth(4).unwrap().trim().to_owned();
        run(&format!("ip link set {uplink} mtu 1400"));
        let moved = NetworkConfig { bridge: "other0".into(), subnet: "10.43.0.0/24".parse().unwrap(), ..config(&dir) };
        let second = Network::open(moved).await.unwrap();
        let idle = Directory { remote_hosts: stage.0.remote_hosts.clone(), ..Directory::default() };
        second.apply_directory(&idle).await.unwrap();
        let router = dir.join("run/router");
        assert_eq!(fs::read_dir(router.join("networks")).unwrap().count(), 0);
        let tunnel = within(&router.join("netns"), || run("ip link show rst0"));
        assert!(tunnel.contains("mtu 1350"), "{tunnel}");

        serve(&stage.join(&second, "s/web.1", &[("front", 11)]).await, 80, "web");
        assert_eq!(ask([10, 201, 1, 11], 80).unwrap().0, "web");
    });
}

#[test]
#[ignore = "needs root"]
fn the_router_follows_the_hosts_mtu_without_a_restart() {
    on_a_host(|dir| async move {
        neighbour(&dir).await;
        run(&format!("ip route replace default via {NEIGHBOUR}"));
        let network = Network::open(config(&dir)).await.unwrap();
        network.apply_directory(&hosts::stage(WIRE, NEIGHBOUR, &[[10, 201, 1, 12]]).0).await.unwrap();
        for (change, tunnel_mtu, link_mtu) in [
            ("ip link set wire mtu 1400", 1350, 1500),
            ("ip link set wire mtu 9000", 8950, 9000),
            ("ip route delete default", 8950, 9000),
        ] {
            run(change);
            network.router.reconcile_mtu().await.unwrap();
            let [tunnel, link, routes] = within(&dir.join("run/router/netns"), || {
                ["ip link show rst0", "ip link show eth0", "ip route show dev rst0"].map(run)
            });
            assert!(tunnel.contains(&format!("mtu {tunnel_mtu}")), "{change}: {tunnel}");
            assert!(link.contains(&format!("mtu {link_mtu}")), "{change}: {link}");
            assert!(routes.contains("10.201.1.12"), "{change}: {routes}");
        }
    });
}
