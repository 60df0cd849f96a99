//! Detects conflicts between published ports and other users of those ports on this host.

use std::{collections::BTreeSet, net::SocketAddr, sync::LazyLock};

use roster_agent_network::{HostListeners, Publication, is_loopback_alias};
use roster_model::{assignment::Assignment, cause::Cause, spec::Protocol};
use roster_util::task::blocking;
use tracing::warn;

use super::{LinuxRuntime, failed, no_network};
use crate::{Exposure, RuntimeError};

impl LinuxRuntime {
    /// Fails if a port to publish is in use. Publishing it would silently take the traffic from a host process that
    /// listens on it, and if two programs publish it with NAT rules, one gets no traffic.
    pub(super) async fn ports_are_free(&self, assignment: &Assignment) -> Result<(), RuntimeError> {
        if assignment.ports.is_empty() {
            return Ok(());
        }
        let publishers = self.network.publishers().await;
        let publisher = publishers.map_err(|error| no_network("read the host's NAT rules", &error))?;
        for port in &assignment.ports {
            let protocol = match port.protocol {
                Protocol::Tcp => "tcp",
                Protocol::Udp => "udp",
            };
            let listeners = HostListeners::read(port.protocol);
            let listeners = listeners.map_err(|error| failed("list the host's ports".to_owned(), error))?;
            let owner = if let Some(publisher) = publisher(port.published, port.protocol, port.host_ip) {
                format!("{publisher} already publishes it: stop that")
            } else if let Some(address) = listeners.conflict(port.host_ip, port.published) {
                let protocol = port.protocol;
                blocking(move || describe_listener(address, protocol)).await
            } else {
                continue;
            };
            let cause = Cause::Impossible {
                what: format!("publishing port {}/{protocol}", port.published),
                reason: format!("{owner}, or publish another port"),
            };
            // Transient, because a UDP port may be a client's ephemeral port.
            return Err(RuntimeError { cause, transient: true });
        }
        Ok(())
    }

    /// Returns the ports to forward. A port whose backends are all on other hosts is left out on the addresses where
    /// something on this host uses it, so that, for example, port 22 still reaches this host's own server whatever the
    /// cluster publishes.
    pub(super) async fn forwardable_ports(&self, exposure: &Exposure) -> Vec<Publication> {
        let container_routes = &exposure.directory.remote_hosts.container_routes;
        let is_beyond =
            |port: &Publication| port.backends.iter().all(|(address, _)| container_routes.contains_key(address));
        // Ignore errors here. They are reported where they matter, at the next container start.
        let read = |protocol| HostListeners::read(protocol).unwrap_or_default();
        // Listing UDP sockets walks a large table of the kernel, and most clusters publish no UDP port.
        let (tcp, udp) = (LazyLock::new(|| read(Protocol::Tcp)), LazyLock::new(|| read(Protocol::Udp)));
        let publishers = if exposure.ports.iter().any(is_beyond) { self.network.publishers().await.ok() } else { None };
        let publisher = |port: &Publication| publishers.as_ref()?(port.port, port.protocol, port.host_ip);
        let mut withheld = BTreeSet::new();
        let mut ports = Vec::with_capacity(exposure.ports.len());
        for port in &exposure.ports {
            let listeners = if port.protocol == Protocol::Tcp { &*tcp } else { &*udp };
            let is_on_all_addresses = port.host_ip.is_none_or(|address| address.is_unspecified());
            let is_in_use = if is_on_all_addresses {
                listeners.addresses(port.port).any(|address| address.is_unspecified())
            } else {
                listeners.conflict(port.host_ip, port.port).is_some()
            };
            if is_beyond(port) && (is_in_use || publisher(port).is_some()) {
                withheld.insert((port.port, port.protocol));
                continue;
            }
            ports.push(port.clone());
            for address in listeners.addresses(port.port) {
                if is_on_all_addresses && (is_beyond(port) || is_loopback_alias(address)) {
                    ports.push(port.exemption(address));
                }
            }
        }
        let mut known = self.withheld.lock().await;
        for (port, _) in withheld.difference(&known) {
            warn!("port {port}, which the cluster publishes, is not forwarded on this host: it is already in use");
        }
        *known = withheld;
        ports
    }
}

fn describe_listener(address: SocketAddr, protocol: Protocol) -> String {
    let process = roster_agent_network::listener(address, protocol).ok().flatten();
    let process = process.unwrap_or_else(|| "a process".to_owned());
    if address.ip().is_unspecified() {
        return format!("{process} of this host listens on it: stop that one");
    }
    format!("{process} of this host listens on {address}: stop that one, publish on another address")
}
