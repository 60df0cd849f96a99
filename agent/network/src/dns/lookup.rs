//! Resolves a name from the querying container's point of view. Pure.

use std::net::{Ipv4Addr, Ipv6Addr};

use super::{DnsClient, Entry, Zone};

/// TTLs in seconds. Replica addresses are not cached, because replicas come and go.
const TTL_OF_REPLICAS: u32 = 0;
const TTL_OF_SERVICE: u32 = 60;
const TASKS: &str = "tasks.";

/// The result of a lookup. `addresses` is empty for a known name that currently has none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Found {
    pub(super) addresses: Vec<Ipv4Addr>,
    pub(super) ttl: u32,
}

/// A container's DNS view: its networks in order, each with its name.
#[derive(Debug)]
pub(super) struct View<'a> {
    pub(super) client: &'a DnsClient,
    pub(super) networks: Vec<(&'a str, &'a Zone)>,
}

impl View<'_> {
    /// Resolves `name`, which is in lower case and has no trailing dot. `None`: the name is unknown here.
    pub(super) fn addresses(&self, name: &str) -> Option<Found> {
        if let Some(service) = self.client.links.get(name) {
            return self.own(service);
        }
        self.own(name).or_else(|| self.anybody(name)).or_else(|| self.on_one_network(name))
    }

    /// Whether it is an alias with a dot, such as `shop.example`, and not a name that Roster has derived.
    pub(super) fn is_domain(&self, name: &str) -> bool {
        let is_alias = |zone: &Zone| zone.names.contains_key(name) && zone.replicas(name.to_owned()).next().is_none();
        name.contains('.') && !name.starts_with(TASKS) && self.networks.iter().any(|(_, zone)| is_alias(zone))
    }

    /// Resolves `name` within the container's own stack, on any network. This takes precedence over other stacks on a
    /// shared network.
    fn own(&self, name: &str) -> Option<Found> {
        self.networks.iter().find_map(|(_, zone)| self.own_on(zone, name))
    }

    fn anybody(&self, name: &str) -> Option<Found> {
        self.networks.iter().find_map(|(_, zone)| found(zone.called(name)))
    }

    fn own_on(&self, zone: &Zone, name: &str) -> Option<Found> {
        found(zone.called(name).into_iter().filter(|entry| entry.stack.as_str() == self.client.stack))
    }

    /// `NAME.NETWORK`. Both parts may have dots.
    fn on_one_network(&self, name: &str) -> Option<Found> {
        self.networks.iter().find_map(|(network, zone)| {
            let name = name.strip_suffix(&network.to_ascii_lowercase())?.strip_suffix('.')?;
            self.own_on(zone, name).or_else(|| found(zone.called(name)))
        })
    }

    /// Reverse lookup. `Err`: the address is outside the container's networks.
    pub(super) fn name(&self, address: Ipv4Addr) -> Result<Option<String>, NotHere> {
        let named = |(network, zone): &(&str, &Zone)| {
            Some(format!("{}.{network}", zone.host_names.get(&address).or(zone.hosts.get(&address))?))
        };
        match self.networks.iter().find_map(named) {
            Some(name) => Ok(Some(name)),
            None if self.networks.iter().any(|(_, zone)| zone.has(address)) => Ok(None),
            None => Err(NotHere),
        }
    }

    /// The IPv6 address that corresponds to `address`, if its network has IPv6.
    pub(super) fn v6(&self, address: Ipv4Addr) -> Option<Ipv6Addr> {
        let mut zones = self.networks.iter().filter(|(_, zone)| zone.has(address));
        zones.find_map(|(_, zone)| zone.ipv6).map(|subnet| subnet.of(address))
    }

    /// The IPv4 address that corresponds to this IPv6 address.
    pub(super) fn v4(&self, address: Ipv6Addr) -> Option<Ipv4Addr> {
        self.networks.iter().find_map(|(_, zone)| zone.ipv6?.whose(address))
    }
}

impl Zone {
    /// The entries for this name. Replicas also resolve by hostname (`web-2`) and by Compose container name
    /// (`shop-web-2`), unless their stack uses the name otherwise. These names are derived, not stored, because there
    /// may be thousands.
    fn called(&self, name: &str) -> Vec<&Entry> {
        let mut called: Vec<&Entry> = self.names.get(name).into_iter().flatten().collect();
        let by_container_name = splits(name, '-')
            .flat_map(|(stack, host)| self.by_host_name(host).filter(move |replica| replica.stack.as_str() == stack));
        for replica in self.by_host_name(name).chain(by_container_name) {
            if !called.iter().any(|entry| entry.stack == replica.stack) {
                called.push(replica);
            }
        }
        if called.is_empty() { self.by_swarm_name(name) } else { called }
    }

