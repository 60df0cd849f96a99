//! Warns if a range that Roster occupies hides a part of the site's network from a host.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, UdpSocket},
};

use roster_client::Transport;
use roster_ctl_common::error::Error;
use roster_model::subnet::{Claim, Subnet};
use roster_proto::wire;
use roster_views::check::{Check, Finding, Status};

use super::hosts::Reports;

/// The cluster-wide ranges.
struct Ranges {
    pool: Subnet,
    networks: Vec<(String, Subnet)>,
}

pub(super) async fn check(transport: &Transport, reports: &Reports) -> Result<Vec<Finding>, Error> {
    let networks = roster_client::all_networks(&roster_client::networks_over(transport.clone())).await?.networks;
    let pool = reports.status.settings.as_ref().and_then(|settings| settings.subnet_pool.as_ref()?.parse().ok());
    let ranges = Ranges {
        pool: pool.unwrap_or(Subnet::DEFAULT_POOL),
        networks: networks.into_iter().filter_map(|it| Some((it.name, it.subnet.parse().ok()?))).collect(),
    };
    let findings = reports.responding().flat_map(|host| {
        let description = &host.node.description;
        ranges.findings(host.name(), host.state, &description.claims, description.tunnel.and_then(source_address))
    });
    Ok(findings.collect())
}

/// One line for each overlap, with the hosts that have it.
pub(super) fn warnings(findings: Vec<Finding>) -> Vec<String> {
    let mut overlaps: BTreeMap<(String, String), Vec<String>> = BTreeMap::new();
    for finding in findings.into_iter().filter(|finding| finding.status == Status::Warning) {
        overlaps.entry((finding.detail, finding.fix.unwrap_or_default())).or_default().push(finding.host);
    }
    overlaps.into_iter().map(|((detail, fix), hosts)| format!("on {}, {detail}; {fix}", hosts.join(", "))).collect()
}

/// This machine's address on the route to a host. Connecting a UDP socket sends nothing, so any port will do.
fn source_address(host: Ipv4Addr) -> Option<Ipv4Addr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect((host, 1)).ok()?;
    let IpAddr::V4(address) = socket.local_addr().ok()?.ip() else { return None };
    Some(address)
}

impl Ranges {
    fn findings(&self, host: &str, state: &wire::HostState, claims: &[Claim], own: Option<Ipv4Addr>) -> Vec<Finding> {
        let Ok(bridge) = state.bridge_subnet.parse::<Subnet>() else {
            return vec![
                Check::Subnets.skipped(host, format!("its bridge has the invalid subnet {:?}", state.bridge_subnet)),
            ];
        };
        let servers = state.dns_servers.iter().filter_map(|it| it.parse::<Ipv4Addr>().ok());
        let mut used: Vec<(Ipv4Addr, u8, String)> =
            servers.map(|it| (it, 32, format!("the DNS server {it}"))).collect();
        used.extend(own.map(|it| (it, 32, format!("this machine's address {it}"))));
        // An agent reports its own bridge as a route too.
        let routes = claims.iter().filter(|it| (it.address, it.prefix) != (bridge.network(), bridge.prefix()));
        used.extend(routes.map(|it| (it.address, it.prefix, it.to_string())));

        let mut findings = Vec::new();
        let mut compare = |name: &str, subnet: Subnet, fix: &str| {
            if let Some((_, _, what)) = used.iter().find(|(address, prefix, _)| subnet.overlaps(*address, *prefix)) {
                findings.push(Check::Subnets.warning(host, format!("{name} ({subnet}) overlaps {what}"), fix));
            }
        };
        compare(
            "the subnet pool",
            self.pool,
            "choose a range that the site does not use: rctl cluster set subnet-pool=CIDR",
        );
        compare(
            "the bridge",
            bridge,
            "set an unused ROSTER_SUBNET in /etc/roster/roster.env there, and reboot the host",
        );
        for (name, subnet) in &self.networks {
            let fix = "change the subnet pool or the network's `ipam`, then remove the network or its stack and create it again";
            compare(&format!("network {name}"), *subnet, fix);
        }
        if findings.is_empty() { vec![Check::Subnets.passed(host, "")] } else { findings }
    }
}

#[cfg(test)]
mod tests {
    use roster_model::subnet::ClaimKind;

    use super::*;

    #[test]
    fn each_range_that_hides_a_part_of_the_site_gets_a_warning() {
        let networks = vec![("old".to_owned(), "10.192.0.0/20".parse().unwrap())];
        let ranges = Ranges { pool: "172.16.0.0/12".parse().unwrap(), networks };
        let details = |server: &str, route: [u8; 4], own: [u8; 4]| -> Vec<String> {
            let (bridge_subnet, dns_servers) = (Subnet::DEFAULT_BRIDGE.to_string(), vec![server.to_owned()]);
            let state = wire::HostState { bridge_subnet, dns_servers, ..Default::default() };
            let claim = Claim { what: ClaimKind::Route, address: route.into(), prefix: 16, device: "br0".into() };
            ranges.findings("vm1", &state, &[claim], Some(own.into())).into_iter().map(|it| it.detail).collect()
        };
        assert_eq!(details("10.50.0.5", [10, 209, 0, 0], [10, 50, 0, 6]), [""]);
        assert_eq!(
            details("10.192.0.200", [172, 17, 0, 0], [10, 209, 5, 5]),
            [
                "the subnet pool (172.16.0.0/12) overlaps the route 172.17.0.0/16 of br0",
                "the bridge (10.209.0.0/16) overlaps this machine's address 10.209.5.5",
                "network old (10.192.0.0/20) overlaps the DNS server 10.192.0.200",
            ]
        );
    }
}
