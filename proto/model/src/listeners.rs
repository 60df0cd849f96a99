//! Where a replica listens, and what that requires of its replacement.

use std::{collections::BTreeSet, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{
    collect::CollectBTree,
    id::Version,
    published_port::PublishedPort,
    spec::{ExposedPort, HTTP_PORT, HTTPS_PORT, Protocol},
};

/// How long any replica may take to listen. A replacement also gets twice the time that its predecessor took.
pub const LISTEN_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout if the predecessor's start was not observed.
const UNKNOWN_START_TIMEOUT: Duration = Duration::from_secs(120);
/// The predecessor may have been late because it waited for something else, so its time counts only up to these limits.
const MAX_REQUIRED_TIMEOUT: Duration = Duration::from_secs(1800);
const MAX_OPTIONAL_TIMEOUT: Duration = Duration::from_secs(300);

/// The standard ports of FTP, SSH, Telnet, mail, DNS, LDAP, SMB, databases and message brokers.
const OTHER_PROTOCOLS: [u16; 22] =
    [21, 22, 23, 25, 53, 110, 143, 389, 445, 465, 587, 636, 993, 995, 1433, 1883, 3306, 5432, 5672, 6379, 11211, 27017];

/// The sockets of a container that other containers can reach.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listeners {
    /// Only published and exposed ports, because programs also listen on random ones.
    pub ports: BTreeSet<ExposedPort>,
    /// It listens on one of those, or on any other TCP port.
    pub any: bool,
    /// The time from its start until it listened. `None`: its agent started later.
    pub start_time: Option<Duration>,
    /// The other TCP ports of its image's `EXPOSE` on which it listens.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub image_ports: BTreeSet<ExposedPort>,
    /// Its lowest TCP ports, declared or not. Empty unless the assignment has `detects_route_port`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub tcp_ports: BTreeSet<u16>,
    /// Its lowest TCP ports, also those on localhost, without any that the kernel may have chosen at random.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub bound_ports: BTreeSet<u16>,
}

/// The last task that was up in a replica's place.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Predecessor {
    pub version: Version,
    pub listeners: Listeners,
    /// The host ports behind which it listened.
    pub published: BTreeSet<ExposedPort>,
}

/// What a replacement waits for before it is up.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AwaitedListeners {
    /// It must listen on all of these container ports.
    pub ports: BTreeSet<ExposedPort>,
    /// Without such ports, it must listen on any port.
    pub any: bool,
    pub timeout: Duration,
    /// It fails if it lacks one of `ports` for too long. Otherwise it then counts as up, with a warning.
    pub is_required: bool,
    /// Its predecessor's other ports. Those in its image's `EXPOSE` are awaited, but never required.
    #[serde(default)]
    pub image_ports: BTreeSet<ExposedPort>,
    /// Otherwise it may be a worker that shares a server's image, and only `ports` say where it will listen.
    #[serde(default)]
    pub has_same_command: bool,
    /// Its predecessor's [`Listeners::bound_ports`]. With only some of them, it is still starting.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub bound_ports: BTreeSet<u16>,
    /// It has no new reason to start slowly: its update changes only probes or published ports, or it restarts a server
    /// that was up with the same data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_same_start: bool,
    /// The port that its routes used before its update, which they keep if it listens on several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub earlier_route_port: Option<u16>,
}

impl Listeners {
    /// Whether the container has listened on a port that is published, or that its file or its image exposes.
    pub fn has_declared_port(&self) -> bool {
        !self.ports.is_empty() || !self.image_ports.is_empty() || !self.tcp_ports.is_empty()
    }

    /// Whether the container is known to listen on the port.
    pub fn includes(&self, port: &ExposedPort) -> bool {
        let is_other_tcp_port = port.protocol == Protocol::Tcp && self.tcp_ports.contains(&port.port);
        self.ports.contains(port) || self.image_ports.contains(port) || is_other_tcp_port
    }

    /// The port of a route that names none. `earlier`: its port before the service's last update. `None`: it is not
    /// known yet, or there are several candidates.
    pub fn route_port(&self, declared: &BTreeSet<u16>, earlier: Option<u16>) -> Option<u16> {
        let only_declared = only_port(declared);
        match only_declared {
            Some(port) if !self.has_other_protocol(port) => Some(port),
            _ => self.open_route_port(declared, earlier).or(only_declared),
        }
    }

