//! Prepares `node rm`. It keeps the removal from discarding what the state machine does not protect: copies, anonymous
//! volumes, images and sent files.

mod singletons;
mod snapshots;

use std::sync::Arc;

use roster_controller_core::state::{
    ClusterState, CopyReason, Service, VolumeCopy,
    command::{Command, CommandError, Entry, Outcome},
};
use roster_model::{
    id::{NodeId, Slot, Version},
    report::CopyRole,
    spec::Mode,
};
use tonic::Status;

use super::Api;
use crate::{cluster::Requester, images::maintenance as images, volumes::survey};

/// How many volumes or images a refusal names.
const MAX_NAMED: usize = 5;

/// Returns notes for the user. Dropping the future loses nothing.
pub(super) async fn prepare(
    api: &Api,
    requester: &Requester,
    node: &NodeId,
    force: bool,
) -> Result<Vec<String>, Status> {
    if force {
        singletons::stop(api, requester, node).await?;
        return Ok(Vec::new());
    }
    let state = api.cluster.read();
    // The state machine's own refusals are more important, and it also recognizes a repeated request.
    let removal = Entry::new(api.cluster.now(), Command::RemoveNode { node: node.clone(), force: false });
    match ClusterState::clone(&state).apply(Version(state.version.0 + 1), &removal).outcome {
        Outcome::Applied => {}
        Outcome::Refused(CommandError::OnlyCopy { data, .. }) if !state.node_is_ready(node) => {
            return Err(Status::failed_precondition(format!(
                "node {node} has the only copy of {data}: start its host to save that. If the host is lost, \
                 `rctl volume revert NAME` uses a snapshot, `rctl volume rm --force NAME` abandons a volume, and \
                 --force removes the node anyway"
            )));
        }
        _ => return Ok(Vec::new()),
    }
    refuse_unfenced_writer(&state, node)?;
    refuse_last_copies(api, node).await?;
    let mut notes = snapshots::relocate(api, node).await?;
    if !notes.is_empty() {
        // Copying takes long enough for another node to fail, or for a user to keep a copy on this one.
        refuse_last_copies(api, node).await?;
    }
    let state = api.cluster.read();
    for copy in irreplaceable_copies(&state, node).filter(|copy| copy.reason == CopyReason::DefaultCopy) {
        notes.push(format!(
            "{} may be the last copy of volume {}, and stays on the disk of {node}: if that host joins again, `rctl \
             volume revert` can use it",
            copy.name, copy.of
        ));
    }
    Ok(notes)
}

/// Removing a Down node lets its replicas start elsewhere, so it needs the same confirmation as their failover.
fn refuse_unfenced_writer(state: &ClusterState, node: &NodeId) -> Result<(), Status> {
    let Some(task) = state.tasks_on(node).find(|task| state.may_still_run(task)) else { return Ok(()) };
    Err(Status::failed_precondition(format!(
        "{} may still run on node {node}, and writes to shared storage: if the host is off, confirm that with \
         `rctl node fence {node}`, and try again",
        task.name()
    )))
}

async fn refuse_last_copies(api: &Api, node: &NodeId) -> Result<(), Status> {
    let state = api.cluster.read();
    let refuse = |kind: &str, names: Vec<String>, remedy: &str| {
        if names.is_empty() {
            return Ok(());
        }
        let more = if names.len() > MAX_NAMED { " and others" } else { "" };
        let names = names[..names.len().min(MAX_NAMED)].join(", ");
        Err(Status::failed_precondition(format!(
            "node {node} has the only copy of {kind} {names}{more}: {remedy}; --force removes the node anyway"
        )))
    };
    // No user has asked for a default copy, so it causes only a note.
    let copies = irreplaceable_copies(&state, node).filter(|copy| copy.reason != CopyReason::DefaultCopy);
    refuse(
        "the earlier data",
        copies.map(|copy| copy.name.to_string()).collect(),
        "`rctl volume export` saves it, and `rctl volume rm` gives it up",
    )?;
    let can_list = survey::ready(&state).contains(node);
    let answers =
        if can_list { survey::query_briefly(&api.broker, node, survey::listing([], false)).await } else { None };
    let Some(answers) = answers else {
        return refuse(
            "the anonymous volumes of",
            services_with_data(&state, node),
            "start its host to use or export them",
        );
    };
    // Images come first, because the user needs --force after exporting volumes, and that skips both checks.
    let remedy = "a drain copies images and sent files to an active node, so try again when one has them";
    let unlisted =
        || Status::failed_precondition(format!("cannot list the images of {node}: try again, or add --force"));
    refuse("image", images::only_on(&state, &api.broker, node).await.ok_or_else(unlisted)?, remedy)?;
    let users = state.volume_users();
    let names = survey::listed(node, answers).into_iter().map(|volume| volume.name);
    // The replica of a global service ends with its node.
    let used = names.filter(|name| match state.anonymous_volume(name) {
        Some(volume) if volume.record.nodes.contains_key(node) => volume.has_data_on(node),
        _ => name.is_of_replica() && users.get(name).iter().any(|(user, _)| user.spec.mode != Mode::Global),
    });
    refuse(
        "anonymous volume",
        used.map(Into::into).collect(),
        &format!("`rctl volume export --node {node} NAME` saves one"),
    )
}

/// The copies on the node that only a user may delete, and the others if their volume's own node is lost.
fn irreplaceable_copies<'a>(state: &'a ClusterState, node: &NodeId) -> impl Iterator<Item = &'a Arc<VolumeCopy>> {
    let copies = state.volume_copies.values().filter(move |copy| copy.node == *node && copy.is_restorable());
    copies.filter(move |copy| {
        copy.role == CopyRole::Kept || state.owner_of(&copy.of).is_ok_and(|(owner, _)| !state.node_is_ready(owner))
    })
}

/// The services with a replica that has data in an anonymous volume on the node, or may have.
fn services_with_data(state: &ClusterState, node: &NodeId) -> Vec<String> {
    let ran_there = |service: &&Arc<Service>| {
        let scaled_away = service.last_nodes.keys().copied().map(Slot::Replica);
        state.slots_of(&service.id).cloned().chain(scaled_away).any(|slot| {
            let mut volumes = state.anonymous_volumes(service, &slot);
            volumes.retain(|volume| volume.record.nodes.contains_key(node));
            volumes.iter().any(|volume| volume.has_data_on(node))
                || volumes.is_empty() && state.last_node(service, &slot) == Some(node)
        })
    };
    let services = state.services.values().filter(|it| it.is_applied() && !it.removing && it.has_anonymous_volumes());
    services.filter(ran_there).map(|service| service.id.to_string()).collect()
}
