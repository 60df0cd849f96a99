//! Published ports that something else of this host has.

use std::collections::BTreeSet;

use roster_model::{assignment::Assignment, cause::Cause, spec::Protocol};
use tracing::warn;

use super::{LinuxRuntime, failed, no_network};
use crate::{
    network,
    runtime::{Exposure, Publication, RuntimeError},
};

impl LinuxRuntime {
    /// A published port goes before whatever of the host listens on it, which would be cut off without a word; and of two
    /// that publish it by rules, one gets nothing.
    pub(super) async fn ports_are_free(&self, assignment: &Assignment) -> Result<(), RuntimeError> {
        for port in &assignment.ports {
            let protocol = match port.protocol {
                Protocol::Tcp => "tcp",
                Protocol::Udp => "udp",
            };
            let listens = network::listening(port.published, port.protocol);
            let publisher = self.network.publisher(port.published, port.protocol, port.host_ip).await;
            let owner = match publisher.map_err(|error| no_network("look at the host's rules", &error))? {
                Some(publisher) => format!("{publisher} already publishes it: end that"),
                None if listens.map_err(|error| failed("look at the host's ports".to_owned(), error))? => {
                    let listener = network::listener(port.published, port.protocol).ok().flatten();
                    let listener = listener.unwrap_or_else(|| "a process".to_owned());
                    format!("{listener} of this host listens on it: stop that one")
                }
                None => continue,
            };
            let cause = Cause::Impossible {
                what: format!("publishing port {}/{protocol}", port.published),
                reason: format!("{owner}, or publish another port"),
            };
            // A UDP port may be a client's, for a moment only.
            return Err(RuntimeError { cause, transient: true });
        }
        Ok(())
    }

    /// All ports but those that lead to other hosts alone while something here has them: whoever asks this host for port 22
    /// goes on finding its own server, whatever the cluster publishes there.
    pub(super) async fn passable(&self, exposure: &Exposure) -> Vec<Publication> {
        let ways = &exposure.directory.beyond.ways;
        let is_beyond = |port: &Publication| port.backends.iter().all(|(address, _)| ways.contains_key(address));
        if !exposure.ports.iter().any(is_beyond) {
            return exposure.ports.clone();
        }
        // What cannot be looked at is told where it matters, with the next container.
        let listening = |protocol| network::listening_ports(protocol).unwrap_or_default();
        let (tcp, udp) = (listening(Protocol::Tcp), listening(Protocol::Udp));
        let mut withheld = BTreeSet::new();
        let mut ports = Vec::with_capacity(exposure.ports.len());
        for port in &exposure.ports {
            let sockets = if port.protocol == Protocol::Tcp { &tcp } else { &udp };
            match is_beyond(port) && (sockets.contains(&port.port) || self.has_publisher(port).await) {
                true => _ = withheld.insert((port.port, port.protocol)),
                false => ports.push(port.clone()),
            }
        }
        let mut known = self.withheld.lock().await;
        for (port, _) in withheld.difference(&known) {
            warn!("port {port}, which the cluster publishes, is not answered on this host: something else here has it");
        }
        *known = withheld;
        ports
    }

    async fn has_publisher(&self, port: &Publication) -> bool {
        let publisher = self.network.publisher(port.port, port.protocol, port.host_ip).await;
        publisher.is_ok_and(|publisher| publisher.is_some())
    }
}
