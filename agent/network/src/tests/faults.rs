//! Network faults, and their automatic expiry.

use std::time::Duration;

use roster_model::{fault::Slowness, id::FaultId, remote::TUNNEL_PORT};
use roster_util::testing::skip;

use super::*;
use crate::NetworkFault;

const LASTS: Duration = Duration::from_millis(700);
const HOUR: Duration = Duration::from_secs(3600);

fn fault(id: &str) -> FaultId {
    id.parse().unwrap()
}

#[test]
#[ignore = "needs root"]
fn a_cut_expires_without_an_agent_and_spares_local_traffic() {
    on_a_host(|dir| async move {
        let network = Network::open(config(&dir)).await.unwrap();
        let (a, b) = (attach(&network, "a").await, attach(&network, "b").await);
        serve(&a.netns, 80, "a");
        network.publish(&[tcp(8080, &[(a.address, 80)])]).await.unwrap();
        let neighbour = neighbour(&dir).await;
        let address = a.address;
        let from_neighbour = || within(&neighbour, || ask(WIRE, 8080));
        assert_eq!(from_neighbour().unwrap().0, "a");

        for from in [vec![], vec![NEIGHBOUR.into()]] {
            let cut = NetworkFault::Cut(from);
            network.faults().check(&fault("1a"), &cut, LASTS).await.unwrap();
            assert_eq!(from_neighbour().unwrap().0, "a", "it was only tried");
            network.faults().begin(&fault("1a"), &cut, Duration::from_secs(3600)).await.unwrap();
            assert_eq!(from_neighbour().unwrap_err().kind(), io::ErrorKind::TimedOut);
            // The host and its containers still reach each other, and the repair leaves the fault alone.
            assert_eq!(network.bridge.repair().await.unwrap(), [""; 0]);
            assert_eq!(ask(LOCALHOST, 8080).unwrap().0, "a");
            assert_eq!(within(&b.netns, move || ask(address, 80)).unwrap().0, "a");
            assert_eq!(network.faults().list().await.unwrap(), [fault("1a")]);
            // Restart the fault with a shorter duration: the kernel alone expires it.
            network.faults().begin(&fault("1a"), &cut, LASTS).await.unwrap();
            until("is reached again", || from_neighbour().is_ok()).await;
        }
        // The next agent removes the leftovers.
        drop(network);
        assert!(run("nft list tables").contains("roster_fault_1a"));
        let network = Network::open(config(&dir)).await.unwrap();
        assert_eq!(network.faults().list().await.unwrap(), []);
        assert!(!run("nft list tables").contains("fault"));
    });
}

/// Runs fully only if the kernel has netem.
#[test]
#[ignore = "needs root"]
fn packets_are_late_for_a_while() {
    on_a_host(|dir| async move {
        let network = Network::open(config(&dir)).await.unwrap();
        let neighbour = neighbour(&dir).await;
        serve(&neighbour, 80, "neighbour");
        let took = || {
            let begun = Instant::now();
            ask(NEIGHBOUR, 80).unwrap();
            begun.elapsed()
        };
        let delay = Duration::from_millis(300);
        let late = NetworkFault::Slow(Slowness { delay, ..Slowness::default() });
        if let Err(refused) = network.faults().check(&fault("1a"), &late, LASTS).await {
            assert!(refused.to_string().starts_with("this kernel has no netem (sch_netem)"), "{refused}");
            assert!(!run("tc qdisc show").contains("f10a"));
            return skip("needs a kernel with netem");
        }
        network.faults().begin(&fault("1a"), &late, HOUR).await.unwrap();
        network.faults().check(&fault("2b"), &late, LASTS).await.unwrap();
        assert!(took() >= delay);
        network.faults().renew(&fault("1a"), LASTS).await.unwrap();
        until("is fast again", || took() < delay).await;
        assert!(run("tc qdisc show").contains("f10a"), "nobody has looked yet");
        assert_eq!(network.faults().list().await.unwrap(), []);
        assert!(!run("tc qdisc show").contains("f10a"));
    });
}

