//! Decides where the first of several linked services goes, from their volumes, bind mounts and ports.
//!
//! Services that share data must run on one node, so the first of them goes to a node that suits them all.
//! So do a stack's services with loopback ports if possible, because those are meant for one proxy on the host.
//! A single replica on the host's network joins them, because it may be that proxy.
//!
//! On two nodes, new data with snapshots avoids the node of the only controller, so that no loss takes both.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
};

use roster_controller_core::state::{ClusterState, Service};
use roster_model::{
    id::{NodeId, Slot, StackName, VolumeName},
    spec::{Mode, NetworkMode},
};

use super::{Hosts, Requirements};
use crate::locality::{directories, members, volumes};

/// Something that ties the services that have it to one node.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Link<'a> {
    Volume(&'a VolumeName),
    Directory(&'a Path),
    Loopback,
}

/// Which links count.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Linked {
    ByData,
    ByDataOrLoopback,
}

/// The node for a task whose placement decides where some data will be. `None` if it affects no other service, or if no
/// node suits them all; the task is then placed on its own.
pub(crate) fn common_node(state: &ClusterState, hosts: &Hosts, service: &Service, slot: &Slot) -> Option<NodeId> {
    if matches!(slot, Slot::Node(_)) || !decides_group_node(state, service, slot) {
        return None;
    }
    let best = |others: &[&Service], preferred| best_node(state, hosts, service, slot, others, preferred);
    let sharing_data = linked_services(state, service, slot, Linked::ByData);
    if !state.stack_services(&service.id).any(|other| has_loopback_port(state, other)) {
        return best(&sharing_data, None);
    }
    let group = linked_services(state, service, slot, Linked::ByDataOrLoopback);
    match loopback_node(state, &group) {
        Some(node) => best(&sharing_data, Some(node)),
        None => best(&group, None).or_else(|| best(&sharing_data, None)),
    }
}

/// The node that has most of the group's loopback ports.
fn loopback_node<'a>(state: &'a ClusterState, group: &[&'a Service]) -> Option<&'a NodeId> {
    let mut counts: BTreeMap<&NodeId, usize> = BTreeMap::new();
    for service in group.iter().filter(|service| uses_loopback(state, service)) {
        let live = state.tasks_of(&service.id).filter(|task| !task.status.state.is_terminal());
        live.filter_map(|task| task.node.as_ref().filter(|node| state.node_is_ready(node)))
            .for_each(|node| *counts.entry(node).or_default() += 1);
    }
    counts.into_iter().max_by_key(|(_, count)| *count).map(|(node, _)| node)
}

fn best_node(
    state: &ClusterState,
    hosts: &Hosts,
    service: &Service,
    slot: &Slot,
    others: &[&Service],
    preferred: Option<&NodeId>,
) -> Option<NodeId> {
    let is_alone = others.is_empty() && preferred.is_none();
    let avoided = avoided_controller(state, service, slot, others);
    if is_alone && avoided.is_none() {
        return None;
    }
    let mut group = Vec::new();
    for (member, slot) in [(service, slot)].into_iter().chain(others.iter().map(|other| (*other, &Slot::Replica(1)))) {
        if let Some(requirements) = Requirements::new(state, member, slot, member.spec_version) {
            group.push((requirements, unplaced_replicas(state, member)));
        }
    }
    let best = hosts.best_for_all(state, &group, preferred, avoided)?;
    // A service that fits nowhere is placed on its own, so that its cause lists every node.
    (!is_alone || hosts.rank(&group.first()?.0, &best).is_some()).then_some(best)
}

fn unplaced_replicas(state: &ClusterState, service: &Service) -> u64 {
    let placed = state.tasks_of(&service.id).filter(|task| task.node.is_some() && !task.status.state.is_terminal());
    u64::from(service.replicas().unwrap_or_default()).saturating_sub(placed.count() as u64)
}

/// The only controller's node, if there is just one other, and the group is about to create a volume with snapshots.
/// The members of a replicated database need both nodes.
fn avoided_controller<'a>(
    state: &'a ClusterState,
    service: &Service,
    slot: &Slot,
    others: &[&Service],
) -> Option<&'a NodeId> {
    let nodes = || state.nodes.values().filter(|node| !node.off);
    if state.controllers.len() != 1 || nodes().count() != 2 {
        return None;
    }
    let mut volumes = others.iter().chain([&service]).flat_map(|member| state.volumes_of(member.task_spec(), slot));
    let is_protected = volumes.any(|volume| volume.nodes.is_empty() && state.snapshot_policy(&volume.name).is_some());
    let is_member = service.spec.task.has_volume_templates() || !members::other_members(state, service).is_empty();
    nodes().find(|node| is_protected && !is_member && state.has_controller(node)).map(|node| &node.id)
}

