//! Follows this controller's address when the host gets another one, as from DHCP.
//!
//! Only an address that the host once had is replaced. A configured address, a DNS name and a public address behind
//! NAT stay as they are.

use std::{
    fs, io,
    net::{Ipv4Addr, SocketAddrV4, UdpSocket},
    path::Path,
    time::Duration,
};

use roster_discovery::interfaces::{self, InterfaceAddress};
use roster_util::atomic::{self, Durability};

use crate::peers::Peers;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Never returns. `file` keeps the name of the interface that has the address.
pub(crate) async fn follow(peers: &Peers, file: &Path) {
    let mut interface = match fs::read_to_string(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        read => read.map_err(|error| tracing::warn!(%error, "cannot read {}", file.display())).ok(),
    };
    let mut confirmed = None;
    let mut checks = tokio::time::interval(CHECK_INTERVAL);
    checks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        checks.tick().await;
        let Ok(own) = peers.own_address().parse::<SocketAddrV4>() else { continue };
        // Binding is much cheaper than listing the interfaces.
        if own.ip().is_loopback() || confirmed == Some(own) && UdpSocket::bind((*own.ip(), 0)).is_ok() {
            continue;
        }
        let all = interfaces::list();
        let found = current(*own.ip(), interface.as_deref(), &all);
        let has_moved = found.is_some_and(|found| found.address != *own.ip());
        let is_configured = peers.me().address.is_some();
        peers.set_address_problem(match (found, &interface) {
            (Some(found), _) if has_moved && is_configured && found.is_in_subnet(*own.ip()) => Some(format!(
                "its address is configured as {own}, but the host has {}: correct or remove \
                 ROSTER_CONTROLLER_ADVERTISE in /etc/roster/roster.env, and restart roster-controller",
                found.address
            )),
            (None, Some(interface)) if !is_configured => Some(format!(
                "the host no longer has the address {own}, and {interface} has no other: repair the host's network, or \
                 run `rctl cluster join --at ADDRESSES` there with the addresses of all controllers"
            )),
            _ => None,
        });
        let Some(found) = found.filter(|_| !(has_moved && is_configured)) else { continue };
        let address = SocketAddrV4::new(found.address, own.port());
        confirmed = Some(address);
        peers.set_own_address(address.to_string());
        if interface.as_ref() != Some(&found.interface) {
            interface = Some(found.interface.clone());
            if let Err(error) = atomic::write(file, found.interface.as_bytes(), 0o600, Durability::PowerCut) {
                tracing::warn!(%error, "cannot write {}: an address in another subnet will not be found", file.display());
            }
        }
    }
}

/// The address that takes the place of `last`. Never simply that of the default route: the cluster's interface may be a
/// VPN or a second network card that is not up yet.
fn current<'a>(last: Ipv4Addr, interface: Option<&str>, all: &'a [InterfaceAddress]) -> Option<&'a InterfaceAddress> {
    // A host without a DHCP lease may give itself a link-local address.
    let leased = || all.iter().filter(|entry| !entry.address.is_link_local());
    let on_link = || leased().filter(|entry| interface.is_none_or(|name| entry.interface == name));
    (all.iter().find(|entry| entry.address == last))
        .or_else(|| on_link().find(|entry| entry.is_in_subnet(last)))
        .or_else(|| interface.and(on_link().next()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_address_on_the_clusters_link_replaces_a_lost_one() {
        let all = [("eth0", "10.0.2.15"), ("eth1", "192.0.2.21"), ("eth1", "192.0.2.22"), ("eth2", "169.254.3.4")].map(
            |(interface, address)| InterfaceAddress {
                interface: interface.to_owned(),
                address: address.parse().unwrap(),
                netmask: Ipv4Addr::new(255, 255, 255, 0),
            },
        );
        for (case, last, interface, expected) in [
            ("unchanged", "192.0.2.22", Some("eth1"), Some("192.0.2.22")),
            ("no interface recorded yet", "192.0.2.1", None, Some("192.0.2.21")),
            ("renamed interface", "192.0.2.21", Some("ens4"), Some("192.0.2.21")),
            ("VPN inside the subnet of another interface", "192.0.2.1", Some("wg0"), None),
            ("another subnet", "198.51.100.1", Some("eth1"), Some("192.0.2.21")),
            ("NAT", "203.0.113.7", None, None),
            ("VPN not up yet", "198.51.100.1", Some("wg0"), None),
            ("no lease yet", "198.51.100.1", Some("eth2"), None),
        ] {
            let found = current(last.parse().unwrap(), interface, &all).map(|entry| entry.address.to_string());
            assert_eq!(found.as_deref(), expected, "{case}");
        }
    }
}
