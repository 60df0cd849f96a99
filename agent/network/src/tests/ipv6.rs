//! IPv6 on the networks that enable it.

use std::{net::Ipv6Addr, sync::Arc};

use roster_model::subnet6::Subnet6;

use super::{
    networks::{Stage, name, view},
    *,
};

const SUBNET: &str = "fd12:3456:789a::/64";
/// The addresses on the link between the host and its neighbour.
const OWN: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1);
const OTHER: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 2);

/// The IPv6 address that corresponds to 10.201.1.LAST.
fn v6(last: u8) -> Ipv6Addr {
    SUBNET.parse::<Subnet6>().unwrap().of([10, 201, 1, last].into())
}

fn asks(from: &Path, address: Ipv6Addr, port: u16) -> Result<(String, String), io::ErrorKind> {
    within(from, move || ask(address, port).map_err(|error| error.kind()))
}

/// Adds IPv6 to the link between the host and its neighbour.
fn add_ipv6_to_link(neighbour: &Path) {
    run("ip -6 address add 2001:db8::1/64 dev wire nodad");
    within(neighbour, || {
        fs::write("/proc/sys/net/ipv6/conf/eth0/disable_ipv6", "0").unwrap();
        run("ip -6 address add 2001:db8::2/64 dev eth0 nodad")
    });
}

fn seen(name: &str, by: Ipv6Addr) -> Result<(String, String), io::ErrorKind> {
    Ok((name.to_owned(), by.to_string()))
}

#[test]
#[ignore = "needs root"]
fn a_network_with_ipv6_has_it_everywhere() {
    on_a_host(|dir| async move {
        let mut front = view(1, &[("s/web", Some(200))]);
        front.settings.ipv6 = Some(SUBNET.parse().unwrap());
        let mut stage = Stage::of(vec![("front", front), ("back", view(2, &[]))]);
        let network = Network::open(config(&dir)).await.unwrap();
        let neighbour = neighbour(&dir).await;
        add_ipv6_to_link(&neighbour);
        let web = stage.join(&network, "s/web.1", &[("front", 11)]).await;
        let client = stage.join(&network, "s/client.1", &[("front", 20), ("back", 20)]).await;
        let other = stage.join(&network, "s/other.1", &[("back", 30)]).await;
        serve_ipv6(&web, 80, "web");
        serve_ipv6(&neighbour, 90, "outside");
        network.apply_directory(&stage.0).await.unwrap();

        assert_eq!(asks(&client, v6(11), 80), seen("web", v6(20)));
        assert_eq!(asks(&client, v6(200), 80), seen("web", v6(20)), "the service's address");
        assert_eq!(asks(&web, v6(200), 80).unwrap().0, "web", "itself");
        assert_eq!(ask(v6(11), 80).unwrap().0, "web", "from the host");
        assert!(asks(&other, v6(11), 80).is_err(), "it shares no network, and has no IPv6");
        assert_eq!(asks(&client, OTHER, 90), seen("outside", OWN), "the world sees the host");
        // Packets with a spoofed source address are dropped.
        let posed = within(&client, || {
            run("ip -6 address add fd12:3456:789a::a01:909/128 dev eth0 nodad");
            let socket = UdpSocket::bind("[fd12:3456:789a::a01:909]:0").unwrap();
            socket.set_read_timeout(Some(std::time::Duration::from_millis(300))).unwrap();
            socket.send_to(b"?", (v6(11), 80)).unwrap();
            socket.recv(&mut [0; 8]).map_err(|error| error.kind())
        });
        assert_eq!(posed, Err(io::ErrorKind::WouldBlock));

        let port = Publication { backends6: vec![(v6(11), 80)], ..tcp(8080, &[([10, 201, 1, 11].into(), 80)]) };
        network.publish(std::slice::from_ref(&port)).await.unwrap();
        assert_eq!(asks(&neighbour, OWN, 8080), seen("web", OTHER), "a published port keeps the client's address");
        assert_eq!(ask(OWN, 8080).unwrap().0, "web", "from the host itself");
        assert_eq!(ask(LOCALHOST, 8080).unwrap().0, "web");
        within(&neighbour, || run("ip -6 route add fd12:3456:789a::/64 via 2001:db8::1"));
        assert!(asks(&neighbour, v6(11), 80).is_err(), "from outside published ports alone");

        // The rules that Docker leaves now that it also manages IPv6.
        nft::load(
            "add table ip6 filter\nadd chain ip6 filter FORWARD { type filter hook forward priority 0; policy drop; }",
        )
        .await
        .unwrap();
        assert!(asks(&neighbour, OWN, 8080).is_err());
        network.search(None).await.unwrap();
        let reported = network.warnings().borrow().concat();
        let (what, remedy) = reported.split_once("allow it: ").unwrap();
        assert!(what.contains("IPv6 traffic") && what.contains("ip6 filter FORWARD"), "{what}");
        assert!(std::process::Command::new("sh").args(["-c", remedy]).status().unwrap().success(), "{remedy}");
        assert_eq!(asks(&neighbour, OWN, 8080), seen("web", OTHER), "{remedy}");

        // Recovery with a new agent, after the host's firewall was reloaded.
        let second = Network::open(config(&dir)).await.unwrap();
        second.apply_directory(&stage.0).await.unwrap();
        second.publish(std::slice::from_ref(&port)).await.unwrap();
        run("nft flush ruleset");
        run("ip -6 route delete fd12:3456:789a::/64");
        assert!(!second.bridge.repair().await.unwrap().is_empty());
        assert!(!second.router.repair().await.unwrap().is_empty());
        assert_eq!(asks(&neighbour, OWN, 8080), seen("web", OTHER));
        assert_eq!(asks(&client, OTHER, 90), seen("outside", OWN));
        assert_eq!(second.router.repair().await.unwrap(), [""; 0]);

        second.detach(&task("s-web-1")).await.unwrap();
        let gone = [asks(&client, v6(11), 80), within(&client, || ask([10, 201, 1, 11], 80).map_err(|it| it.kind()))];
        let is_told =
            |gone: &Result<_, io::ErrorKind>| gone.as_ref().is_err_and(|kind| *kind != io::ErrorKind::TimedOut);
        assert!(gone.iter().all(is_told), "that its container has gone is told at once: {gone:?}");

        stage.0 = Directory { networks: stage.0.networks.clone(), ..Directory::default() };
        Arc::make_mut(stage.0.networks.get_mut(&name("front")).unwrap()).settings.ipv6 = None;
        for task_name in ["s-client-1", "s-other-1"] {
            second.detach(&task(task_name)).await.unwrap();
        }
        second.remove().await.unwrap();
        netns::remove(&neighbour).unwrap();
        run("ip link delete wire");
        assert_eq!(traces(&dir), NOTHING);
    });
}

