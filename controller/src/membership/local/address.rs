//! The address at which other hosts reach this controller, and those that a user gives for its peers.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4, UdpSocket},
    time::Duration,
};

use roster_discovery::interfaces;

use super::{Local, LocalError, LocalRole};
use crate::host::config::host_and_port;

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
        checked(address)
    }

    /// Tries `addresses` for the other controllers. One on this host replaces an own address that the host has lost.
    pub(super) fn try_addresses(&self, addresses: Vec<String>) -> Result<(), LocalError> {
        let LocalRole::Member(_, peers) = &self.here else { return Err(LocalError::NoMember) };
        let addresses = addresses.into_iter().map(checked).collect::<Result<Vec<_>, _>>()?;
        let is_local = |it: &SocketAddrV4| interfaces::with_address(*it.ip()).is_some();
        if let Some(lost) =
            peers.own_address().parse().ok().filter(|own| peers.address_problem().is_some() && !is_local(own))
        {
            let mut given = addresses.iter().filter_map(|address| address.parse::<SocketAddrV4>().ok());
            if let Some(own) = given.find(|it| it.port() == lost.port() && is_local(it)) {
                peers.set_own_address(own.to_string());
            }
        }
        let own = peers.own_address();
        peers.hints().add(addresses.into_iter().filter(|address| *address != own).collect());
        Ok(())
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
        (interfaces::list().into_iter())
            .filter(|entry| !LOCAL_BRIDGES.iter().any(|prefix| entry.interface.starts_with(prefix)))
            .map(|entry| entry.address)
            .filter(|address| *address != chosen.ip())
            .map(|address| format!("{address}:{}", chosen.port()))
            .collect()
    }
}

fn checked(address: String) -> Result<String, LocalError> {
    host_and_port(&address).map_err(|_| LocalError::BadAddress(address))
}

/// Sends nothing: connecting a UDP socket only looks the route up.
fn source_toward(destination: SocketAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect(destination).ok()?;
    Some(socket.local_addr().ok()?.ip()).filter(|source| !source.is_unspecified())
}