    /// `STACK_NAME` and `tasks.STACK_NAME`, as Swarm names services. Both parts may have underscores.
    fn by_swarm_name(&self, name: &str) -> Vec<&Entry> {
        let (prefix, name) = name.strip_prefix(TASKS).map_or(("", name), |name| (TASKS, name));
        let of_stack = |(stack, service)| {
            let entries = self.names.get(&*format!("{prefix}{service}")).into_iter().flatten();
            entries.filter(move |entry| entry.stack.as_str() == stack)
        };
        splits(name, '_').flat_map(of_stack).collect()
    }

    fn by_host_name(&self, name: &str) -> impl Iterator<Item = &Entry> {
        splits(name, '-').flat_map(|(service, slot)| self.replicas(format!("{service}.{slot}")))
    }

    fn replicas(&self, name: String) -> impl Iterator<Item = &Entry> {
        let entries = self.names.get(&*name).into_iter().flatten();
        entries.filter(move |entry| {
            let [address] = entry.addresses[..] else { return false };
            self.hosts.get(&address).is_some_and(|host| **host == *name)
        })
    }

    fn has(&self, address: Ipv4Addr) -> bool {
        self.ranges.iter().any(|(network, prefix)| {
            let host_bits = 32 - u32::from(*prefix);
            (u64::from(u32::from(address)) >> host_bits) == (u64::from(u32::from(*network)) >> host_bits)
        })
    }
}

/// Splits `text` at each occurrence of the separator, yielding the parts before and after it.
fn splits(text: &str, separator: char) -> impl Iterator<Item = (&str, &str)> {
    text.match_indices(separator).map(|(at, found)| (&text[..at], &text[at + found.len()..]))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NotHere;

fn found<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> Option<Found> {
    let mut entries = entries.into_iter().peekable();
    entries.peek()?;
    let mut all = Found { addresses: Vec::new(), ttl: TTL_OF_SERVICE };
    for entry in entries {
        all.addresses.extend(&entry.addresses);
        all.ttl = if entry.stable { all.ttl } else { TTL_OF_REPLICAS };
    }
    Some(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a zone from names written as `STACK/NAME`, each with the last byte of its address.
    fn zone(replicas: &[(&str, u8)], services: &[(&str, u8)]) -> Zone {
        let mut zone = Zone::default();
        for (name, last) in replicas.iter().chain(services) {
            let (stack, name) = name.split_once('/').unwrap();
            let addresses = vec![Ipv4Addr::new(10, 0, 0, *last)];
            let entry = Entry { stack: stack.parse().unwrap(), addresses, stable: false };
            zone.names.entry(name.into()).or_default().push(entry);
        }
        for (name, last) in replicas {
            zone.hosts.insert(Ipv4Addr::new(10, 0, 0, *last), name.split_once('/').unwrap().1.into());
        }
        zone
    }

    #[test]
    fn services_have_the_names_that_swarm_would_give_them() {
        let services =
            [("s/web", 1), ("my_blog/web", 2), ("s/tasks.web", 3), ("s/my_db", 4), ("s/api", 5), ("t/s_api", 6)];
        let zone = zone(&[], &services);
        let called = |name: &str| -> Vec<u8> {
            zone.called(name).into_iter().map(|entry| entry.addresses[0].octets()[3]).collect()
        };
        assert_eq!(called("s_web"), [1]);
        assert_eq!(called("my_blog_web"), [2]);
        assert_eq!(called("tasks.s_web"), [3]);
        assert_eq!(called("s_my_db"), [4]);
        assert_eq!(called("s_api"), [6], "a service has the name already");
        for nobody in ["t_web", "tasks.t_web", "_web", "s_"] {
            assert_eq!(called(nobody), [0u8; 0], "{nobody}");
        }
    }

    #[test]
    fn replicas_have_the_names_that_docker_and_compose_would_give_them() {
        let replicas = [("s/web.2", 1), ("other/web.2", 2), ("s/my-api.1", 3), ("s/each.host-1", 4), ("s/db.1", 5)];
        let zone = zone(&replicas, &[("s/db-1", 6), ("s/tasks.web", 7)]);
        let called = |name: &str| -> Vec<u8> {
            zone.called(name).into_iter().map(|entry| entry.addresses[0].octets()[3]).collect()
        };
        assert_eq!(called("web.2"), [1, 2]);
        assert_eq!(called("web-2"), [1, 2]);
        assert_eq!(called("s-web-2"), [1]);
        assert_eq!(called("other-web-2"), [2]);
        assert_eq!(called("my-api-1"), [3]);
        assert_eq!(called("s-my-api-1"), [3]);
        assert_eq!(called("each-host-1"), [4]);
        assert_eq!(called("db-1"), [6], "a service has the name already");
        assert_eq!(called("s-db-1"), [5]);
        for nobody in ["web-3", "third-web-2", "tasks-web", "web", "-", "s-"] {
            assert_eq!(called(nobody), [0u8; 0], "{nobody}");
        }
    }
}
