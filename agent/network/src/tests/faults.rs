//! Network faults, and their automatic expiry.

use std::time::Duration;

use roster_model::{fault::Slowness, id::FaultId};
use roster_util::testing::skip;

use super::*;
use crate::NetworkFault;

const LASTS: Duration = Duration::from_millis(700);

fn fault(id: &str) -> FaultId {
    id.parse().unwrap()
}

#[test]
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
        network.faults().begin(&fault("1a"), &late, 10 * LASTS).await.unwrap();
        assert!(took() >= delay);
        let twice = network.faults().check(&fault("2b"), &late, LASTS).await.unwrap_err();
        assert!(twice.to_string().contains("already"), "{twice}");
        until("is fast again", || took() < delay).await;
        assert!(run("tc qdisc show").contains("f10a"), "nobody has looked yet");
        assert_eq!(network.faults().list().await.unwrap(), []);
        assert!(!run("tc qdisc show").contains("f10a"));
    });
}

#[test]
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
