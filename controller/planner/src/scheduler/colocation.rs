//! Co-location: services that share data must run on one node, so the first of them goes to a node that suits them all.

use std::{collections::BTreeSet, path::Path, sync::Arc};

use roster_controller_core::state::{ClusterState, Service};
use roster_model::{
    id::{NodeId, Slot, VolumeName},
    spec::Mode,
};

use super::{Hosts, Requirements};
use crate::locality::{directories, volumes};

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Link<'a> {
    Volume(&'a VolumeName),
    Directory(&'a Path),
}

/// The node for a task whose placement decides where some data will be. `None` if it affects no other service, or if no
/// node suits them all; the task is then placed on its own.
pub(crate) fn node(state: &ClusterState, hosts: &Hosts, service: &Service, slot: &Slot) -> Option<NodeId> {
    if matches!(slot, Slot::Node(_)) || !decides(state, service, slot) {
        return None;
    }
    let others = connected(state, service, slot);
    if others.is_empty() {
        return None;
    }
    let unplaced = |member: &Service| {
        let live = state.tasks_of(&member.id).filter(|task| task.node.is_some() && !task.status.state.is_terminal());
        u64::from(member.replicas().unwrap_or_default()).saturating_sub(live.count() as u64)
    };
    let members = others.into_iter().map(|other| (other, &Slot::Replica(1)));
    let ask = |(member, slot)| Some((Requirements::of(state, member, slot, member.spec_version)?, unplaced(member)));
    let asks: Vec<(Requirements<'_>, u64)> = [(service, slot)].into_iter().chain(members).filter_map(ask).collect();
    hosts.best_for_all(state, &asks)
}

fn decides(state: &ClusterState, service: &Service, slot: &Slot) -> bool {
    let spec = service.task_spec();
    let has_new_volume = state.volumes_of(spec, slot).any(|volume| volume.spec.is_local() && volume.nodes.is_empty());
    let has_new_source = spec.sources().next().is_some() && state.tasks_of(&service.id).all(|task| task.node.is_none());
    (has_new_volume || has_new_source)
        && volumes::pins(state, service, spec, slot).iter().all(|pin| pin.nodes.len() > 1)
}

/// The services that share data with this one, directly or transitively.
fn connected<'a>(state: &'a ClusterState, service: &'a Service, slot: &Slot) -> Vec<&'a Service> {
    let roots = directories::roots(state, service);
    let links = |member: &'a Service| -> BTreeSet<Link<'a>> {
        let volumes = state.volumes_of(member.task_spec(), slot).filter(|volume| volume.spec.is_local());
        let sources = directories::shared_sources(member).filter(|_| member.id.stack == service.id.stack);
        let directories = sources.flat_map(Path::ancestors).filter(|path| roots.contains(path));
        volumes.map(|volume| Link::Volume(&volume.name)).chain(directories.map(Link::Directory)).collect()
    };
    let counts = |other: &&Arc<Service>| {
        other.id != service.id && !other.removing && other.is_applied() && other.spec.mode != Mode::Global
    };
    let mut rest: Vec<_> = state.services.values().filter(counts).map(|other| (&**other, links(other))).collect();
    let (mut joined, mut members) = (links(service), Vec::new());
    while let Some(at) = rest.iter().position(|(_, links)| !links.is_disjoint(&joined)) {
        let (member, links) = rest.swap_remove(at);
        joined.extend(links);
        members.push(member);
    }
    members
}
