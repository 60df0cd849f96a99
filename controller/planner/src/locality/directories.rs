//! Decides which nodes a bind mount allows, from where its users have run and which nodes have reported its files.
//!
//! | term | meaning |
//! |---|---|
//! | *source* | the host path of a bind mount |
//! | *pinned* | the replica may run only on nodes that have the source's data: see [`ServiceSpec::pinned_sources`] |
//! | *holder* | the node on which a replica last used a source, or is about to |
//! | *owner* | a service that keeps its data in a source. That source is its *root* |
//! | *user* | a service of the owner's stack that mounts the root, or a path inside it |
//!
//! A pinned replica stays on its holder, until the nodes have reported that others have the same directory on a shared
//! file system. A user is placed with the owner. If its constraints forbid that, it is placed freely, because the same
//! path may mean separate data on each node. A replica that only reads project files may use any node that has them.
//!
//! For example, `db` has one replica that writes to `/srv/shop` on h2, and `backup` mounts `/srv/shop/dumps`. Then `db`
//! is the owner of the root `/srv/shop`, h2 is its holder, and `backup` is a user. Both may run only on h2. Once h2 and
//! h3 report that the path is the same NFS directory, both may run on either.
//!
//! [`ServiceSpec::pinned_sources`]: roster_model::spec::ServiceSpec::pinned_sources

use std::{collections::BTreeSet, path::Path, sync::Arc};

use roster_controller_core::state::{ClusterState, Directory, Presence, Service};
use roster_model::{
    id::{NodeId, Slot},
    spec::Mode,
};

use super::placement;

/// The nodes on which the slot may mount `source`. An empty set means any node.
pub(crate) fn find_allowed_nodes<'a>(
    state: &'a ClusterState,
    service: &'a Service,
    slot: &Slot,
    source: &Path,
) -> BTreeSet<&'a NodeId> {
    let only_reads = service.spec.only_reads_project_source(source);
    let is_pinned = !only_reads && service.spec.pinned_sources().any(|pinned| pinned == source);
    if let Some(holder) = state.holder_of(service, Some(slot), source).filter(|_| is_pinned) {
        let allows_other_nodes = |record: &&Directory| match service.spec.is_single() {
            // A record from before the first start lists every node that has a directory at the path, whether that is
            // shared storage or a separate copy. Once the replica has written there, only a later record counts.
            true => record.holder.is_some() || state.last_user_of(service, source).is_none(),
            // Several replicas must see each other's files. Empty directories on two nodes would be separate, so other
            // nodes count only if they already have the files.
            false => record.is_shared(),
        };
        let record = find_record(service, source, holder).filter(allows_other_nodes);
        return record.map_or_else(|| [holder].into(), |record| record.nodes.iter().collect());
    }
    // The replica is not pinned, or has not run yet. It follows the first owner whose nodes its constraints allow.
    let candidates =
        find_owners(state, service, source).flat_map(|(owner, root)| list_candidates_near_owner(state, owner, root));
    let allowed = candidates.map(|nodes| placement::allowed(state, service, nodes)).find(|nodes| !nodes.is_empty());
    let mut nodes = allowed.unwrap_or_else(|| find_nodes_with_project_files(state, service, source));
    // A user has chosen to continue on these nodes without the files of a lost one.
    if let Some(relocation) = service.relocations.get(source).filter(|_| !nodes.is_empty()) {
        nodes.extend(&relocation.nodes);
    }
    nodes
}

/// The nodes that have the files of a project source, even if constraints exclude them all: the replica then waits.
fn find_nodes_with_project_files<'a>(
    state: &ClusterState,
    service: &'a Service,
    source: &Path,
) -> BTreeSet<&'a NodeId> {
    let has_files = |record: &&Directory| record.presence >= Presence::Files;
    let record = service.directories.get(source).filter(has_files);
    let record = record.filter(|_| service.spec.project_sources.contains_key(source));
    record.into_iter().flat_map(|record| &record.nodes).filter(|node| state.nodes.contains_key(*node)).collect()
}

/// The record of which nodes have the same data as the holder. `None` if the user pinned the replica to its node
/// regardless of what other nodes have.
fn find_record<'a>(service: &'a Service, source: &Path, holder: &NodeId) -> Option<&'a Directory> {
    let record = service.directories.get(source).filter(|record| record.nodes.contains(holder));
    record.filter(|_| !service.spec.pins.contains_key(source))
}

/// Candidate node sets for a replica that shares the owner's directory, best first.
fn list_candidates_near_owner<'a>(state: &'a ClusterState, owner: &'a Service, root: &'a Path) -> Vec<Vec<&'a NodeId>> {
    if let Some(holder) = state.holder_of(owner, None, root) {
        let shared = find_record(owner, root, holder).filter(|record| record.is_shared());
        return vec![shared.map_or_else(|| vec![holder], |record| record.nodes.iter().collect())];
    }
    let nodes_with = |presences: &[Presence]| list_reporting_nodes(owner, root, presences);
    // The owner has not run yet: the first replica that is placed decides.
    let users = replicated_services_of_stack(state, owner)
        .filter(|user| shared_sources(user).any(|source| source.starts_with(root)));
    let live = users.flat_map(|user| state.tasks_of(&user.id)).filter(|task| !task.status.state.is_terminal());
    let first = live.filter(|_| owner.replicas() != Some(0)).find_map(|task| task.node.as_ref());
    vec![nodes_with(&[Presence::Files, Presence::Created]), first.into_iter().collect(), nodes_with(&[Presence::Empty])]
}

/// The nodes that have reported the directory in one of these states.
fn list_reporting_nodes<'a>(owner: &'a Service, root: &Path, presences: &[Presence]) -> Vec<&'a NodeId> {
    let record = owner.directories.get(root).filter(|record| presences.contains(&record.presence));
    record.into_iter().flat_map(|record| &record.nodes).collect()
}

/// The services that own the source or a directory above it, each with that directory.
fn find_owners<'a>(
    state: &'a ClusterState,
    service: &'a Service,
    source: &Path,
) -> impl Iterator<Item = (&'a Service, &'a Path)> {
    let shares = shared_sources(service).any(|shared| shared == source);
    let owners = replicated_services_of_stack(state, service).filter(move |_| shares);
    let roots = owners.flat_map(|owner| owner.spec.owned_sources().map(move |root| (&**owner, root)));
    roots.filter(move |(_, root)| source.starts_with(root))
}

/// The directories of the service's stack whose users must be on one node.
pub(crate) fn list_local_roots<'a>(state: &'a ClusterState, service: &'a Service) -> BTreeSet<&'a Path> {
    let is_local = |owner: &Service, root: &Path| !owner.directories.get(root).is_some_and(Directory::is_shared);
    replicated_services_of_stack(state, service)
        .flat_map(|owner| owner.spec.owned_sources().filter(move |root| is_local(owner, root)))
        .collect()
}

/// The sources of the service's bind mounts, except those that `x-pin: false` declares to be no data.
pub(crate) fn shared_sources(service: &Service) -> impl Iterator<Item = &Path> {
    service.spec.task.sources().filter(|source| service.spec.pins.get(*source) != Some(&false))
}

fn replicated_services_of_stack<'a>(
    state: &'a ClusterState,
    service: &'a Service,
) -> impl Iterator<Item = &'a Arc<Service>> {
    state
        .stack_services(&service.id)
        .filter(|other| !other.removing && other.is_applied() && other.spec.mode != Mode::Global)
}
