//! Removes the containers of unresponsive hosts from load balancing. Pure.
//!
//! A service whose backends are all unresponsive keeps them: they may only be slow, and its clients would otherwise be
//! refused.

use std::{
    borrow::Cow,
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use roster_model::collect::CollectBTree;

use crate::{
    conntrack::v4,
    directory::{Directory, Replica},
    rules::Publication,
};

/// The `unresponsive` addresses whose service has another replica on the same network that is equally ready.
pub(crate) fn replaceable(directory: &Directory, unresponsive: &BTreeSet<Ipv4Addr>) -> BTreeSet<Ipv4Addr> {
    let responds =
        |replica: &&Arc<Replica>| !replica.addresses.iter().any(|(_, address)| unresponsive.contains(address));
    let (responsive, others): (Vec<_>, Vec<_>) =
        directory.replicas.iter().filter(|replica| !replica.excluded).partition(responds);
    let mut served = BTreeSet::new();
    for replica in responsive {
        served.extend(replica.addresses.iter().map(|(network, _)| (network, &replica.service, replica.ready)));
    }
    let replaceable = others.into_iter().filter(|replica| {
        replica.addresses.iter().all(|(network, _)| served.contains(&(network, &replica.service, replica.ready)))
    });
    replaceable.flat_map(|replica| &replica.addresses).map(|(_, address)| *address).collect_set()
}

/// Excludes the [`replaceable`] replicas from virtual IPs and `dnsrr` responses.
pub(crate) fn filter_directory<'a>(directory: &'a Directory, unresponsive: &BTreeSet<Ipv4Addr>) -> Cow<'a, Directory> {
    if unresponsive.is_empty() {
        return Cow::Borrowed(directory);
    }
    let (excluded, mut directory) = (replaceable(directory, unresponsive), directory.clone());
    for replica in &mut directory.replicas {
        if replica.addresses.iter().any(|(_, address)| excluded.contains(address)) {
            Arc::make_mut(replica).excluded = true;
        }
    }
    Cow::Owned(directory)
}

/// Returns the ports without their unresponsive backends, and the addresses that were removed.
pub(crate) fn filter_ports<'a>(
    ports: &'a [Publication],
    unresponsive: &BTreeSet<Ipv4Addr>,
) -> (Cow<'a, [Publication]>, BTreeSet<Ipv4Addr>) {
    let (mut ports, mut removed) = (Cow::Borrowed(ports), BTreeSet::new());
    if !unresponsive.is_empty() {
        for port in ports.to_mut() {
            removed.extend(remove(&mut port.backends, unresponsive));
            removed.extend(remove(&mut port.backends6, unresponsive));
        }
    }
    (ports, removed)
}

fn remove<A: Copy + Into<IpAddr>>(backends: &mut Vec<(A, u16)>, unresponsive: &BTreeSet<Ipv4Addr>) -> Vec<Ipv4Addr> {
    let address = |backend: (A, u16)| v4(backend.0.into());
    if backends.iter().all(|backend| unresponsive.contains(&address(*backend))) {
        return Vec::new();
    }
    backends.extract_if(.., |backend| unresponsive.contains(&address(*backend))).map(address).collect()
}
