//! The address at which other hosts reach this one through the tunnel.

use std::{
    net::{Ipv4Addr, UdpSocket},
    time::Duration,
};

use roster_agent_network::host;
use roster_model::remote::Hosts;

use super::Sessions;

/// Interval between checks whether the host has gained or lost its address.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout for resolving one controller's DNS name.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);

impl<S> Sessions<S> {
    /// Finds the source address of the route to the controllers. The last result stays while their names do not resolve.
    /// A node that has joined no cluster has no controllers, and no tunnel.
    pub(super) async fn find_address(&self, controllers: &[String]) {
        if controllers.is_empty() {
            return;
        }
        let mut found = None;
        for controller in controllers {
            let addresses = tokio::time::timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host(controller)).await;
            let addresses = addresses.into_iter().flatten().flatten();
            found = addresses.filter_map(host::source_toward).find(|address| !address.is_loopback());
            if found.is_some() {
                break;
            }
        }
        // On a controller's own host, the controller's name may resolve only to loopback.
        let uplink = || host::addresses(&self.bridge).ok()?.first()?.parse().ok();
        let mut source = self.source_address.lock();
        *source = found.or(source.filter(|address| !is_lost(*address))).or_else(uplink).or(*source);
    }

    /// Keeps the address up to date; the next heartbeat reports a change. `controllers` are those that it was found for.
    ///
    /// Returns when the host has lost its address and has another, because connections from the old one would only time out.
    pub(super) async fn address_replaced(&self, mut controllers: Vec<String>) {
        loop {
            let before = self.source_address();
            let is_lost = before.is_some_and(is_lost);
            let current = self.membership.controllers();
            if before.is_none() || is_lost || current != controllers {
                self.find_address(&current).await;
                controllers = current;
            }
            if is_lost && self.source_address() != before {
                return;
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    pub(super) fn source_address(&self) -> Option<Ipv4Addr> {
        *self.source_address.lock()
    }

    fn tunnel_address(&self) -> Option<Ipv4Addr> {
        self.advertise.filter(|_| self.has_joined()).or(self.source_address())
    }

    pub(super) fn has_joined(&self) -> bool {
        !self.membership.controllers().is_empty()
    }

    /// The tunnel address reported to the controllers. `None` removes this host from the other hosts' tunnels.
    pub(super) fn tunnel(&self) -> Option<Ipv4Addr> {
        self.tunnel_address().filter(|_| !*self.is_cut_off.borrow())
    }

    pub(super) fn address_warning(&self) -> Option<String> {
        warning(self.has_joined(), self.tunnel_address(), &self.remote.borrow().hosts)
    }
}

/// Whether this host no longer has `address`.
pub(super) fn is_lost(address: Ipv4Addr) -> bool {
    UdpSocket::bind((address, 0)).is_err()
}

/// Why this host's address keeps it out of the tunnel. A cluster of one host needs no tunnel.
fn warning(has_joined: bool, own: Option<Ipv4Addr>, hosts: &Hosts) -> Option<String> {
    let cause = match own {
        _ if hosts.others.is_empty() => return None,
        _ if !has_joined => {
            "its agent has not joined the cluster; run `rctl cluster join TOKEN --agent` there".to_owned()
        }
        None => "it has no IPv4 address".to_owned(),
        Some(own) => {
            let (other, _) = hosts.others.iter().find(|(_, host)| host.address == own && !host.silent)?;
            format!(
                "node {other} has the same address, {own}; set ROSTER_ADVERTISE to an address that only this host has"
            )
        }
    };
    Some(format!("containers on this host and on other hosts cannot reach each other: {cause}"))
}

#[cfg(test)]
mod tests {
    use roster_model::remote::Host;

    use super::*;

    #[test]
    fn a_host_outside_the_tunnel_says_why_if_there_are_other_hosts() {
        let (own, other) = (Ipv4Addr::new(192, 0, 2, 1), Ipv4Addr::new(192, 0, 2, 2));
        assert_eq!(warning(false, None, &Hosts::default()), None);
        let others = [("vm2".parse().unwrap(), Host { address: other, silent: false, key: None })].into();
        let hosts = Hosts { others, ..Hosts::default() };
        assert_eq!(warning(true, Some(own), &hosts), None);
        for (has_joined, own, cause) in [
            (false, None, "has not joined"),
            (true, None, "no IPv4 address"),
            (true, Some(other), "node vm2 has the same address, 192.0.2.2"),
        ] {
            let warning = warning(has_joined, own, &hosts).unwrap();
            assert!(warning.contains(cause), "{warning}");
        }
    }
}
