//! Coexistence with other programs that change the host's network.

use roster_util::testing::skip;

use super::*;

#[test]
#[ignore = "needs root"]
fn a_port_published_by_another_program_names_its_owner() {
    on_a_host(|dir| async move {
        let one = Network::open(config(&dir)).await.unwrap();
        let second = NetworkConfig {
            bridge: "other0".into(),
            subnet: "10.43.0.0/24".parse().unwrap(),
            run_dir: dir.join("two"),
            table: "other".into(),
            ..config(&dir)
        };
        let two = Network::open(second).await.unwrap();
        let a = attach(&one, "a").await;
        one.publish(&[tcp(8080, &[(a.address, 80)])]).await.unwrap();
        let publisher = async |network: &Network, port| network.publishers().await.unwrap()(port, Protocol::Tcp, None);
        let owner = publisher(&two, 8080).await.unwrap();
        assert_eq!(owner, "another Roster agent (nftables chain ip roster published_tcp_8080)");
        assert_eq!((publisher(&two, 8081).await, publisher(&one, 8080).await), (None, None));
        assert_eq!(two.publishers().await.unwrap()(8080, Protocol::Udp, None), None);
        // Other programs' rules are reread only after they have changed.
        two.publish(&[tcp(9090, &[(a.address, 80)])]).await.unwrap();
        assert_eq!(publisher(&two, 8080).await.unwrap(), owner);
        one.publish(&[]).await.unwrap();
        assert_eq!(publisher(&two, 8080).await, None);
    });
}

/// Uses the rules that Docker leaves, in nft syntax.
#[test]
#[ignore = "needs root"]
fn a_firewall_that_drops_is_named_and_its_remedy_works() {
    on_a_host(|dir| async move {
        let network = Network::open(config(&dir)).await.unwrap();
        let a = attach(&network, "a").await;
        let neighbour = neighbour(&dir).await;
        let listener = within(&neighbour, || std::net::TcpListener::bind((NEIGHBOUR, 80)).unwrap());
        // Success may be slow on a busy machine; a dropped packet never arrives.
        let reaches_within = |millis| {
            let to = std::net::SocketAddr::from((NEIGHBOUR, 80));
            let timeout = std::time::Duration::from_millis(millis);
            within(&a.netns, move || std::net::TcpStream::connect_timeout(&to, timeout).is_ok())
        };
        run("ip route add default via 198.51.100.2");
        assert!(reaches_within(20_000));
        let mut warnings = network.warnings();
        network.search(None).await.unwrap();
        assert!(!warnings.borrow_and_update().iter().any(|text| text.contains("firewall")));

        nft("add table ip filter\nadd chain ip filter FORWARD { type filter hook forward priority 0; policy drop; }")
            .await;
        assert!(!reaches_within(300));
        network.search(None).await.unwrap();
        assert!(warnings.has_changed().unwrap());
        let reported =
            warnings.borrow_and_update().iter().find(|text| text.contains("ip filter FORWARD")).cloned().unwrap();
        let (_, remedy) = reported.split_once("allow it: ").unwrap();
        let status = std::process::Command::new("sh").args(["-c", remedy]).status().unwrap();
        assert!(status.success(), "{remedy}");
        assert!(reaches_within(20_000), "{remedy}");
        network.search(None).await.unwrap();
        assert!(!warnings.borrow_and_update().iter().any(|text| text.contains("firewall")));
        drop(listener);
    });
}

