use super::*;

fn text(what: &NetworkFault) -> String {
    rules("roster_fault_3f9a", "roster0", what, None, Duration::from_secs(30))
}

#[test]
fn the_whole_batch() {
    let expected = r#"add table inet roster_fault_3f9a
delete table inet roster_fault_3f9a
table inet roster_fault_3f9a {
 set on { type nf_proto; flags timeout; elements = { ipv4 timeout 30000ms, ipv6 timeout 30000ms }; }
 chain arriving { type filter hook prerouting priority -350;
  meta nfproto != @on accept
  iifname { "lo", "roster0" } accept
  tcp dport 22 accept
  icmpv6 type { nd-router-solicit, nd-router-advert, nd-neighbor-solicit, nd-neighbor-advert } accept
  drop
 }
 chain leaving { type filter hook postrouting priority 350;
  meta nfproto != @on accept
  oifname { "lo", "roster0" } accept
  tcp sport 22 accept
  icmpv6 type { nd-router-solicit, nd-router-advert, nd-neighbor-solicit, nd-neighbor-advert } accept
  drop
 }
}
"#;
    assert_eq!(text(&NetworkFault::Cut(Vec::new())), expected);
}

#[test]
fn one_host_is_cut_off_by_its_addresses() {
    let from = ["192.0.2.7", "2001:db8::7"].map(|address| address.parse().expect("an address")).to_vec();
    let text = text(&NetworkFault::Cut(from));
    assert!(text.contains("  ip saddr { 192.0.2.7 } drop\n  ip6 saddr { 2001:db8::7 } drop\n }\n"), "{text}");
    assert!(text.contains("  ip daddr { 192.0.2.7 } drop\n  ip6 daddr { 2001:db8::7 } drop\n }\n"), "{text}");
}

#[test]
fn a_slow_host_loses_packets_each_way() {
    let slowness = Slowness { loss: 50_000, rate: Some(80_000_000), ..Slowness::default() };
    let text = text(&NetworkFault::Slow(slowness));
    let expected = "  numgen random mod 1000000 < 50000 drop
  limit rate over 10000000 bytes/second burst 1250000 bytes drop
 }
";
    assert_eq!(text.matches(expected).count(), 2, "{text}");
}