#[test]
#[ignore = "needs root"]
fn a_published_port_answers_by_ipv6_for_containers_without_it() {
    on_a_host(|dir| async move {
        let network = Network::open(config(&dir)).await.unwrap();
        let neighbour = neighbour(&dir).await;
        add_ipv6_to_link(&neighbour);
        let mut stage = Stage::of(vec![("front", view(1, &[]))]);
        serve(&stage.join(&network, "s/web.1", &[("front", 11)]).await, 80, "web");
        network.apply_directory(&stage.0).await.unwrap();
        let everywhere = |port| tcp(port, &[([10, 201, 1, 11].into(), 80)]);
        let on = |address: Ipv6Addr, port| Publication { host_ip: Some(address.into()), ..everywhere(port) };
        let ports = [everywhere(8080), on(Ipv6Addr::LOCALHOST, 8081), on(OWN, 8082)];
        network.publish(&ports).await.unwrap();

        // As with Docker's proxy, the replica sees the host.
        let served = || Ok(("web".to_owned(), "10.42.0.1".to_owned()));
        let answers = || [asks(&neighbour, OWN, 8080), asks(&neighbour, OWN, 8082)];
        assert_eq!(answers(), [served(), served()]);
        for (address, port, is_open) in [
            (Ipv6Addr::LOCALHOST, 8080, true),
            (OWN, 8080, true),
            (Ipv6Addr::LOCALHOST, 8081, true),
            (OWN, 8081, false),
            (Ipv6Addr::LOCALHOST, 8082, false),
        ] {
            assert_eq!(ask(address, port).is_ok(), is_open, "{address} {port}");
        }
        assert!(ask(LOCALHOST, 8081).is_err() && ask(HOST, 8082).is_err(), "by IPv4");

        // The ports recover after the relay's process is killed.
        let router = dir.join("run/router");
        let program = crate::dns::process::holder(&router).unwrap().unwrap();
        run(&format!("kill -KILL {program}"));
        until("the program to end", || crate::dns::process::holder(&router).unwrap().is_none()).await;
        assert!(!network.router.repair().await.unwrap().is_empty());
        network.bridge.repair().await.unwrap();
        assert!(answers().iter().all(Result::is_ok));
    });
}

