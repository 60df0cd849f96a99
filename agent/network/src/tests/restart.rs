//! A new agent takes over the published ports of an earlier one.

use super::{fast_path::Line, *};

#[test]
#[ignore = "needs root"]
fn ports_of_a_released_agent_are_replaced_and_keep_their_connections() {
    on_a_host(|dir| async move {
        let a = attach(&Network::open(config(&dir)).await.unwrap(), "a").await;
        serve(&a.netns, 80, "a");
        // Commit 5a6555b has the same base chains, and the rules of all ports in one chain.
        for (port, target) in [(8080, 80), (8081, 80), (9090, 90)] {
            run(&format!("nft add rule ip roster published tcp dport {port} dnat to {}:{target}", a.address));
        }
        let connection = Line::open(Path::new("/proc/thread-self/ns/net"), &a.netns, (HOST, 9090));

        let network = Network::open(config(&dir)).await.unwrap();
        network.bridge.ensure().await.unwrap();
        assert_eq!(ask(HOST, 8081).unwrap().0, "a", "before the agent knows the ports");
        network.publish(&[tcp(8080, &[(a.address, 80)]), tcp(9090, &[(a.address, 90)])]).await.unwrap();
        assert_eq!(ask(HOST, 8080).unwrap().0, "a");
        assert_eq!(ask(HOST, 8081).unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
        connection.converse();
    });
}

#[test]
#[ignore = "needs root"]
fn ports_stay_until_the_new_agent_publishes_and_then_leave_nothing() {
    on_a_host(|dir| async move {
        let port = |address: &str, port| Publication {
            host_ip: Some(address.parse().unwrap()),
            backends6: vec![("fd12::2".parse().unwrap(), 80)],
            ..udp(port, &[([10, 42, 0, 2].into(), 80)])
        };
        let ports = [port("::", 80), port("2001:db8::1", 80), port("::", 81), port("2001:db8::1", 81)];
        let first = Network::open(config(&dir)).await.unwrap();
        first.publish(&ports[..2]).await.unwrap();
        let two = sorted_ruleset();
        first.publish(&ports).await.unwrap();
        let all = sorted_ruleset();

        let second = Network::open(config(&dir)).await.unwrap();
        second.firewall.restore_rules().await.unwrap();
        second.firewall.load_ipv6_rules().await.unwrap();
        assert_eq!(sorted_ruleset(), all);
        second.publish(&ports[..2]).await.unwrap();
        assert_eq!(sorted_ruleset(), two);
    });
}
