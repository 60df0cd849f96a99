use super::*;
use crate::{
    directory,
    netfilter::Netfilter,
    nft,
    tests::host::{on_a_host, run, sorted_ruleset},
};

fn uplink() -> Uplink {
    Uplink { host: Ipv4Addr::new(10, 209, 0, 1), subnet: "10.209.0.0/16".parse().unwrap() }
}

fn ip(last: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 1, 0, last)
}

fn settings(subnet: &str, internal: bool) -> NetworkSettings {
    let subnet: Subnet = subnet.parse().unwrap();
    NetworkSettings { subnets: vec![subnet], gateway: subnet.gateway(), internal, mtu: None, ipv6: None }
}

fn target(behind: &[u8], affinity: bool) -> directory::Target {
    directory::Target { containers: behind.iter().copied().map(ip).collect(), affinity, is_held: false }
}

fn rules(targets: &[(u8, &[u8])]) -> Rules {
    let networks = [settings("10.1.0.0/24", false), settings("10.2.0.0/24", true)];
    let targets = targets.iter().map(|(address, behind)| (ip(*address), target(behind, false)));
    Rules::new(uplink(), &networks, &targets.collect(), &RemoteHosts::default())
}

#[test]
fn a_change_contains_only_the_differences() {
    let before = rules(&[(200, &[2]), (201, &[3, 4]), (202, &[5]), (203, &[])]);
    let after = rules(&[(200, &[2]), (201, &[3]), (202, &[5, 6]), (204, &[])]);
    let expected = "\
delete element ip roster self { 10.1.0.4 . 10.1.0.4 }
add element ip roster self { 10.1.0.6 . 10.1.0.6 }
delete element ip roster virtual { 10.1.0.203 }
add element ip roster virtual { 10.1.0.204 }
add chain ip roster to_10_1_0_201
flush chain ip roster to_10_1_0_201
add rule ip roster to_10_1_0_201 dnat to 10.1.0.3
add chain ip roster to_10_1_0_202
flush chain ip roster to_10_1_0_202
add rule ip roster to_10_1_0_202 dnat to numgen inc mod 2 map { 0 : 10.1.0.5, 1 : 10.1.0.6 }
add rule ip roster to_10_1_0_202 dnat to 10.1.0.5
";
    assert_eq!(before.to(&after), expected);
    assert_eq!(after.to(&after), "");
}

#[test]
#[ignore = "needs root"]
fn the_kernel_takes_a_change_as_nft_would_have_made_it() {
    on_a_host(async |_| {
        let mut network = settings("10.1.0.0/24", false);
        network.ipv6 = Some("fd12::/64".parse().unwrap());
        let rules = |hosts: &[u8], targets: &[(u8, &[u8], bool)]| {
            let host = directory::Host { node: "other".parse().unwrap(), silent: false, key: None };
            let hosts = hosts.iter().map(|last| (Ipv4Addr::new(192, 0, 2, *last), host.clone())).collect();
            let targets = targets.iter().map(|(address, behind, affinity)| (ip(*address), target(behind, *affinity)));
            Rules::new(uplink(), [&network], &targets.collect(), &RemoteHosts { hosts, ..RemoteHosts::default() })
        };
        let netfilter = Netfilter::open().unwrap();
        let stages = [
            rules(&[2], &[(200, &[2], false), (201, &[3, 4], false), (202, &[5], false), (203, &[], false)]),
            rules(&[2, 3], &[(200, &[2], false), (201, &[3], false), (202, &[5, 6, 7], true), (204, &[], false)]),
            rules(&[3, 4], &[(201, &[3, 4, 8], false), (202, &[6, 7], true), (204, &[9], false)]),
            rules(&[], &[]),
        ];
        nft::load(&stages[0].full(false)).await.unwrap();
        for (before, after) in stages.iter().zip(&stages[1..]) {
            apply(&netfilter, &before.edits(after).unwrap()).unwrap();
            let changed = sorted_ruleset();
            // Applying the same edits again must fail and change nothing.
            let again = apply(&netfilter, &before.edits(after).unwrap());
            assert!(again.is_err() && sorted_ruleset() == changed, "{again:?}");
            nft::load(&after.full(true)).await.unwrap();
            assert_eq!(changed, sorted_ruleset());
        }
    });
}

