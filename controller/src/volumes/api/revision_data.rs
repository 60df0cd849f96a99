//! Finds the snapshots with the data that a stack had at the end of a revision, for `rctl rollback --data`.
//!
//! A snapshot records the revisions that ended with its data, by the times at which they began. For example, a snapshot
//! of `db` is taken just before revision 5 replaces revision 4. It records revision 4, so a rollback to 4 reverts `db`
//! to it. Volumes and bind mounts that the rollback leaves unchanged are listed in the response too.

use std::{collections::BTreeSet, path::PathBuf};

use roster_controller_core::state::{ClusterState, History, Revision};
use roster_controller_planner::Revert;
use roster_model::{
    collect::CollectBTree,
    id::{ServiceId, StackName, VolumeName},
    spec::StackSpec,
};
use roster_proto::wire;
use tonic::Status;

use super::moves::not_reverted;
use crate::{
    images::resolve::refuse_missing_images, requests::history, rpc::status::invalid_id, volumes::api::VolumesApi,
};

pub(super) async fn find(
    api: &VolumesApi,
    earlier: &wire::EarlierStack,
) -> Result<wire::RevisionSnapshotsResponse, Status> {
    let state = api.cluster.read();
    let mut earlier = earlier.clone();
    let history = state.history.get(&StackName::new(earlier.stack.as_str()).map_err(invalid_id)?);
    // Revision 0 means that the user has not named one.
    if let Some(history) = history.filter(|_| earlier.revision == 0) {
        match undone_revision(&state, history).or(history.data_rollback_target()) {
            Some(target) => earlier.revision = target.number,
            None => refuse_data_before_removal(&state, history)?,
        }
    }
    let (stack, number) = history::earlier(&state, &earlier)?;
    refuse_missing_images(&state, &api.broker, &stack).await?;
    let revision = history.and_then(|history| history.revisions.iter().find(|revision| revision.number == number));
    let began = revision.map(|revision| revision.at).unwrap_or_default();
    let mut response = wire::RevisionSnapshotsResponse { revision: number, ..Default::default() };
    response.current_revision =
        Some(history.and_then(|history| history.running_revision()).map_or(0, |current| current.number));
    let volumes = volumes_with_data(&state, &stack);
    let mut covered: BTreeSet<&VolumeName> = BTreeSet::new();
    let mut lost_sources: BTreeSet<PathBuf> = BTreeSet::new();
    for &name in &volumes {
        if !covered.contains(name)
            && let Some(copy) =
                state.copies_of(name).find(|copy| copy.is_restorable() && copy.revisions.contains(&began))
        {
            response.snapshots.push(copy.name.to_string());
            let revert = Revert::new(&state, copy).map_err(not_reverted)?;
            covered.extend(revert.copies.into_keys());
            // A volume that stays behind on a lost node must not be listed as unchanged, because its replica starts
            // without that data. The revert itself warns of it.
            covered.extend(volumes.iter().copied().filter(|name| revert.lost.volumes.contains(*name)));
            lost_sources.extend(revert.lost.directories.into_iter().map(|(_, source)| source));
        }
    }
    if response.snapshots.is_empty() {
        let stack = &stack.name;
        return Err(Status::failed_precondition(
            match volumes.iter().find(|name| state.snapshot_policy(name).is_some()) {
                Some(name) => format!(
                    "volume {name} has no snapshot from the end of revision {number}, so nothing was changed. To use another \
                 one from `rctl volume inspect {name}`, run `rctl stop {stack}`, `rctl volume revert SNAPSHOT` and `rctl rollback \
                 {stack} {number}`"
                ),
                None => format!(
                    "stack {stack} has no snapshots from revision {number}, which need `x-snapshots` in its file and \
                 never include bind mounts; without --data, only its services are rolled back"
                ),
            },
        ));
    }
    response.other_volumes = volumes.difference(&covered).map(ToString::to_string).collect();
    let sources = stack.services.values().flat_map(|service| service.task.writable_sources()).collect_set();
    response.bind_mounts = sources
        .into_iter()
        .filter(|source| !lost_sources.contains(*source))
        .map(|source| source.display().to_string())
        .collect();
    Ok(response)
}

/// The latest revision, if the stack's last change was `rollout undo`, with a snapshot before it. An undo adds no
/// revision, so the one before the latest would skip that change.
fn undone_revision<'a>(state: &ClusterState, history: &'a History) -> Option<&'a Revision> {
    let latest = history.revisions.last().filter(|revision| revision.rolled_back)?;
    let mut services = state.services.values().filter(|service| service.id.stack == history.stack);
    let was_undone = services.any(|service| service.rollout.undone.is_some());
    let mut copies = state.volume_copies.values();
    let has_snapshot = copies.any(|copy| copy.is_restorable() && copy.revisions.contains(&latest.at));
    (was_undone && has_snapshot).then_some(latest)
}

/// The volumes that the revision's services would find data in.
fn volumes_with_data<'a>(state: &'a ClusterState, stack: &StackSpec) -> BTreeSet<&'a VolumeName> {
    let mut volumes = BTreeSet::new();
    for (name, volume) in &state.volumes {
        let has_data =
            volume.has_data() && !volume.is_as_sent || !volume.per_node.is_empty() || !volume.spec.is_local();
        if has_data && stack.volumes.keys().any(|declared| declared.matches(name)) {
            volumes.insert(name);
        }
    }
    for name in stack.services.keys() {
        if let Some(service) = state.services.get(&ServiceId::new(stack.name.clone(), name.clone())) {
            volumes.extend(state.live_anonymous_volumes(service).map(|volume| volume.name));
        }
    }
    volumes
}

/// Removing a stack removes its revisions, so only the user has the file that fits the data from before that.
fn refuse_data_before_removal(state: &ClusterState, history: &History) -> Result<(), Status> {
    let (stack, mut covered, mut commands) = (&history.stack, BTreeSet::new(), Vec::new());
    let is_earlier = |time| history.revisions.iter().all(|revision| revision.at != time);
    for volume in state.volumes.values().filter(|volume| volume.stack.as_ref() == Some(stack)) {
        let marked = state
            .copies_of(&volume.name)
            .filter(|copy| copy.is_restorable() && copy.revisions.iter().copied().any(is_earlier));
        if let Some(copy) = marked.max_by_key(|copy| copy.order())
            && !covered.contains(&copy.of)
        {
            covered.extend(&copy.group);
            commands.push(format!("`rctl volume revert {}`", copy.name));
        }
    }
    if commands.is_empty() {
        return Ok(());
    }
    Err(Status::failed_precondition(format!(
        "stack {stack} was removed before its only revision, so there is no earlier code to return to. For the data from \
         before that revision, run `rctl stop {stack}` and {}, and then apply the earlier file",
        commands.join(", ")
    )))
}