/// Whether the service publishes a port on a loopback address. The members of a replicated database do not count,
/// because they belong on different nodes.
fn has_loopback_port(state: &ClusterState, service: &Service) -> bool {
    service.spec.task.ports.iter().any(|port| port.host_ip.is_some_and(|address| address.is_loopback()))
        && service.is_applied()
        && !service.spec.task.has_volume_templates()
        && members::other_members(state, service).is_empty()
}

/// Whether the service has a loopback port, or may be the proxy for those of its stack.
fn uses_loopback(state: &ClusterState, service: &Service) -> bool {
    let may_be_proxy = service.spec.task.network == NetworkMode::Host
        && service.spec.is_single()
        && service.is_applied()
        && members::other_members(state, service).is_empty();
    has_loopback_port(state, service)
        || may_be_proxy && state.stack_services(&service.id).any(|other| has_loopback_port(state, other))
}

/// Whether this task's placement fixes the node for others too, and no existing data has fixed it yet.
fn decides_group_node(state: &ClusterState, service: &Service, slot: &Slot) -> bool {
    let spec = service.task_spec();
    let has_new_volume = state.volumes_of(spec, slot).any(|volume| volume.spec.is_local() && volume.nodes.is_empty());
    let last_node = state.tasks_in(&service.id, slot).rev().find_map(|task| task.node.as_ref());
    let has_lost_loopback = last_node.is_some_and(|node| !state.node_is_ready(node)) && uses_loopback(state, service);
    let is_linked = spec.sources().next().is_some() || uses_loopback(state, service);
    let is_first_of_linked = is_linked && state.tasks_of(&service.id).all(|task| task.node.is_none());
    let has_choice = || volumes::pins(state, service, spec, slot).iter().all(|pin| pin.nodes.len() > 1);
    (has_new_volume || has_lost_loopback || is_first_of_linked) && has_choice()
}

/// The other services that are linked to this one, directly or transitively.
fn linked_services<'a>(state: &'a ClusterState, service: &'a Service, slot: &Slot, linked: Linked) -> Vec<&'a Service> {
    let roots = directories::list_local_roots(state, service);
    let links_of = |member: &'a Service| links(state, member, slot, &service.id.stack, &roots, linked);
    let others = state.services.values().map(Arc::as_ref).filter(|other| other.id != service.id);
    let others = others.filter(|other| !other.removing && other.is_applied() && other.spec.mode != Mode::Global);
    let mut remaining: Vec<&Service> = others.collect();
    let (mut group_links, mut members) = (links_of(service), Vec::new());
    let has_other_links = linked == Linked::ByDataOrLoopback || !roots.is_empty();
    loop {
        // Comparing names rules out most services, for a fraction of the time that their links take.
        let may_be_linked = |other: &Service| {
            has_other_links && other.id.stack == service.id.stack
                || other
                    .task_spec()
                    .volumes()
                    .any(|name| name.is_template() || group_links.contains(&Link::Volume(name)))
        };
        let is_linked = |other: &&'a Service| may_be_linked(other) && !links_of(other).is_disjoint(&group_links);
        let Some(index) = remaining.iter().position(is_linked) else { return members };
        let member = remaining.swap_remove(index);
        group_links.extend(links_of(member));
        members.push(member);
    }
}

/// The service's links. Volumes link services of any stack, but directories (`roots`) and ports only those of `stack`.
fn links<'a>(
    state: &'a ClusterState,
    service: &'a Service,
    slot: &Slot,
    stack: &StackName,
    roots: &BTreeSet<&Path>,
    linked: Linked,
) -> BTreeSet<Link<'a>> {
    let volumes = state.volumes_of(service.task_spec(), slot).filter(|volume| volume.spec.is_local());
    let mut links: BTreeSet<Link<'a>> = volumes.map(|volume| Link::Volume(&volume.name)).collect();
    if service.id.stack == *stack {
        let paths = directories::shared_sources(service).flat_map(Path::ancestors);
        links.extend(paths.filter(|path| roots.contains(path)).map(Link::Directory));
        if linked == Linked::ByDataOrLoopback && uses_loopback(state, service) {
            links.insert(Link::Loopback);
        }
    }
    links
}
