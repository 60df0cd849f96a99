//! Rules recorded from the real programs: firewalld 1.3.3 with the bridge in its `trusted` zone (IPv6 rules omitted),
//! and Docker 20.10 with iptables-legacy, publishing port 7070.

use super::*;

const FIREWALLD: &str = include_str!("firewalld.json");
const DOCKER: &str = include_str!("docker.iptables");
const TRUST: &str = "firewall-cmd --permanent --zone=trusted --change-interface=roster0 && firewall-cmd --reload";

/// Whether containers can reach the outside, and whether they can query a DNS server on the host.
fn is_open(ruleset: &str) -> (bool, bool) {
    let others = HostFirewall::read(ruleset.as_bytes(), &scope()).unwrap();
    for barrier in others.barriers.iter().chain(&others.dns_blockers) {
        assert_eq!(barrier.remedy, TRUST);
    }
    (others.barriers.is_empty(), others.dns_blockers.is_empty())
}

fn replaced(ruleset: &str, from: &str, to: &str) -> String {
    assert!(ruleset.contains(from), "{from}");
    ruleset.replace(from, to)
}

#[test]
fn firewalld_is_open_to_what_its_zone_lets_through() {
    assert_eq!(is_open(FIREWALLD), (true, true));
    let in_no_zone = replaced(FIREWALLD, r#""roster0""#, r#""other0""#);
    assert_eq!(is_open(&in_no_zone), (false, false));
    let in_public = |chain: &str| format!(r#""right": "roster0"}}}}, {{"goto": {{"target": "filter_{chain}_public"}}"#);
    let in_trusted = |chain: &str| in_public(chain).replace("public", "trusted");
    let drops = replaced(FIREWALLD, &in_trusted("FWD"), &in_public("FWD"));
    assert_eq!(is_open(&drops), (false, true));
    let drops = replaced(&drops, &in_trusted("IN"), &in_public("IN"));
    assert_eq!(is_open(&drops), (false, false));

    // With `--set-default-zone=trusted`.
    let default = |zone| format!(r#""expr": [{{"goto": {{"target": "filter_FWD_{zone}"}}"#);
    assert_eq!(is_open(&replaced(&in_no_zone, &default("public"), &default("trusted"))), (true, false));
    // As with NetworkManager: the uplink is in the default zone, whose members can reach each other.
    let reject =
        r#"{"rule": {"family": "inet", "table": "firewalld", "chain": "filter_FWD_public", "expr": [{"reject""#;
    let accept =
        format!("{}{}, {{\"accept\": null}}]}}}},\n{reject}", &reject[..reject.len() - 9], is(OUT, r#""eth0""#));
    assert_eq!(is_open(&replaced(&in_no_zone, reject, &accept)), (true, false));
    // A policy for traffic to Docker's containers does not affect outbound traffic.
    let policy =
        accept.replace("eth0", "docker0").replace(r#""accept": null"#, r#""jump": {"target": "filter_FWD_trusted"}"#);
    assert_eq!(is_open(&replaced(&in_no_zone, reject, &policy)), (false, false));
}

#[test]
fn a_reload_of_firewalld_is_no_barrier() {
    let policy = |hook| format!(r#", "type": "filter", "hook": "{hook}", "prio": 9, "policy": "drop""#);
    let reloading = |hook| chain("firewalld_policy_drop", hook, &policy(hook)).replace(r#""ip""#, r#""inet""#);
    assert_eq!(others(&[reloading("input"), reloading("forward")].join(", ")), HostFirewall::default());
}

#[test]
fn a_chain_of_iptables_that_ends_in_a_reject_is_a_barrier() {
    let hook = r#", "type": "filter", "hook": "forward", "prio": 0, "policy": "accept""#;
    let reject = r#"{"counter": {"packets": 0, "bytes": 0}}, {"xt": {"type": "target", "name": "REJECT"}}"#;
    let ends = [chain("filter", "FORWARD", hook), rule("filter", "FORWARD", reject)].join(", ");
    assert!(others(&ends).barriers.pop().unwrap().remedy.starts_with("nft 'insert rule ip filter FORWARD"));
    // firewalld with `FirewallBackend=iptables`.
    let firewalld = [ends, chain("filter", "INPUT_ZONES", "")].join(", ");
    assert_eq!(others(&firewalld).barriers.pop().unwrap().remedy, TRUST);
}

#[test]
fn rules_of_iptables_legacy_are_seen() {
    let read = |v4: &str| HostFirewall::read_legacy(&Saved { v4: v4.to_owned(), ..Saved::default() }, &scope());
    let others = read(DOCKER);
    assert_eq!(others.owner(7070, Protocol::Tcp, None), Some("Docker (iptables-legacy chain nat DOCKER)"));
    assert_eq!(others.owner(80, Protocol::Tcp, None), None);
    let [barrier] = others.barriers.as_slice() else { panic!("{others:?}") };
    assert_eq!(barrier.chain, "iptables-legacy chain filter FORWARD");
    assert_eq!(
        barrier.remedy,
        "iptables-legacy -I DOCKER-USER -i roster0 -j ACCEPT && iptables-legacy -I DOCKER-USER -o roster0 -j ACCEPT"
    );
    let repaired = "-A DOCKER-USER -o roster0 -j ACCEPT\n-A DOCKER-USER -i roster0 -j ACCEPT\n-A DOCKER-USER -j RETURN";
    let repaired = replaced(DOCKER, "-A DOCKER-USER -j RETURN", repaired);
    assert_eq!(read(&repaired).barriers, []);
    // IPv6 has separate commands.
    let v6 = HostFirewall::read_legacy(&Saved { v6: DOCKER.to_owned(), ..Saved::default() }, &scope());
    assert_eq!(v6.owner(7070, Protocol::Tcp, None), None);
    assert!(v6.barriers[0].v6 && v6.barriers[0].remedy.starts_with("ip6tables-legacy -I DOCKER-USER"), "{v6:?}");
}

#[test]
fn options_of_iptables_legacy_have_their_meaning() {
    let saved = |rules: &str| format!("*filter\n:INPUT DROP [0:0]\n:FORWARD ACCEPT [0:0]\n{rules}\nCOMMIT\n");
    let read = |v4| HostFirewall::read_legacy(&Saved { v4, ..Saved::default() }, &scope());
    let blocker = |rules: &str| read(saved(rules)).dns_blockers.pop();
    assert_eq!(
        blocker("").unwrap().remedy,
        "iptables-legacy -I INPUT -i roster0 -p udp --dport 53 -j ACCEPT && \
         iptables-legacy -I INPUT -i roster0 -p tcp --dport 53 -j ACCEPT"
    );
    for closed in [
        "-A INPUT ! -i roster0 -j ACCEPT",
        "-A INPUT -i eth0 -p udp -m udp --dport 53 -j ACCEPT",
        "-A INPUT -s 192.168.0.0/16 -p udp -m udp --dport 53 -j ACCEPT",
        r#"-A INPUT -p udp -m udp --dport 67 -m comment --comment "for \"-i roster0\" -j ACCEPT" -j ACCEPT"#,
        "-A INPUT -i roster0 -j REJECT --reject-with icmp-port-unreachable",
    ] {
        assert!(blocker(closed).is_some(), "{closed}");
    }
    for open in [
        "-A INPUT -i roster+ -j ACCEPT",
        "-A INPUT -m conntrack ! --ctstate INVALID -i roster0 -j ACCEPT",
        "-A INPUT -s 10.42.0.0/16 -j ACCEPT",
        "-A INPUT -p udp -m multiport --dports 22,50:60 -m comment --comment \"all of it\" -j ACCEPT",
    ] {
        assert_eq!(blocker(open), None, "{open}");
    }
    assert_eq!(read(String::new()), HostFirewall::default());
    let rejects = read(saved("-A FORWARD -j REJECT --reject-with icmp-host-prohibited"));
    assert_eq!(
        rejects.barriers[0].remedy,
        "iptables-legacy -I FORWARD -i roster0 -j ACCEPT && iptables-legacy -I FORWARD -o roster0 -j ACCEPT"
    );
}

#[test]
fn the_remedy_for_docker_is_one_that_lasts_where_another_firewall_keeps_rules() {
    let hook = r#", "type": "filter", "hook": "forward", "prio": 0, "policy": "drop""#;
    let docker = [chain("filter", "FORWARD", hook), chain("filter", "DOCKER-USER", "")].join(", ");
    let with = |more: &str| others(&[docker.as_str(), more].join(", ")).barriers.pop().unwrap().remedy;
    assert!(with(&chain("filter", "ufw-user-forward", "")).starts_with("ufw route allow"));
    assert_eq!(
        with(&chain("firewalld", "filter_OUTPUT", "")),
        "firewall-cmd --permanent --direct --add-rule ipv4 filter FORWARD 0 -i roster0 -j ACCEPT && \
         firewall-cmd --permanent --direct --add-rule ipv4 filter FORWARD 0 -o roster0 -j ACCEPT && \
         firewall-cmd --reload"
    );
}
