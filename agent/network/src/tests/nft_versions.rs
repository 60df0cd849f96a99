//! The rules must load with every nft from 1.0.2 on. `tests/nft` runs all network tests with a newer one; the tests here
//! cover the keywords of versions that no stable Debian release has.

use std::time::Duration;

use rtnetlink::packet_core::{DefaultNla, NLM_F_CREATE};
use serde_json::Value;

use super::{hosts::stage, *};
use crate::netfilter::{IPV4, Message, Netfilter};

/// Refused as names by nft 1.0.2, but not by 1.0.6.
const KEYWORDS_OF_1_0_2: &str = "ackseq addr chains checksum code counters cpi doff dport dscp frag-off fully-random \
    gateway group hdrlength icmpx id json last-entry length ll max-delay maxseg memory more-fragments mrt mss mtu name \
    nexthdr nh option options param-problem performance persistent port prefix protocol quotas reserved reserved2 rules \
    sack-perm sack-permitted sequence sets sid spi sport tables tag timestamp to trace ttl urgptr version vm window with \
    wscale xml";
/// Refused as a name by nft 1.1.7, but not by 1.1.3.
const KEYWORD_OF_1_1_7: &str = "tunnel";

/// The names of all tables, chains, sets, maps and counters in this thread's network namespace.
fn declared_names() -> BTreeSet<String> {
    let ruleset: Value = serde_json::from_str(&run("nft -j list ruleset")).unwrap();
    let objects = ruleset["nftables"].as_array().unwrap().iter().flat_map(|entry| entry.as_object().unwrap().values());
    objects.filter_map(|object| Some(object["name"].as_str()?.to_owned())).collect()
}

#[test]
#[ignore = "needs root"]
fn no_name_in_the_rules_is_a_keyword_of_another_nft() {
    on_a_host(|dir| async move {
        neighbour(&dir).await;
        let network = Network::open(config(&dir)).await.unwrap();
        let mut stage = stage(WIRE, NEIGHBOUR, &[]);
        stage.join(&network, "s/web.1", &[("front", 11)]).await;
        stage.join(&network, "s/web.2", &[("front", 12)]).await;
        network.apply_directory(&stage.0).await.unwrap();
        network.publish(&[tcp(8080, &[([10, 201, 1, 11].into(), 80)])]).await.unwrap();
        network.count_requests(&[task("s-web-1")].into()).await.unwrap();
        let cut = NetworkFault::Cut(vec![NEIGHBOUR.into()]);
        network.faults().begin(&"1a".parse().unwrap(), &cut, Duration::from_secs(60)).await.unwrap();

        let names = &declared_names() | &within(&dir.join("run/router/netns"), declared_names);
        // One from each table: the host's two, a fault's, the router's and the request counters'.
        for expected in ["strangers", "loopback", "arriving", "host_marks", "asked"] {
            assert!(names.contains(expected), "{expected} is not among {names:?}");
        }
        let keywords = KEYWORDS_OF_1_0_2.split(' ').chain([KEYWORD_OF_1_1_7]);
        let clashes: Vec<&str> = keywords.filter(|keyword| names.contains(*keyword)).collect();
        assert_eq!(clashes, [""; 0]);
    });
}

#[test]
#[ignore = "needs root"]
fn the_chain_that_a_released_agent_named_with_a_keyword_is_deleted() {
    on_a_host(|dir| async move {
        let network = Network::open(config(&dir)).await.unwrap();
        network.publish(&[]).await.unwrap();
        let chain = "add chain ip roster old { type filter hook output priority -300; }";
        nft::load(&format!("{chain}\nadd rule ip roster old udp dport 7640 notrack\n")).await.unwrap();
        rename_chain("old", KEYWORD_OF_1_1_7);
        let mut names = declared_names();
        assert!(names.remove(KEYWORD_OF_1_1_7), "{names:?}");

        Network::open(config(&dir)).await.unwrap();
        assert_eq!(declared_names(), names);
    });
}

/// Renames a chain over netlink, because this host's nft may refuse the new name. The numbers are from
/// linux/netfilter/nf_tables.h.
fn rename_chain(from: &str, to: &str) {
    const NFT_MSG_NEWCHAIN: u16 = 3;
    let listed: Value = serde_json::from_str(&run(&format!("nft -j list chain ip roster {from}"))).unwrap();
    let handle = listed["nftables"][1]["chain"]["handle"].as_u64().unwrap();
    let values = [b"roster\0".to_vec(), handle.to_be_bytes().to_vec(), [to.as_bytes(), &[0]].concat()];
    let attributes = (1..).zip(values).map(|(kind, value)| DefaultNla::new(kind, value)).collect();
    let message = Message { kind: nft::kind(NFT_MSG_NEWCHAIN), flags: NLM_F_CREATE, family: IPV4, attributes };
    Netfilter::open().unwrap().change(nft::SUBSYSTEM, &[message]).unwrap();
}
