//! Network state that other programs remove is restored.

use std::sync::Arc;

use super::{
    fast_path::Line,
    networks::{Stage, view},
    *,
};

const FORWARDING: &str = "/proc/sys/net/ipv4/ip_forward";

/// A host with a container that serves port 8080 to the host and its neighbour.
async fn serving(dir: &Path) -> (Network, Attachment, PathBuf) {
    let network = Network::open(config(dir)).await.unwrap();
    let a = attach(&network, "a").await;
    serve(&a.netns, 80, "a");
    network.publish(&[tcp(8080, &[(a.address, 80)])]).await.unwrap();
    (network, a, neighbour(dir).await)
}

#[test]
#[ignore = "needs root"]
fn whatever_is_missing_is_put_back_and_named() {
    on_a_host(|dir| async move {
        let (network, a, neighbour) = serving(&dir).await;
        assert_eq!(network.bridge.repair().await.unwrap(), [""; 0]);
        let (address, changed) = (a.address, "the nftables table roster was changed");
        for (damage, missing) in [
            ("nft flush ruleset", "there was no nftables table roster"),
            ("nft flush chain ip roster guard", changed),
            ("nft flush chain ip roster published", changed),
            ("nft flush chain ip roster published_tcp_8080", changed),
            ("nft flush map ip roster published_wildcard", changed),
            ("nft add element ip roster published_bound { 127.0.0.1 . tcp . 8080 : drop }", changed),
            ("nft flush table ip roster", changed),
            ("ip address del 10.42.0.1/24 dev roster0", "roster0 had no address 10.42.0.1/24"),
            ("ip link set roster0 down", "roster0 was down"),
            ("ip route flush dev roster0", "there was no route to 10.42.0.0/24 on roster0"),
            ("ip link delete roster0", "there was no bridge roster0"),
            ("sysctl -qw net.ipv4.ip_forward=0", "net.ipv4.ip_forward was 0"),
            ("sysctl -qw net.ipv4.conf.roster0.route_localnet=0", "net.ipv4.conf.roster0.route_localnet was 0"),
        ] {
            run(damage);
            let put_back = network.bridge.repair().await.unwrap();
            assert!(put_back.iter().any(|what| what == missing), "{damage}: {put_back:?}");
            assert_eq!(network.bridge.repair().await.unwrap(), [""; 0], "after {damage}");
            assert_eq!(ask(LOCALHOST, 8080).unwrap().0, "a", "after {damage}");
            assert_eq!(within(&neighbour, || ask(WIRE, 8080)).unwrap().0, "a", "after {damage}");
            assert_eq!(ask(address, 80).unwrap().0, "a", "after {damage}");
            assert!(run("nft list chain ip roster guard").contains("drop"), "after {damage}");
        }
    });
}

#[test]
#[ignore = "needs root"]
fn connections_by_a_published_port_outlast_the_repair() {
    on_a_host(|dir| async move {
        let network = Network::open(config(&dir)).await.unwrap();
        let (a, b) = (attach(&network, "a").await, attach(&network, "b").await);
        network.publish(&[tcp(8080, &[(a.address, 90)])]).await.unwrap();
        for damage in ["ip address del 10.42.0.1/24 dev roster0", "ip link set roster0 down"] {
            let clients = [(Path::new("/proc/thread-self/ns/net"), LOCALHOST), (&b.netns, HOST)];
            let lines = clients.map(|(from, address)| Line::open(from, &a.netns, (address, 8080)));
            run(damage);
            network.bridge.repair().await.unwrap();
            // The server sends first, because a packet from the client would recreate the NAT entry.
            for Line(client, server) in lines {
                Line(server, client).converse();
            }
        }
    });
}

#[test]
#[ignore = "needs root"]
fn changes_to_the_rules_of_others_leave_ours_alone() {
    on_a_host(|dir| async move {
        let (network, _, _) = serving(&dir).await;
        let before = run("nft -a list table ip roster");
        run("nft add table ip other");
        assert_eq!(network.bridge.repair().await.unwrap(), [""; 0]);
        assert_eq!(run("nft -a list table ip roster"), before);
    });
}

