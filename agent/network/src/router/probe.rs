//! Probes whether other hosts respond through the tunnel, because a firewall that blocks its port does so silently.
//!
//! Each host gets an ICMPv6 echo request at a link-local address derived from its tunnel address. Its kernel replies,
//! whether or not an agent runs there.
//!
//! For example, h2 has containers and is Ready, but its firewall drops the tunnel's port. After [`MAX_MISSED`] probes
//! without a reply, it counts as *unreachable*, and this node's warning names h2 and the port.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddrV6, UdpSocket},
    time::{Duration, Instant},
};

use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};
use roster_model::{collect::CollectBTree, id::NodeId};
use roster_util::task::blocking;

use super::{Router, TunnelError};
use crate::{NetworkError, ipv6_addresses, netns};

/// Total timeout for all replies.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// Consecutive missed replies before a warning. A single lost or late reply means nothing.
const MAX_MISSED: u32 = 3;
/// Maximum number of hosts named in one warning.
const NAMED: usize = 3;

const OPEN_PORT: &str = "allow the port in the firewalls of both hosts, without a condition on the connection's state, \
    or choose another with `rctl cluster set overlay-port=N`. Hosts behind NAT need ROSTER_ADVERTISE";

/// An ICMPv6 echo request (RFC 4443): type, code, checksum (computed by the kernel), identifier and sequence number.
const ECHO: [u8; 8] = [128, 0, 0, 0, 0x72, 0x6f, 0, 1];
const ECHO_REPLY: u8 = 129;

/// The number of consecutive missed replies per host.
pub(super) type Missed = BTreeMap<Ipv4Addr, u32>;

impl Router {
    /// Probes every host that is expected to respond. Returns a warning if one does not, or if this host has no tunnel.
    pub(crate) async fn probe(&self) -> Result<Option<String>, NetworkError> {
        let (hosts, port, netns, tunnel) = {
            let routing = self.routing.lock().await;
            if let Some(TunnelError { why, .. }) = &routing.tunnel_error {
                return Ok(Some(format!("containers on this host and on other hosts cannot reach each other: {why}")));
            }
            let remote_hosts = &routing.directory.remote_hosts;
            let Some((router, tunnel)) = routing.router.as_ref().and_then(|it| Some((it, it.tunnel.as_ref()?))) else {
                return Ok(None);
            };
            // Hosts without containers have no tunnel yet.
            let with_containers: BTreeSet<&Ipv4Addr> = remote_hosts.container_routes.values().collect_set();
            // A host that is `silent` is Down, and needs no second warning. The exception is one whose agent stopped
            // before it got this host's new key: its containers still run, and can no longer be reached.
            let expected = remote_hosts.hosts.iter().filter(|(ip, host)| {
                (!host.silent || routing.may_lack_key.contains(*ip)) && with_containers.contains(ip)
            });
            let hosts: BTreeMap<Ipv4Addr, NodeId> = expected.map(|(ip, host)| (*ip, host.node.clone())).collect_map();
            let failed = NetworkError::file("use the network namespace of", self.config.router_directory());
            (hosts, remote_hosts.port, router.netns.file.try_clone().map_err(failed)?, tunnel.index())
        };
        if hosts.is_empty() || !ipv6_addresses::has_ipv6() {
            return Ok(None);
        }
        let asked: BTreeSet<Ipv4Addr> = hosts.keys().copied().collect_set();
        let answered = blocking(move || ping_hosts(&netns, tunnel, &asked)).await;
        let answered = answered.map_err(NetworkError::file("probe other hosts through", super::tunnel::DEVICE))?;
        let mut routing = self.routing.lock().await;
        let missed = hosts.keys().filter(|host| !answered.contains(host));
        routing.missed =
            missed.map(|host| (*host, routing.missed.get(host).map_or(1, |count| count + 1))).collect_map();
        routing.may_lack_key.retain(|host| hosts.contains_key(host) && !answered.contains(host));
        routing.has_responded.retain(|host| hosts.contains_key(host));
        routing.has_responded.extend(&answered);
        let unreachable = routing.missed.iter().filter(|(_, count)| **count >= MAX_MISSED);
        let unreachable = unreachable.filter_map(|(host, _)| Some((host, hosts.get(host)?)));
        Ok(describe_unreachable(unreachable, port, &routing.may_lack_key, &routing.has_responded))
    }
}

