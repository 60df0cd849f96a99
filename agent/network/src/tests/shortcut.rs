//! Busy connections between hosts bypass the VXLAN device. The other host has no shortcut, so its kernel validates the
//! packets.

use std::{
    io::{Read, Write},
    sync::Arc,
    time::Duration,
};

use super::{
    fast_path::{Line, ROUNDS, counter, of_kernel},
    hosts::{CLIENT, WEB, as_agent, replica, stage},
    *,
};

const SERVICE: Ipv4Addr = Ipv4Addr::new(10, 201, 1, 200);

/// The namespaces of two hosts' containers, of this host's router, and of the other host.
struct Places {
    client: PathBuf,
    web: PathBuf,
    router: PathBuf,
    there: PathBuf,
}

async fn two_hosts(dir: &Path) -> (Network, Places) {
    let (network, places) = before_the_shortcut(dir).await;
    network.router.reconcile_fast_path().await.unwrap();
    (network, places)
}

async fn before_the_shortcut(dir: &Path) -> (Network, Places) {
    let there = neighbour(dir).await;
    fs::create_dir(dir.join("there")).unwrap();
    let web = as_agent(&there, &dir.join("there"), |network| async move {
        let mut stage = stage(NEIGHBOUR, WIRE, &[CLIENT]);
        let web = stage.join(&network, "s/web.1", &[("front", WEB[3])]).await;
        network.apply_directory(&stage.0).await.unwrap();
        web
    });
    let network = Network::open(config(dir)).await.unwrap();
    let mut stage = stage(WIRE, NEIGHBOUR, &[WEB]);
    let client = stage.join(&network, "s/client.1", &[("front", CLIENT[3])]).await;
    stage.0.replicas.push(Arc::new(replica("s/web", WEB)));
    network.apply_directory(&stage.0).await.unwrap();
    network.publish(&[tcp(8090, &[(WEB.into(), 90)])]).await.unwrap();
    (network, Places { client, web, router: dir.join("run/router/netns"), there })
}

impl Places {
    fn line(&self) -> Line {
        Line::open(&self.client, &self.web, (SERVICE, 90))
    }

    /// Whether most inbound and most outbound packets bypass the VXLAN device.
    fn skips_the_device(&self, line: &Line) -> [bool; 2] {
        let packets = || {
            let text = of_kernel(&self.router, "dev");
            let fields: Vec<_> = text.split_once("rst0:").unwrap().1.split_whitespace().collect();
            [1, 9].map(|field| fields[field].parse::<u64>().unwrap())
        };
        let before = packets();
        line.converse();
        let after = packets();
        [0, 1].map(|way| after[way] - before[way] < ROUNDS / 2)
    }

    #[track_caller]
    fn assert_shortcut(&self, line: &Line) {
        let release = nix::sys::utsname::uname().unwrap().release().to_string_lossy().into_owned();
        let version: Vec<u32> = release.split(['.', '-']).map_while(|number| number.parse().ok()).collect();
        let [arriving, leaving] = self.skips_the_device(line);
        assert_eq!([arriving, leaving], [version >= vec![7, 3], version >= vec![6, 7]]);
        line.assert_fast(&self.router);
    }
}

/// Adds a firewall rule for the tunnel's port to the table `other`.
fn add_rule(hook: &str, rule: &str) {
    run("nft add table ip other");
    run(&format!("nft add chain ip other {hook} {{ type filter hook {hook} priority 0 ; }}"));
    run(&format!("nft add rule ip other {hook} udp dport 7640 {rule}"));
}

#[test]
#[ignore = "needs root"]
fn busy_connections_take_the_shortcut_whatever_the_network_cards_do() {
    on_a_host(|dir| async move {
        let (_network, places) = two_hosts(&dir).await;
        let Places { client, web, there, .. } = &places;
        // In turn: large packets pass unsegmented; are segmented and checksummed in software; are coalesced again on
        // arrival.
        for features in ["tx on", "tx off rx off", "gro on"] {
            run(&format!("ethtool -K wire {features}"));
            within(there, move || run(&format!("ethtool -K eth0 {features}")));
            places.assert_shortcut(&places.line());
            places.assert_shortcut(&Line::open(web, client, (CLIENT.into(), 90)));
            places.assert_shortcut(&Line::open(there, web, (WIRE, 8090)));
        }
        for netns in [client, web, there] {
            let errors = [("Ip:", "InHdrErrors"), ("Udp:", "InErrors"), ("Tcp:", "InCsumErrors")]
                .map(|(of, name)| counter(netns, of, name));
            assert_eq!(errors, [0; 3]);
        }
    });
}

