//! The address at which other hosts reach this controller.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket},
    time::Duration,
};

use nix::{ifaddrs::getifaddrs, net::if_::InterfaceFlags};

use super::{Local, LocalError};

/// Reserved for documentation (RFC 5737), so only the default route leads there.
const BEYOND_DEFAULT_ROUTE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
/// Timeout for resolving one controller's DNS name.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// Name prefixes of the bridges of containers and virtual machines, whose addresses other hosts do not reach.
const LOCAL_BRIDGES: [&str; 6] = ["roster", "docker", "br-", "podman", "cni", "virbr"];

impl Local {
    /// The requested or configured address. Without one, the source address of the route to `controllers`, or else of
    /// the default route.
    pub(super) async fn address(&self, asked: &str, controllers: &[String]) -> Result<String, LocalError> {
        let address = match (asked, self.config.advertised()) {
            ("", Some(configured)) => configured,
            ("", None) => self.detect_address(controllers).await.ok_or(LocalError::NoAddress)?.to_string(),
            (asked, Some(configured)) if asked != configured => {
                return Err(LocalError::OtherAddress { asked: asked.to_owned(), configured });
            }
            (asked, _) => asked.to_owned(),
        };
        match address.rsplit_once(':') {
            Some((host, port)) if !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port != 0) => Ok(address),
            _ => Err(LocalError::BadAddress(address)),
        }
    }

    /// Detects the address, but only if the controller listens on all addresses.
    async fn detect_address(&self, controllers: &[String]) -> Option<SocketAddr> {
        let port = self.config.listen.filter(|listen| listen.ip().is_unspecified() && listen.port() != 0)?.port();
        for controller in controllers {
            let addresses = tokio::time::timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host(controller)).await;
            let mut sources = addresses.into_iter().flatten().flatten().filter_map(source_toward);
            if let Some(source) = sources.find(|source| !source.is_loopback()) {
                return Some((source, port).into());
            }
        }
        Some((source_toward((BEYOND_DEFAULT_ROUTE, port).into())?, port).into())
    }

    /// The host's other IPv4 addresses, with the same port, if `chosen` was detected: one of them may be the right one.
    pub(super) fn other_addresses(&self, asked: &str, chosen: &str) -> Vec<String> {
        let is_detected = asked.is_empty() && self.config.advertised().is_none();
        let Some(chosen) = chosen.parse::<SocketAddr>().ok().filter(|_| is_detected) else { return Vec::new() };
        let interfaces = getifaddrs().inspect_err(|error| tracing::warn!(%error, "cannot list this host's addresses"));
        (interfaces.into_iter().flatten())
            .filter(|interface| interface.flags.contains(InterfaceFlags::IFF_UP))
            .filter(|interface| !LOCAL_BRIDGES.iter().any(|prefix| interface.interface_name.starts_with(prefix)))
            .filter_map(|interface| Some(interface.address?.as_sockaddr_in()?.ip()))
            .filter(|address| !address.is_loopback() && *address != chosen.ip())
            .map(|address| format!("{address}:{}", chosen.port()))
            .collect()
    }
}

/// Sends nothing: connecting a UDP socket only looks the route up.
fn source_toward(destination: SocketAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect(destination).ok()?;
    Some(socket.local_addr().ok()?.ip()).filter(|source| !source.is_unspecified())
}
