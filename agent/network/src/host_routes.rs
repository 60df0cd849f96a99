//! Checks that the host routes the containers' subnets to their bridge.
//!
//! A route can be in the main table and still be unused, because a rule selects another table first, as with some VPN
//! clients. The kernel's own lookup decides here, so tables that apply only to other traffic cause no warning.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
};

use roster_model::{subnet::Subnet, subnet6::Subnet6};

use crate::{
    NetworkError,
    bridge::source_toward,
    ipv6,
    netlink::{MAIN_TABLE, Netlink},
};

/// The maximum number of subnets that a warning names.
const NAMED_SUBNETS: usize = 4;

/// A subnet that the host does not route to the bridge.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Unreachable {
    network: IpAddr,
    prefix: u8,
    /// An address in it that a container could have.
    first: IpAddr,
}

/// `host` is the host's address on the bridge.
pub(crate) fn unreachable<'a>(
    host: Ipv4Addr,
    v4: impl IntoIterator<Item = &'a Subnet>,
    v6: impl IntoIterator<Item = &'a Subnet6>,
) -> Vec<Unreachable> {
    let mut found = Vec::new();
    for subnet in v4.into_iter().filter(|subnet| source_toward(subnet.first()) != Some(host)) {
        found.push(Unreachable {
            network: subnet.network().into(),
            prefix: subnet.prefix(),
            first: subnet.first().into(),
        });
    }
    for subnet in v6.into_iter().filter(|subnet| !ipv6::leads_to_router(subnet, host)) {
        let first = subnet.of(Ipv4Addr::from(1)).into();
        found.push(Unreachable { network: subnet.network().into(), prefix: subnet.prefix(), first });
    }
    found
}

/// The subnets whose route exists but is overridden, so that adding it again would not help, by cause and remedy.
#[derive(Debug, Default)]
pub(crate) struct Overridden(BTreeMap<(String, &'static str), Vec<String>>);

impl Overridden {
    pub(crate) async fn find(netlink: &Netlink, bridge: &str, subnets: &[Unreachable]) -> Result<Self, NetworkError> {
        let mut found = Self::default();
        if subnets.is_empty() {
            return Ok(found);
        }
        let failed = || NetworkError::netlink("look up the host's routes to the containers");
        let Some(bridge) = netlink.link(bridge).await.map_err(failed())? else { return Ok(found) };
        let routes = netlink.destinations(bridge.index).await.map_err(failed())?;
        for subnet in subnets.iter().filter(|subnet| routes.contains(&(subnet.network, subnet.prefix))) {
            let add_rule = match subnet.network {
                IpAddr::V4(_) => "run `ip rule add to SUBNET lookup main` for each, or for the whole subnet pool",
                IpAddr::V6(_) => "run `ip -6 rule add to SUBNET lookup main` for each",
            };
            let problem = match netlink.look_up_route(subnet.first).await.map_err(failed())? {
                // The bridge's address is missing, which a repair restores.
                Some(route) if route.interface == bridge.index => continue,
                Some(route) => {
                    let link = netlink.link_at(route.interface).await.map_err(failed())?;
                    let interface = link.map_or_else(|| "another interface".to_owned(), |link| link.name);
                    match route.table {
                        MAIN_TABLE => (format!("a route to {interface}"), "remove it, or use other subnets"),
                        table => (format!("a route to {interface} in table {table}"), add_rule),
                    }
                }
                None => ("a rule or route that rejects packets".to_owned(), add_rule),
            };
            found.0.entry(problem).or_default().push(format!("{}/{}", subnet.network, subnet.prefix));
        }
        Ok(found)
    }

    pub(crate) fn count(&self) -> usize {
        self.0.values().map(Vec::len).sum()
    }

    pub(crate) fn warnings(self) -> Vec<String> {
        let mut warnings = Vec::new();
        for ((cause, remedy), mut subnets) in self.0 {
            if subnets.len() > NAMED_SUBNETS {
                subnets.truncate(NAMED_SUBNETS);
                subnets.push("and more".to_owned());
            }
            warnings.push(format!(
                "published ports and containers' outgoing connections fail on this host, because {cause} overrides \
                 the routes to the containers' subnets ({}): {remedy}",
                subnets.join(", ")
            ));
        }
        warnings
    }
}