/// An interface briefly drops all packets when its qdiscs change.
#[test]
#[ignore = "needs root"]
fn the_shortcut_opens_without_a_change_of_queues() {
    on_a_host(|dir| async move {
        let (network, places) = before_the_shortcut(&dir).await;
        let queues = || [run("tc qdisc show"), within(&places.router, || run("tc qdisc show"))];
        let (line, before) = (places.line(), queues());
        network.router.reconcile_fast_path().await.unwrap();
        places.assert_shortcut(&line);
        assert_eq!(queues(), before);
    });
}

#[test]
#[ignore = "needs root"]
fn the_firewall_of_the_host_has_the_last_word_about_the_shortcut() {
    on_a_host(|dir| async move {
        let (_network, places) = two_hosts(&dir).await;
        for hook in ["input", "output"] {
            let line = places.line();
            places.assert_shortcut(&line);
            add_rule(hook, "drop");
            let (from, to) = if hook == "input" { (&line.1, &line.0) } else { (&line.0, &line.1) };
            from.set_nodelay(true).unwrap();
            to.set_read_timeout(Some(Duration::from_millis(500))).unwrap();
            until("nothing to arrive any more", || {
                { from }.write_all(b"?").unwrap();
                { to }.read(&mut [0]).is_err()
            })
            .await;
            run("nft delete table ip other");
        }
    });
}

#[test]
#[ignore = "needs root"]
fn marked_or_rerouted_packets_take_no_shortcut() {
    on_a_host(|dir| async move {
        let (network, places) = two_hosts(&dir).await;
        for rule in ["meta mark set 7", "meta priority set 1:7"] {
            add_rule("output", rule);
            assert_eq!(places.skips_the_device(&places.line()), [false; 2], "{rule}");
            run("nft delete table ip other");
        }

        // As with a VPN, the reverse direction leaves through another interface.
        run(&format!("ip link add vpn type veth peer name vpn netns {}", places.there.display()));
        let set_up = |number: u8| {
            run("ip link set vpn up");
            run(&format!("ip address add 203.0.113.{number}/24 dev vpn"));
            run("sysctl -qw net.ipv4.conf.all.rp_filter=2");
        };
        set_up(1);
        within(&places.there, move || set_up(2));
        run(&format!("ip route add {NEIGHBOUR} via 203.0.113.2"));
        assert_eq!(places.skips_the_device(&places.line()), [false; 2]);
        run("ip link delete vpn");
        places.assert_shortcut(&places.line());

        run("ip link set wire gso_max_segs 32");
        network.router.reconcile_fast_path().await.unwrap();
        assert_eq!(places.skips_the_device(&places.line()), [false; 2]);
    });
}

#[test]
#[ignore = "needs root"]
fn packets_from_unknown_hosts_cannot_enter_a_busy_connection() {
    on_a_host(|dir| async move {
        let (_network, places) = two_hosts(&dir).await;
        // Make packets with three bytes of payload appear to come from another machine.
        within(&places.there, || add_rule("output", "ip length 105 counter ip saddr set 198.51.100.3"));
        let line = places.line();
        line.converse();
        (&line.1).write_all(b"odd").unwrap();
        line.0.set_read_timeout(Some(Duration::from_millis(500))).unwrap();
        assert_eq!((&line.0).read(&mut [0; 3]).unwrap_err().kind(), io::ErrorKind::WouldBlock);
        assert!(!within(&places.there, || run("nft list table ip other")).contains("packets 0 "));
    });
}

#[test]
#[ignore = "needs root"]
fn ecn_marks_reach_both_ends() {
    on_a_host(|dir| async move {
        let (_network, places) = two_hosts(&dir).await;
        within(&places.client, || fs::write("/proc/sys/net/ipv4/tcp_ecn", "1").unwrap());
        let line = places.line();
        places.assert_shortcut(&line);
        within(&places.there, || ["input", "output"].map(|hook| add_rule(hook, "ip ecn ect0 ip ecn set ce")));
        line.converse();
        for netns in [&places.client, &places.web] {
            assert!(counter(netns, "IpExt:", "InCEPkts") >= ROUNDS);
        }
    });
}

#[test]
#[ignore = "needs root"]
fn connections_outlive_the_shortcut() {
    on_a_host(|dir| async move {
        let (network, places) = two_hosts(&dir).await;
        for queue in ["ingress", "clsact"] {
            let line = places.line();
            places.assert_shortcut(&line);
            run(&format!("tc qdisc add dev wire {queue}"));
            network.router.reconcile_fast_path().await.unwrap();
            until("the uplink's own filters to see all packets", || places.skips_the_device(&line) == [false; 2]).await;
            run(&format!("tc qdisc delete dev wire {queue}"));
            network.router.reconcile_fast_path().await.unwrap();
        }
        let line = places.line();
        places.assert_shortcut(&line);
        drop(network);
        until("the shortcut to end with the agent", || places.skips_the_device(&line) == [false; 2]).await;
        line.assert_fast(&places.router);
    });
}
