//! Recognizes the members of a database that replicates itself: the replicas of a service, or the services of one stack
//! with the same image, if they have separate data.

use std::{collections::BTreeSet, sync::Arc};

use roster_controller_core::state::{ClusterState, Service, sticky_node};
use roster_model::{
    id::{NodeId, Slot, VolumeName},
    spec::Mode,
};

use super::volumes::{self, Data};

/// Two members have no majority to protect, and are usually unrelated.
const MIN_MEMBERS: u32 = 3;
/// More services than this are unrelated too, such as one for each user. Each member's plan examines all the others,
/// so the limit also keeps planning time linear.
const MAX_SERVICES: usize = 64;

/// The other services of the database that this service is a member of. Empty for most services.
pub(crate) fn other_members<'a>(state: &'a ClusterState, service: &'a Service) -> Vec<&'a Service> {
    let data = written_data(state, service);
    if data.is_empty() {
        return Vec::new();
    }
    let has_separate_data = |other: &&Service| are_separate(&data, &written_data(state, other));
    let others = state.stack_services(&service.id).map(Arc::as_ref);
    let own_repository = repository(service);
    let others = others.filter(|other| repository(other) == own_repository).filter(has_separate_data);
    let others: Vec<_> = others.take(MAX_SERVICES).collect();
    let members: u32 = others.iter().chain([&service]).map(|service| member_count(service)).sum();
    if members < MIN_MEMBERS || others.len() == MAX_SERVICES { Vec::new() } else { others }
}

/// Whether the replica writes data that its service's other replicas do not have, as the member of a database does.
pub(crate) fn has_own_data(state: &ClusterState, service: &Service, slot: &Slot) -> bool {
    let spec = &service.spec;
    spec.task.writable_volumes().any(VolumeName::is_template)
        || spec.task.writable_sources().any(|source| spec.pins.get(source) == Some(&true))
        || state.anonymous_volumes(service, slot).iter().any(|volume| state.may_have_data(volume))
}

/// Whether each has something that the other lacks.
fn are_separate<'a>(data: &BTreeSet<Data<'a>>, other: &BTreeSet<Data<'a>>) -> bool {
    !other.is_subset(data) && !data.is_subset(other)
}

fn member_count(service: &Service) -> u32 {
    if service.spec.task.has_volume_templates() { service.replicas().unwrap_or_default() } else { 1 }
}

/// The node of each of the member's replicas: the one with its data, or else the one that it is assigned to.
pub(crate) fn nodes<'a>(state: &'a ClusterState, member: &'a Service) -> impl Iterator<Item = &'a NodeId> {
    (1..=member.replicas().unwrap_or_default())
        .map(Slot::Replica)
        .filter_map(|slot| node_with_data(state, member, &slot).or_else(|| sticky_node(state.slot(&member.id, &slot))))
}

pub(crate) fn node_with_data<'a>(state: &'a ClusterState, member: &'a Service, slot: &Slot) -> Option<&'a NodeId> {
    let pin = volumes::pins(state, member, member.task_spec(), slot).into_iter().find(|pin| pin.nodes.len() == 1)?;
    pin.nodes.first().copied()
}

/// The image without its tag and digest, because users may upgrade one member at a time.
fn repository(service: &Service) -> &str {
    let image = &service.task_spec().image;
    let name = image.split_once('@').map_or(image.as_str(), |(name, _)| name);
    name.rsplit_once(':')
        .filter(|(repository, tag)| !tag.contains('/') && *repository != "sha256")
        .map_or(name, |(repository, _)| repository)
}

/// What the service writes to its node's disk. Empty if it cannot be a member.
fn written_data<'a>(state: &'a ClusterState, service: &'a Service) -> BTreeSet<Data<'a>> {
    let spec = &service.spec;
    if !service.is_applied() || service.removing || spec.is_job() || spec.mode == Mode::Global {
        return BTreeSet::new();
    }
    let named = spec
        .task
        .writable_volumes()
        // Replicas that share a volume, such as a project directory, do not replicate it.
        .filter(|name| name.is_template() || spec.is_single())
        .filter(|name| state.volumes.get(*name).is_none_or(|volume| volume.spec.is_local()));
    let anonymous = service.anonymous_volumes.keys().take_while(|_| spec.is_single());
    let anonymous = anonymous.filter(|name| is_written_anonymous_volume(state, name));
    let sources = spec.pinned_sources().filter(|source| !spec.only_reads_project_source(source));
    named.chain(anonymous).map(Data::Volume).chain(sources.map(Data::Directory)).collect()
}

fn is_written_anonymous_volume(state: &ClusterState, name: &VolumeName) -> bool {
    state.anonymous_volume(name).is_some_and(|volume| volume.node.is_some_and(|node| volume.has_data_on(node)))
}
