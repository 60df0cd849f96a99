//! Checks requests for snapshots, which the leader's [`Snapshots`](crate::volumes::snapshots) takes.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use roster_controller_core::state::{
    ClusterState, CopyReason, SnapshotStep,
    command::{Command, CommandError},
};
use roster_model::{
    collect::CollectBTree,
    id::{StackName, VolumeName},
    spec::SnapshotPolicy,
};
use roster_proto::wire;
use tonic::Status;

use crate::{
    rpc::status::{invalid_id, refused},
    volumes::{api::VolumesApi, snapshots::SnapshotRequest},
};

const MAX_LABEL: usize = 40;

pub(super) async fn take(api: &VolumesApi, request: wire::SnapshotRequest) -> Result<wire::SnapshotResponse, Status> {
    let state = api.cluster.read();
    if request.label.as_deref().is_some_and(|label| !is_label(label)) {
        return Err(Status::invalid_argument(format!(
            "a snapshot's name has up to {MAX_LABEL} letters, digits, '-', '_' or '.', and not only digits"
        )));
    }
    let mut volumes = BTreeMap::new();
    for name in request.more_volumes.iter().chain([&request.volume]) {
        let max_pause = request.max_pause_ms_by_volume.get(name).copied().or(request.max_pause_ms);
        let max_pause = max_pause.map(Duration::from_millis);
        if let Some(max_pause) = max_pause {
            SnapshotPolicy::check_max_pause(max_pause).map_err(Status::invalid_argument)?;
        }
        volumes.insert(existing_volume(&state, name)?, max_pause);
    }
    // A snapshot from before a change to a stack is marked with the revision that the change ends. The mark is the time
    // at which that revision was applied, not its number.
    let (reason, revision_applied_at) = match request.stack {
        None => (CopyReason::Manual, None),
        Some(stack) => {
            let history = state.history.get(&StackName::new(stack.as_str()).map_err(invalid_id)?);
            match history.and_then(|history| history.revisions.last()) {
                Some(latest) => (CopyReason::BeforeRevision(latest.number.saturating_add(1)), Some(latest.at)),
                // The stack was removed with its history. Any time marks the snapshot as one from before a change.
                None => (CopyReason::BeforeRevision(1), Some(api.cluster.now())),
            }
        }
    };
    if let Some(label) = &request.label {
        let copies = find_orphaned_anonymous_copies(&state, &Vec::from_iter(volumes.keys()), label)?;
        if !copies.is_empty() {
            api.cluster.change(Command::DiscardCopies { copies, expired: false }).await?;
        }
    }
    let request = SnapshotRequest { volumes, reason, label: request.label, revision: revision_applied_at };
    api.snapshots.take(&request).await.map_err(|failure| Status::failed_precondition(failure.to_string()))
}

/// Ends the default copies of anonymous volumes that were removed. The state machine does that for named ones.
pub(super) async fn end_default_copies(
    api: &VolumesApi,
    volumes: &BTreeSet<VolumeName>,
    is_data_lost: bool,
) -> Result<(), Status> {
    let state = api.cluster.read();
    let copies = state.volume_copies.values().filter(|copy| copy.is_default() && volumes.contains(&copy.of));
    let copies = copies.map(|copy| copy.name.clone()).collect_set();
    if !copies.is_empty() {
        let step = SnapshotStep::EndDefaultCopies { copies, is_data_lost };
        api.cluster.change(Command::AdvanceSnapshot { step }).await?;
    }
    Ok(())
}

/// Finds the copies of anonymous volumes that must be discarded before `label` can be used again for the `requested`
/// volumes. The result is empty if the label is not in use.
///
/// A snapshot consists of one copy for each of the volumes that are mounted together. For example, if a service mounts
/// `shop_db` and an anonymous volume, a snapshot of `shop_db` with the label `test` copies both. After
/// `rctl volume rm shop_db.snapshot-test`, the anonymous volume's copy is orphaned: it still occupies the label,
/// although the user never asked for it.
///
/// Fails if the earlier snapshot still has any copy that the user must remove explicitly.
fn find_orphaned_anonymous_copies(
    state: &ClusterState,
    requested: &[&VolumeName],
    label: &str,
) -> Result<BTreeSet<VolumeName>, Status> {
    let mut copies = Vec::from_iter(state.volume_copies.values());
    copies.retain(|copy| {
        copy.reason == CopyReason::Manual
            && copy.is_restorable()
            && copy.of.snapshot(label).is_ok_and(|name| name == copy.name)
            && requested.iter().any(|name| copy.group.contains(*name))
    });
    let names = copies.iter().map(|copy| copy.name.clone()).collect_set();
    let is_on_ready_node = |name: &VolumeName| state.owner_of(name).is_ok_and(|(node, _)| state.node_is_ready(node));
    // A copy may be discarded without asking only if its volume meets three conditions:
    // - It is anonymous, which is what `is_of_replica` tests.
    // - The request does not name it. Otherwise the user is asking for a snapshot that already exists.
    // - Its data is on a ready node. Otherwise the copy may be all that is left of that data.
    // If the label is not in use, `copies` is empty, so `all` is true and there is nothing to discard.
    if copies.iter().all(|copy| copy.of.is_of_replica() && !requested.contains(&&copy.of) && is_on_ready_node(&copy.of))
    {
        return Ok(names);
    }
    let names = Vec::from_iter(names.iter().map(VolumeName::as_str)).join(" ");
    Err(Status::failed_precondition(format!(
        "a snapshot named {label} already exists: choose another name, or remove it with `rctl volume rm {names}`"
    )))
}

fn existing_volume(state: &ClusterState, name: &str) -> Result<VolumeName, Status> {
    let volume = VolumeName::new(name).map_err(invalid_id)?;
    if let Some(copy) = state.volume_copies.get(&volume) {
        return Err(refused(CommandError::IsCopy { copy: volume, of: copy.of.clone() }));
    }
    if let Err(CommandError::NoSuchVolume(_)) = state.owner_of(&volume) {
        return Err(Status::not_found(format!(
            "there is no volume {volume}: use its full name from `rctl volume ls`, such as STACK_VOLUME"
        )));
    }
    Ok(volume)
}

/// Numbers are reserved for the snapshots without a label.
fn is_label(label: &str) -> bool {
    label.len() <= MAX_LABEL
        && label.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.'))
        && !label.chars().all(|c| c.is_ascii_digit())
}