#[test]
#[ignore = "needs root"]
fn the_network_is_repaired_automatically_after_adoption() {
    on_a_host(|dir| async move {
        let (network, a, neighbour) = serving(&dir).await;
        drop(network);
        let network = Arc::new(Network::open(config(&dir)).await.unwrap());
        let kept = network.clone();
        let keeping = tokio::spawn(async move { kept.keep().await });
        run("ip address del 10.42.0.1/24 dev roster0");
        fs::write(FORWARDING, "0").unwrap();
        until("forwards again", || fs::read_to_string(FORWARDING).unwrap() == "1\n").await;
        until("has its address again", || run("ip address show dev roster0").contains("10.42.0.1/24")).await;
        network.publish(&[tcp(8080, &[(a.address, 80)])]).await.unwrap();
        run("nft flush ruleset");
        until("publishes again", || run("nft list tables").contains("roster")).await;
        assert_eq!(within(&neighbour, || ask(WIRE, 8080)).unwrap().0, "a");
        keeping.abort();
    });
}

#[test]
#[ignore = "needs root"]
fn each_of_many_routes_is_repaired_within_a_few_rounds() {
    on_a_host(|dir| async move {
        let network = Network::open(config(&dir)).await.unwrap();
        let names: Vec<String> = (1..=20).map(|number| format!("net{number}")).collect();
        let stage = Stage::of(names.iter().zip(1..).map(|(name, number)| (name.as_str(), view(number, &[]))).collect());
        network.apply_directory(&stage.0).await.unwrap();
        let routes = run("ip route");
        for number in [1, 2, 3, 20] {
            run(&format!("ip route delete 10.201.{number}.0/24"));
            for _ in 0..3 {
                network.router.repair().await.unwrap();
            }
            assert_eq!(run("ip route"), routes, "route {number}");
        }
        network.remove().await.unwrap();
    });
}

#[test]
#[ignore = "needs root"]
fn a_routing_table_that_overrides_the_routes_is_a_warning_and_causes_no_repair() {
    on_a_host(|dir| async move {
        let (network, _, _) = serving(&dir).await;
        let mut shop = view(1, &[]);
        shop.settings.ipv6 = Some("fd12:3456:789a::/64".parse().unwrap());
        network.apply_directory(&Stage::of(vec![("shop", shop)]).0).await.unwrap();
        run("ip link add vpn0 up type veth peer name vpn1");
        run("ip link set vpn1 up");
        run("ip address add 100.64.0.1/32 dev vpn0");
        run("ip address add fd7a::1/128 dev vpn0 nodad");
        run("ip route add default dev vpn0 table 5200");
        run("ip -6 route add default dev vpn0 table 5200");
        for (change, expected) in [
            ("ip rule add from 100.64.0.1 lookup 5200", None),
            ("ip rule add lookup 5200", Some(("vpn0 in table 5200", "(10.42.0.0/24, 10.201.1.0/24)"))),
            ("ip rule add to 10.42.0.0/24 lookup main", Some(("vpn0 in table 5200", "(10.201.1.0/24)"))),
            ("ip route add blackhole 10.0.0.0/8 table 5200", Some(("rejects packets", "(10.201.1.0/24)"))),
            ("ip rule add to 10.192.0.0/10 lookup main", None),
            ("ip -6 rule add lookup 5200", Some(("vpn0 in table 5200", "fd12:3456:789a::/64"))),
            // The rule of wg-quick.
            ("ip -6 rule add lookup main suppress_prefixlength 0", None),
        ] {
            run(change);
            assert_eq!(network.router.repair().await.unwrap(), [""; 0], "{change}");
            network.search(None).await.unwrap();
            let text = network.warnings().borrow().concat();
            match expected {
                Some((cause, subnets)) => assert!(text.contains(cause) && text.contains(subnets), "{change}: {text}"),
                None => {
                    assert!(!text.contains("overrides"), "{change}: {text}");
                    assert_eq!(ask(LOCALHOST, 8080).unwrap().0, "a", "{change}");
                }
            }
        }
        // The lookup for a missing route also ends in the VPN's table.
        run("ip -6 route delete fd12:3456:789a::/64");
        network.router.repair().await.unwrap();
        assert!(run("ip -6 route").contains("fd12:3456:789a::/64"));
        network.remove().await.unwrap();
    });
}

#[test]
#[ignore = "needs root"]
fn a_repair_that_does_not_last_becomes_a_warning() {
    on_a_host(|dir| async move {
        let (network, _, _) = serving(&dir).await;
        let warnings = network.warnings();
        let keeping = tokio::spawn(async move { network.keep().await });
        for _ in 0..3 {
            fs::write(FORWARDING, "0").unwrap();
            until("forwards again", || fs::read_to_string(FORWARDING).unwrap() == "1\n").await;
        }
        until("warns", || warnings.borrow().concat().contains("do not last (net.ipv4.ip_forward was 0)")).await;
        keeping.abort();
    });
}