#[test]
#[ignore = "needs root"]
fn the_kernel_takes_new_networks_and_large_services() {
    on_a_host(async |_| {
        let with_ipv6 = |v4, v6: &str| NetworkSettings { ipv6: Some(v6.parse().unwrap()), ..settings(v4, false) };
        let mut networks = [with_ipv6("10.1.0.0/16", "fd12::/64"), with_ipv6("10.2.0.0/24", "fd13::/64")];
        networks[1].subnets.push("10.3.0.0/22".parse().unwrap());
        let containers = (0..5_000).map(|number| Ipv4Addr::from(0x0a01_0100 + number)).collect();
        let targets = [(ip(200), directory::Target { containers, affinity: false, is_held: false })].into();
        let before = Rules::new(uplink(), &networks[..1], &Targets::new(), &RemoteHosts::default());
        let after = Rules::new(uplink(), &networks, &targets, &RemoteHosts::default());
        nft::load(&before.full(false)).await.unwrap();
        apply(&Netfilter::open().unwrap(), &before.edits(&after).unwrap()).unwrap();
        // nft lists concatenations in the order of the kernel's hash table.
        let words = || {
            let mut words: Vec<String> = sorted_ruleset().split([' ', ',', '\n', '\t']).map(Into::into).collect();
            words.sort();
            words
        };
        let changed = words();
        assert!(run("nft list set ip roster together").contains("10.2.0.0/24 . 10.3.0.0/22"));
        nft::load(&after.full(true)).await.unwrap();
        assert!(changed == words());
        assert_eq!(after.edits(&before), None, "removing a network needs nft");
    });
}

#[test]
#[ignore = "needs root"]
fn the_kernel_takes_removed_and_internal_networks_as_in_a_new_table() {
    on_a_host(async |_| {
        let stages: [&[(u8, bool)]; 5] =
            [&[(2, true)], &[(2, true), (3, true)], &[(2, false), (3, true)], &[(2, false)], &[]];
        let stages = stages.map(|others| {
            let network = |(number, internal): &(u8, bool)| NetworkSettings {
                ipv6: Some(format!("fd1{number}::/64").parse().unwrap()),
                ..settings(&format!("10.{number}.0.0/24"), *internal)
            };
            let networks: Vec<_> = [(1, false)].iter().chain(others).map(network).collect();
            Rules::new(uplink(), &networks, &[(ip(200), target(&[2], false))].into(), &RemoteHosts::default())
        });
        nft::load(&stages[0].full(false)).await.unwrap();
        for (before, after) in stages.iter().zip(&stages[1..]) {
            nft::load(&before.to(after)).await.unwrap();
            let changed = sorted_ruleset();
            nft::load(&after.full(true)).await.unwrap();
            assert_eq!(changed, sorted_ruleset());
        }
    });
}

#[test]
fn the_gateway_leads_to_the_host_except_on_internal_networks() {
    let text = Rules::none(uplink()).to(&rules(&[]));
    assert!(text.contains("together { 10.1.0.0/24 . 10.1.0.0/24, 10.2.0.0/24 . 10.2.0.0/24 }"), "{text}");
    let rules: Vec<_> = text.lines().filter_map(|line| line.strip_prefix("add rule ip roster ")).collect();
    assert_eq!(rules, ["to_10_1_0_1 dnat to 10.209.0.1", "to_169_254_1_1 dnat to 10.209.0.1"]);
}

#[test]
fn ipv6_backends_and_client_affinity_are_rendered() {
    let mut network = settings("10.1.0.0/24", false);
    network.ipv6 = Some("fd12::/64".parse().unwrap());
    let targets = |affinity| [(ip(200), target(&[2, 3], affinity))].into();
    let rules = |affinity| Rules::new(uplink(), [&network], &targets(affinity), &RemoteHosts::default());
    let change = rules(false).to(&rules(true));
    let (v4, v6) = change.split_at(change.find("add chain ip6").unwrap());
    let spread = "dnat to jhash ip saddr mod 2 seed 0x726f7374 map { 0 : 10.1.0.2, 1 : 10.1.0.3 }\n";
    assert!(v4.contains(&format!("add rule ip roster to_10_1_0_200 {spread}")), "{v4}");
    let spread = "dnat to jhash ip6 saddr mod 2 seed 0x726f7374 map { 0 : fd12::a01:2, 1 : fd12::a01:3 }\n";
    assert!(v6.contains(&format!("add rule ip6 roster to_fd12__a01_c8 {spread}")), "{v6}");
    let without = Rules::new(uplink(), [&settings("10.1.0.0/24", false)], &targets(true), &RemoteHosts::default());
    assert!(rules(true).to(&without).ends_with("delete table ip6 roster\n"));
}

#[test]
fn a_flow_is_stale_once_its_container_has_left() {
    let flow = |to, answers| Flow {
        from: (ip(9).into(), 1),
        to: (ip(to).into(), 53),
        answers: (ip(answers).into(), 53),
        answered: (ip(9).into(), 1),
    };
    let table = rules(&[(200, &[2, 3])]);
    assert!(table.is_stale_flow(&flow(200, 4)) && table.is_stale_flow(&flow(200, 200)));
    assert!(!table.is_stale_flow(&flow(200, 3)) && !table.is_stale_flow(&flow(8, 8)));
}

#[test]
fn conntrack_is_scanned_only_when_a_change_may_make_flows_stale() {
    let before = rules(&[(200, &[2, 3]), (201, &[])]);
    let strands = |targets: &[(u8, &[u8])]| before.makes_flows_stale(&rules(targets));
    assert!(!strands(&[(200, &[2, 3, 4]), (201, &[5])]), "more containers take nothing from anyone");
    assert!(strands(&[(200, &[2, 4])]), "one has left");
    assert!(strands(&[(200, &[2, 3]), (202, &[])]), "the address may have been a container's");
}