#[test]
#[ignore = "needs root"]
fn with_affinity_a_client_stays_with_its_replica() {
    on_a_host(|dir| async move {
        let network = Network::open(config(&dir)).await.unwrap();
        let mut front = view(1, &[("s/web", Some(200))]);
        front.services.values_mut().for_each(|endpoint| endpoint.affinity = true);
        let mut stage = Stage::of(vec![("front", front)]);
        let mut clients = Vec::new();
        for (replica, last) in [("s/web.1", 11), ("s/web.2", 12), ("s/web.3", 13)] {
            serve(&stage.join(&network, replica, &[("front", last)]).await, 80, replica);
        }
        for last in 20..28 {
            clients.push(stage.join(&network, &format!("s/client.{last}"), &[("front", last)]).await);
        }
        network.apply_directory(&stage.0).await.unwrap();
        let backends: Vec<_> = (11..14).map(|last| ([10, 201, 1, last].into(), 80)).collect();
        network.publish(&[Publication { affinity: true, ..tcp(8080, &backends) }]).await.unwrap();
        let answers = |from: &Path, address: Ipv4Addr, port| {
            within(from, move || {
                (0..6).map(|_| ask(address, port).unwrap().0).collect::<std::collections::BTreeSet<_>>()
            })
        };
        let mut met = std::collections::BTreeSet::new();
        for client in &clients {
            let own = answers(client, [10, 201, 1, 200].into(), 80);
            assert_eq!(own.len(), 1, "{own:?}");
            assert_eq!(answers(client, HOST, 8080).len(), 1);
            met.extend(own);
        }
        assert!(met.len() > 1, "clients spread over the replicas: {met:?}");
    });
}

#[test]
#[ignore = "needs root"]
fn udp_by_ipv6_reaches_containers_without_it_and_follows_them() {
    on_a_host(|dir| async move {
        let network = Network::open(config(&dir)).await.unwrap();
        let neighbour = neighbour(&dir).await;
        add_ipv6_to_link(&neighbour);
        let second = Ipv6Addr::from(u128::from(OWN) + 7);
        run(&format!("ip -6 address add {second}/64 dev wire nodad"));
        let mut stage = Stage::of(vec![("front", view(1, &[]))]);
        serve(&stage.join(&network, "s/web.1", &[("front", 11)]).await, 80, "one");
        serve(&stage.join(&network, "s/web.2", &[("front", 12)]).await, 80, "two");
        network.apply_directory(&stage.0).await.unwrap();
        let to = |port, last| udp(port, &[([10, 201, 1, last].into(), 80)]);
        let on = |address: Ipv6Addr, port| Publication { host_ip: Some(address.into()), ..to(port, 12) };
        let far = within(&neighbour, || UdpSocket::bind("[::]:0").unwrap());
        let near = UdpSocket::bind("[::]:0").unwrap();
        let answer = |socket, address: Ipv6Addr, port| ask_udp(socket, address, port).ok();

        network.publish(&[to(5000, 11)]).await.unwrap();
        assert_eq!(answer(&far, OWN, 5001), None, "it begins before the port is published");
        network.publish(&[to(5000, 11), on(OWN, 5001), on(Ipv6Addr::LOCALHOST, 5002)]).await.unwrap();
        for (socket, address, port, expected) in [
            (&far, OWN, 5000, Some("one")),
            (&far, second, 5000, Some("one")),
            (&far, OWN, 5001, Some("two")),
            (&far, second, 5001, None),
            (&far, OWN, 5002, None),
            (&near, Ipv6Addr::LOCALHOST, 5000, Some("one")),
            (&near, Ipv6Addr::LOCALHOST, 5002, Some("two")),
        ] {
            assert_eq!(answer(socket, address, port).as_deref(), expected, "{address} {port}");
        }
        network.publish(&[to(5000, 12)]).await.unwrap();
        assert_eq!(answer(&far, OWN, 5000).unwrap(), "two");
        // More clients than the relay's flow limit, each with one request.
        within(&neighbour, || {
            for port in 10_000..20_500 {
                let socket = UdpSocket::bind(("::", port)).unwrap();
                assert_eq!(ask_udp(&socket, OWN, 5000).or_else(|_| ask_udp(&socket, OWN, 5000)).unwrap(), "two");
            }
        });
        // A host process that takes the port over does not receive the containers' traffic.
        let host = UdpSocket::bind("0.0.0.0:5001").unwrap();
        host.set_nonblocking(true).unwrap();
        assert_eq!(answer(&far, OWN, 5001), None);
        assert_eq!(host.recv(&mut [0]).unwrap_err().kind(), io::ErrorKind::WouldBlock);
    });
}