#[test]
#[ignore = "needs root"]
fn faults_end_early_and_go_with_the_network() {
    on_a_host(|dir| async move {
        let network = Network::open(config(&dir)).await.unwrap();
        let slow = |slowness| NetworkFault::Slow(slowness);
        let lossy = slow(Slowness { loss: 1_000_000, rate: Some(8_000), ..Slowness::default() });
        let neighbour = neighbour(&dir).await;
        serve(&neighbour, 80, "neighbour");
        let hour = Duration::from_secs(3600);
        network.faults().begin(&fault("1a"), &lossy, hour).await.unwrap();
        assert_eq!(ask(NEIGHBOUR, 80).unwrap_err().kind(), io::ErrorKind::TimedOut);
        network.faults().end(&fault("1a")).await.unwrap();
        network.faults().end(&fault("1a")).await.unwrap();
        assert_eq!(ask(NEIGHBOUR, 80).unwrap().0, "neighbour");
        network.faults().begin(&fault("3c"), &lossy, hour).await.unwrap();
        network.remove().await.unwrap();
        assert_eq!(run("nft list tables"), "");
    });
}

fn link(peer: Ipv4Addr, slowness: Slowness) -> NetworkFault {
    NetworkFault::Link { peers: vec![peer], port: TUNNEL_PORT, slowness }
}

#[test]
#[ignore = "needs root"]
fn a_renewal_keeps_the_rules_and_does_not_restart_an_expired_link() {
    on_a_host(|dir| async move {
        let network = Network::open(config(&dir)).await.unwrap();
        let (faults, id) = (network.faults(), fault("1a"));
        faults.begin(&id, &link(NEIGHBOUR, Slowness { rate: Some(8_000), ..Slowness::default() }), HOUR).await.unwrap();
        let table = || run("nft --handle list table inet roster_fault_1a");
        let without_elements = || table().lines().filter(|line| line.contains("handle")).collect::<String>();
        let before = without_elements();
        faults.renew(&id, 2 * HOUR).await.unwrap();
        assert!(table().contains("timeout 2h"), "{}", table());
        assert_eq!(without_elements(), before);
        faults.renew(&id, LASTS).await.unwrap();
        until("has expired", || !table().contains("expires")).await;
        faults.renew(&id, HOUR).await.unwrap();
        assert_eq!(faults.list().await.unwrap(), []);
    });
}

/// The neighbour has two addresses, and so stands for two peers.
#[test]
#[ignore = "needs root"]
fn each_link_has_its_own_delay_in_each_direction() {
    on_a_host(|dir| async move {
        let network = Network::open(config(&dir)).await.unwrap();
        let there = neighbour(&dir).await;
        let delayed =
            |peer, millis| link(peer, Slowness { delay: Duration::from_millis(millis), ..Slowness::default() });
        let near = (WIRE, NEIGHBOUR);
        let far = (Ipv4Addr::new(198, 51, 100, 3), Ipv4Addr::new(198, 51, 100, 4));
        run(&format!("ip address add {}/24 dev wire", far.0));
        within(&there, move || run(&format!("ip address add {}/24 dev eth0", far.1)));
        fs::create_dir(dir.join("there")).unwrap();
        for (id, (own, peer), millis) in [("1a", near, 20), ("2b", far, 60), ("3c", far, 5)] {
            match network.faults().begin(&fault(id), &delayed(peer, millis), HOUR).await {
                Err(NetworkError::Delay(DelayError::NoNetem)) => return skip("needs a kernel with netem"),
                result => result.unwrap(),
            }
            let back = delayed(own, millis);
            hosts::as_agent(&there, &dir.join("there"), move |network| async move {
                network.faults().begin(&fault(id), &back, HOUR).await.unwrap();
            });
        }
        // No round trip may be too fast. A busy machine makes some too slow, so one in time is enough.
        let takes = |(own, peer): (Ipv4Addr, Ipv4Addr), port: u16, millis: u128| {
            let client = UdpSocket::bind((own, port)).unwrap();
            let server = within(&there, move || UdpSocket::bind((peer, port)).unwrap());
            let begun = Instant::now();
            for (from, to) in [(&client, &server), (&server, &client)] {
                to.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
                from.send_to(b"x", to.local_addr().unwrap()).unwrap();
                to.recv(&mut [0]).unwrap();
            }
            let took = begun.elapsed().as_millis();
            assert!(took >= millis, "{took} ms to {peer}");
            took < millis + 20
        };
        until("takes 40 ms", || takes(near, TUNNEL_PORT, 40)).await;
        until("takes the longer delay", || takes(far, TUNNEL_PORT, 120)).await;
        until("spares other ports", || takes(far, 80, 0)).await;
        network.faults().end(&fault("1a")).await.unwrap();
        until("is delayed only on the way back", || takes(near, TUNNEL_PORT, 20)).await;
        until("keeps the other link", || takes(far, TUNNEL_PORT, 120)).await;
        network.remove().await.unwrap();
        assert!(!run("tc qdisc show").contains("f10a"));
    });
}