    /// Like [`Self::route_port`], among the ports on which it listens: the only candidate, or else the earlier port.
    pub fn open_route_port(&self, declared: &BTreeSet<u16>, earlier: Option<u16>) -> Option<u16> {
        let candidates = self.route_ports(declared);
        only_port(&candidates).or(earlier.filter(|port| candidates.contains(port)))
    }

    /// The candidates for a route that names no port: the `declared` ports on which it listens, else those of `EXPOSE`,
    /// else all. Port 80 is preferred among them. The ports of other protocols count only if it has no others.
    pub fn route_ports(&self, declared: &BTreeSet<u16>) -> BTreeSet<u16> {
        let of_image = tcp_numbers(&self.image_ports);
        let mut all = &(&tcp_numbers(&self.ports) | &self.tcp_ports) | &of_image;
        if !all.iter().all(|port| self.has_other_protocol(*port)) {
            all.retain(|port| !self.has_other_protocol(*port));
        }
        let mut tiers = [&all & declared, &all & &of_image, all].into_iter();
        let ports = tiers.find(|ports| !ports.is_empty()).unwrap_or_default();
        if ports.contains(&HTTP_PORT) { BTreeSet::from([HTTP_PORT]) } else { ports }
    }

    /// Beside port 80, port 443 has TLS.
    fn has_other_protocol(&self, port: u16) -> bool {
        !may_speak_http(port) || port == HTTPS_PORT && self.tcp_ports.contains(&HTTP_PORT)
    }
}

/// False for the standard port of another protocol.
pub fn may_speak_http(port: u16) -> bool {
    !OTHER_PROTOCOLS.contains(&port)
}

fn tcp_numbers(ports: &BTreeSet<ExposedPort>) -> BTreeSet<u16> {
    ports.iter().filter(|port| port.protocol == Protocol::Tcp).map(|port| port.port).collect_set()
}

/// `None`: there is none, or there are several.
pub fn only_port(ports: &BTreeSet<u16>) -> Option<u16> {
    ports.first().copied().filter(|_| ports.len() == 1)
}

impl Predecessor {
    pub fn new(version: Version, listeners: Listeners, ports: &[PublishedPort]) -> Self {
        let served = ports.iter().filter(|port| listeners.ports.contains(&port.container_port()));
        Self { version, published: served.map(PublishedPort::host_port).collect_set(), listeners }
    }

    /// How long a replacement may take to start.
    pub fn timeout(&self) -> Duration {
        let Some(start_time) = self.listeners.start_time else { return UNKNOWN_START_TIMEOUT };
        let twice = Duration::from_secs(start_time.as_secs()).saturating_mul(2);
        LISTEN_TIMEOUT.saturating_add(twice).min(MAX_REQUIRED_TIMEOUT)
    }