fn describe_unreachable<'a>(
    unreachable: impl Iterator<Item = (&'a Ipv4Addr, &'a NodeId)> + Clone,
    port: u16,
    may_lack_key: &BTreeSet<Ipv4Addr>,
    has_responded: &BTreeSet<Ipv4Addr>,
) -> Option<String> {
    let remedy = match unreachable.clone().find(|(address, _)| may_lack_key.contains(*address)) {
        Some((_, node)) => format!(
            "This host has rotated its WireGuard key, which {node} gets only while its agent runs: start that agent \
             if it is stopped. Otherwise, {OPEN_PORT}"
        ),
        // A host that was switched off is not Down yet. Only one side of an injected partition knows about the fault.
        None if unreachable.clone().all(|(address, _)| has_responded.contains(address)) => {
            "It worked before: check that the host is on and connected, and see `rctl fault ls`. If it stays Ready, \
             `rctl cluster check` finds the cause"
                .to_owned()
        }
        None => format!("Unless `rctl fault ls` shows the cause, {OPEN_PORT}"),
    };
    let all: Vec<String> = unreachable.map(|(address, node)| format!("{node} ({address})")).collect();
    let named = all.iter().take(NAMED).cloned().collect::<Vec<_>>().join(", ");
    let others = match all.len().saturating_sub(NAMED) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    (!all.is_empty()).then(|| {
        format!(
            "containers on this host cannot reach those on {named}{others}: no response on UDP port {port}. {remedy}"
        )
    })
}

/// Pings the hosts and returns those that reply in time.
fn ping_hosts(netns: &File, tunnel: u32, hosts: &BTreeSet<Ipv4Addr>) -> io::Result<BTreeSet<Ipv4Addr>> {
    let socket = netns::within(netns, || {
        socket(AddressFamily::Inet6, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::IcmpV6)
    })?;
    let socket = UdpSocket::from(socket?);
    for host in hosts {
        // A failed send counts as a missed reply.
        let _ = socket.send_to(&ECHO, SocketAddrV6::new(ipv6_addresses::next_hop(*host), 0, 0, tunnel));
    }
    let by_hop: BTreeMap<IpAddr, Ipv4Addr> =
        hosts.iter().map(|host| (ipv6_addresses::next_hop(*host).into(), *host)).collect_map();
    let deadline = Instant::now() + PROBE_TIMEOUT;
    let mut answered = BTreeSet::new();
    let mut buffer = [0; 64];
    while answered.len() < hosts.len() {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            break;
        }
        socket.set_read_timeout(Some(left))?;
        match socket.recv_from(&mut buffer) {
            Ok((length, from)) if length >= ECHO.len() && buffer[0] == ECHO_REPLY => {
                answered.extend(by_hop.get(&from.ip()));
            }
            Ok(_) => {}
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut) => break,
            Err(error) => return Err(error),
        }
    }
    Ok(answered)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_names_a_host_that_may_have_missed_a_key_rotation() {
        let (address, node) = (Ipv4Addr::new(192, 0, 2, 2), "vm2".parse().unwrap());
        let text = |may_lack_key| {
            describe_unreachable([(&address, &node)].into_iter(), 7640, &may_lack_key, &BTreeSet::new()).unwrap()
        };
        assert!(text(BTreeSet::new()).contains(
            "no response on UDP port 7640. Unless `rctl fault ls` shows the cause, allow the port in the firewalls"
        ));
        assert!(text([address].into()).contains("WireGuard key, which vm2 gets only while its agent runs"));
    }

    #[test]
    fn the_warning_does_not_blame_firewalls_for_a_host_that_has_responded_before() {
        let (address, node) = (Ipv4Addr::new(192, 0, 2, 2), "vm2".parse().unwrap());
        let text =
            describe_unreachable([(&address, &node)].into_iter(), 7640, &BTreeSet::new(), &[address].into()).unwrap();
        assert!(text.contains("check that the host is on") && !text.contains("firewall"), "{text}");
    }
}