/// Uses the rules that Docker leaves with iptables-legacy, which nft cannot see.
#[test]
#[ignore = "needs root"]
fn a_firewall_of_iptables_legacy_is_named_and_its_remedy_works() {
    on_a_host(|dir| async move {
        let sh = |command: &str| std::process::Command::new("sh").args(["-c", command]).status().unwrap().success();
        if !sh("iptables-legacy -P FORWARD DROP") {
            return skip("needs iptables-legacy");
        }
        let network = Network::open(config(&dir)).await.unwrap();
        let a = attach(&network, "a").await;
        let neighbour = neighbour(&dir).await;
        let listener = within(&neighbour, || std::net::TcpListener::bind((NEIGHBOUR, 80)).unwrap());
        let reaches_within = |millis| {
            let to = std::net::SocketAddr::from((NEIGHBOUR, 80));
            let timeout = std::time::Duration::from_millis(millis);
            within(&a.netns, move || std::net::TcpStream::connect_timeout(&to, timeout).is_ok())
        };
        run("ip route add default via 198.51.100.2");
        assert!(!reaches_within(300));
        network.search(None).await.unwrap();
        let reported = network.warnings().borrow().concat();
        let (what, remedy) = reported.split_once("allow it: ").unwrap();
        assert!(what.contains("(iptables-legacy chain filter FORWARD)"), "{what}");
        assert!(sh(remedy) && reaches_within(20_000), "{remedy}");
        network.search(None).await.unwrap();
        assert!(network.warnings().borrow().is_empty());
        drop(listener);
    });
}

/// Like `ufw enable`, which denies incoming traffic.
#[test]
#[ignore = "needs root"]
fn a_firewall_that_drops_questions_to_the_hosts_name_server_is_named_and_its_remedy_works() {
    on_a_host(|dir| async move {
        let gateway = Ipv4Addr::new(10, 42, 0, 1);
        let network = Network::open(NetworkConfig { dns: vec![gateway], ..config(&dir) }).await.unwrap();
        let a = attach(&network, "a").await;
        let server = UdpSocket::bind("0.0.0.0:53").unwrap();
        let hears_within = |seconds| {
            server.set_read_timeout(Some(std::time::Duration::from_secs(seconds))).unwrap();
            within(&a.netns, move || UdpSocket::bind("0.0.0.0:0").unwrap().send_to(b"?", (gateway, 53)).unwrap());
            server.recv(&mut [0]).is_ok()
        };
        let warning = async || {
            network.search(None).await.unwrap();
            network.warnings().borrow().iter().find(|text| text.contains("own DNS server")).cloned()
        };
        assert!(hears_within(20));
        assert_eq!(warning().await, None);
        nft("add table ip filter\nadd chain ip filter INPUT { type filter hook input priority 0; policy drop; }").await;
        assert!(!hears_within(1));
        let reported = warning().await.unwrap();
        assert!(reported.contains("ip filter INPUT"), "{reported}");
        let (_, remedy) = reported.split_once("allow it: ").unwrap();
        let status = std::process::Command::new("sh").args(["-c", remedy]).status().unwrap();
        assert!(status.success() && hears_within(20), "{remedy}");
        assert_eq!(warning().await, None);
    });
}

async fn nft(rules: &str) {
    super::nft::load(rules).await.unwrap();
}

#[test]
#[ignore = "needs root"]
fn a_wider_route_is_no_reason_to_refuse_containers() {
    on_a_host(|dir| async move {
        run("ip route add 10.0.0.0/8 dev uplink0");
        let network = Network::open(config(&dir)).await.unwrap();
        let a = attach(&network, "a").await;
        serve(&a.netns, 80, "a");
        assert_eq!(ask(a.address, 80).unwrap().0, "a");
        network.search(None).await.unwrap();
        let reported = network.warnings().borrow().concat();
        assert!(
            reported.contains("the route 10.0.0.0/8 on uplink0 includes the containers' subnet 10.42.0.0/24"),
            "{reported}"
        );
    });
}

#[test]
#[ignore = "needs root"]
fn containers_get_the_uplinks_mtu() {
    on_a_host(|dir| async move {
        let network = Network::open(config(&dir)).await.unwrap();
        let mtu = |attachment: &Attachment| within(&attachment.netns, || run("ip link show dev eth0"));
        let before = attach(&network, "before").await;
        assert!(mtu(&before).contains("mtu 1500"));
        neighbour(&dir).await;
        run("ip link set wire mtu 1400");
        run("ip route add default via 198.51.100.2");
        let after = attach(&network, "after").await;
        assert!(mtu(&after).contains("mtu 1400"));
        assert!(mtu(&before).contains("mtu 1500"), "what runs stays as it is");
        assert!(run("ip link show dev roster0").contains("mtu 1400"));
    });
}