    /// What a replacement with these ports waits for. Only `is_update` makes a missing listener a failure.
    pub fn awaited_by(
        &self,
        published: &[PublishedPort],
        exposed: &BTreeSet<ExposedPort>,
        is_update: bool,
    ) -> AwaitedListeners {
        let mut ports = exposed.intersection(&self.listeners.ports).copied().collect_set();
        for port in published {
            if self.published.contains(&port.host_port()) || self.listeners.ports.contains(&port.container_port()) {
                ports.insert(port.container_port());
            }
        }
        let is_required = is_update && !ports.is_empty();
        let timeout = if is_required { self.timeout() } else { self.timeout().min(MAX_OPTIONAL_TIMEOUT) };
        let image_ports = &(&self.listeners.image_ports | &self.listeners.ports) - &ports;
        let bound_ports = self.listeners.bound_ports.clone();
        let any = self.listeners.any;
        AwaitedListeners { ports, any, timeout, is_required, image_ports, bound_ports, ..AwaitedListeners::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::Protocol::{self, Tcp, Udp};

    fn published(ports: &[(u16, u16, Protocol)]) -> Vec<PublishedPort> {
        let port = |&(published, target, protocol)| PublishedPort {
            published,
            target,
            protocol,
            host_ip: None,
            host_mode: false,
            affinity: false,
            is_private: false,
        };
        ports.iter().map(port).collect()
    }

    /// It published 8080:80, 53:53/udp and 53:53/tcp, exposed 9100, and used all but the TCP port 53.
    fn predecessor(start_time: Option<Duration>) -> Predecessor {
        let ports = [(80, Tcp), (53, Udp), (9100, Tcp)].map(|(port, protocol)| ExposedPort { port, protocol }).into();
        let listeners = Listeners { ports, any: true, start_time, ..Listeners::default() };
        Predecessor::new(Version(1), listeners, &published(&[(8080, 80, Tcp), (53, 53, Udp), (53, 53, Tcp)]))
    }

    #[test]
    fn a_replacement_waits_for_the_ports_that_were_used_and_are_still_declared() {
        let awaited = |ports: &[_], exposed: &[u16]| {
            let exposed = exposed.iter().map(|&port| ExposedPort { port, protocol: Tcp }).collect();
            let awaited = predecessor(None).awaited_by(&published(ports), &exposed, true);
            assert_eq!(awaited.is_required, !awaited.ports.is_empty());
            awaited.ports.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(awaited(&[(8080, 80, Tcp)], &[9100, 9200]), "80/tcp 9100/tcp");
        assert_eq!(awaited(&[(8080, 3000, Tcp)], &[]), "3000/tcp", "another container port");
        assert_eq!(awaited(&[(8081, 80, Tcp)], &[]), "80/tcp", "another host port");
        assert_eq!(awaited(&[(53, 53, Udp), (53, 53, Tcp)], &[]), "53/udp");
        assert_eq!(awaited(&[(8081, 3000, Tcp)], &[]), "");
        let undeclared = predecessor(None).awaited_by(&[], &BTreeSet::new(), true);
        assert_eq!(undeclared.image_ports, predecessor(None).listeners.ports);
    }

    #[test]
    fn a_route_prefers_declared_ports_then_those_of_the_image_then_port_80() {
        let candidates = |declared: &[u16], of_image: &[u16], all: &[u16]| {
            let image_ports = of_image.iter().map(|&port| ExposedPort { port, protocol: Tcp }).collect();
            let listeners = Listeners { image_ports, tcp_ports: all.iter().copied().collect(), ..Listeners::default() };
            Vec::from_iter(listeners.route_ports(&declared.iter().copied().collect()))
        };
        assert_eq!(candidates(&[3000, 3001], &[8000], &[80, 3000, 8000]), [3000]);
        assert_eq!(candidates(&[], &[8000], &[80, 8000]), [8000]);
        assert_eq!(candidates(&[], &[], &[80, 9100]), [80]);
        assert_eq!(candidates(&[], &[], &[3000, 9100]), [3000, 9100]);
        assert!(candidates(&[3000, 3001], &[], &[]).is_empty());
    }

    #[test]
    fn a_route_avoids_the_ports_of_other_protocols_and_keeps_any_other_declared_port() {
        let port = |declared: &[u16], all: &[u16]| {
            let listeners = Listeners { tcp_ports: all.iter().copied().collect(), ..Listeners::default() };
            listeners.route_port(&declared.iter().copied().collect(), None)
        };
        assert_eq!(port(&[22], &[22, 80]), Some(80));
        assert_eq!(port(&[22, 3000], &[22, 3000]), Some(3000));
        assert_eq!(port(&[], &[5672, 15672]), Some(15672));
        assert_eq!(port(&[443], &[80, 443]), Some(80));
        assert_eq!(port(&[443], &[443, 9100]), Some(443));
        assert_eq!(port(&[9100], &[80, 9100]), Some(9100));
        assert_eq!(port(&[5432], &[5432]), Some(5432));
        assert_eq!(port(&[8000], &[]), Some(8000));
    }

    #[test]
    fn a_route_keeps_its_earlier_port_only_if_that_is_one_of_several_candidates() {
        let port = |all: &[u16]| {
            let listeners = Listeners { tcp_ports: all.iter().copied().collect(), ..Listeners::default() };
            listeners.route_port(&BTreeSet::new(), Some(8000))
        };
        assert_eq!(port(&[3000, 8000]), Some(8000));
        assert_eq!(port(&[3000]), Some(3000));
        assert_eq!(port(&[3000, 9100]), None);
    }

    #[test]
    fn the_timeout_grows_with_the_start_time_of_the_predecessor() {
        let timeout = |seconds: Option<u64>, is_update| {
            let predecessor = predecessor(seconds.map(Duration::from_secs));
            predecessor.awaited_by(&published(&[(8080, 80, Tcp)]), &BTreeSet::new(), is_update).timeout.as_secs()
        };
        assert_eq!([Some(0), Some(60), Some(86_400), None].map(|it| timeout(it, true)), [30, 150, 1800, 120]);
        assert_eq!(timeout(Some(86_400), false), 300);
    }
}
