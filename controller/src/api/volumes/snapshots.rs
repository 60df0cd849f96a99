//! Checks requests for snapshots, which the leader's [`Snapshots`](crate::leader::snapshots) takes, and finds those of
//! a revision.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use roster_controller_core::{
    protocol::SNAPSHOTS,
    state::{CopyReason, VolumeCopy, command::Refusal},
};
use roster_controller_planner::Revert;
use roster_model::{
    id::{StackName, VolumeName},
    spec::SnapshotPolicy,
};
use roster_proto::wire;
use tonic::Status;

use super::moves::not_reverted;
use crate::{
    api::{Api, history, refuse_missing_images, version_gate::all_know},
    leader::snapshots::SnapshotRequest,
    status::{invalid_id, refused},
};

const MAX_LABEL: usize = 40;

pub(super) async fn take(api: &Api, request: wire::SnapshotRequest) -> Result<wire::SnapshotResponse, Status> {
    let state = api.cluster.read();
    all_know(&state, SNAPSHOTS, "cannot take snapshots")?;
    let volume = VolumeName::new(request.volume).map_err(invalid_id)?;
    if let Some(copy) = state.volume_copies.get(&volume) {
        return Err(refused(Refusal::IsCopy { copy: volume, of: copy.of.clone() }));
    }
    if let Err(Refusal::NoSuchVolume(_)) = state.owner_of(&volume) {
        return Err(Status::not_found(format!(
            "there is no volume {volume}: use its full name from `rctl volume ls`, such as STACK_VOLUME"
        )));
    }
    if request.label.as_deref().is_some_and(|label| !is_label(label)) {
        return Err(Status::invalid_argument(format!(
            "a snapshot's name has up to {MAX_LABEL} letters, digits, '-', '_' or '.', and not only digits"
        )));
    }
    let max_pause = request.max_pause_ms.map(Duration::from_millis);
    if let Some(max_pause) = max_pause {
        SnapshotPolicy::check_max_pause(max_pause).map_err(Status::invalid_argument)?;
    }
    let (reason, revision) = match request.stack {
        None => (CopyReason::Manual, None),
        Some(stack) => {
            let history = state.history.get(&StackName::new(stack.as_str()).map_err(invalid_id)?);
            let Some(latest) = history.and_then(|history| history.revisions.last()) else {
                return Err(Status::not_found(format!("there is no revision history for stack {stack}")));
            };
            (CopyReason::BeforeRevision(latest.number.saturating_add(1)), Some(latest.at))
        }
    };
    let request = SnapshotRequest { volume, reason, label: request.label, revision, max_pause };
    let taken = api.snapshots.take(&request).await;
    taken.map_err(|failure| {
        Status::failed_precondition(format!("cannot take a snapshot of {}: {failure}", request.volume))
    })
}

/// Numbers are reserved for the snapshots without a label.
fn is_label(label: &str) -> bool {
    label.len() <= MAX_LABEL
        && label.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.'))
        && !label.chars().all(|c| c.is_ascii_digit())
}

pub(super) async fn for_revision(
    api: &Api,
    earlier: &wire::EarlierStack,
) -> Result<wire::RevisionSnapshotsResponse, Status> {
    let state = api.cluster.read();
    let mut earlier = earlier.clone();
    if earlier.revision == 0
        && let Some(history) = state.history.get(&StackName::new(earlier.stack.as_str()).map_err(invalid_id)?)
        && let Some(target) = history.data_rollback_target()
    {
        earlier.revision = target.number;
    }
    let (stack, number) = history::earlier(&state, &earlier)?;
    refuse_missing_images(&state, &api.broker, &stack).await?;
    let revisions = state.history.get(&stack.name).map_or(&[][..], |history| &history.revisions);
    let time = |number| revisions.iter().find(|revision| revision.number == number).map(|revision| revision.at);
    let (began, ended) = (time(number).unwrap_or_default(), time(number.saturating_add(1)));
    let mut response = wire::RevisionSnapshotsResponse { revision: number, ..Default::default() };
    let mut covered = BTreeSet::new();
    for (name, volume) in &state.volumes {
        let has_data = volume.has_data() || !volume.spec.is_local();
        if !has_data || covered.contains(name) || !stack.volumes.keys().any(|declared| declared.matches(name)) {
            continue;
        }
        match state.copies_of(name).find(|copy| copy.is_restorable() && copy.revisions.contains(&began)) {
            Some(marked) => {
                // If the change that followed that snapshot was refused, the revision has had later ones.
                let is_later = |copy: &&Arc<VolumeCopy>| {
                    copy.order() > marked.order() && ended.is_some_and(|ended| copy.since < ended)
                };
                let copy = state.automatic_snapshots(name).into_iter().find(is_later).unwrap_or(marked);
                response.snapshots.push(copy.name.to_string());
                covered.extend(Revert::new(&state, copy).map_err(not_reverted)?.copies.into_keys());
            }
            None if volume.spec.snapshots.is_none() || ended.is_some_and(|ended| volume.created >= ended) => {
                response.other_volumes.push(name.to_string())
            }
            None => {
                return Err(Status::failed_precondition(format!(
                    "volume {name} has no snapshot from the end of revision {number}, so nothing was changed. To use \
                     another one from `rctl volume ls`, run `rctl stop {0}`, `rctl volume revert SNAPSHOT` and `rctl \
                     rollback {0} {number}`",
                    stack.name
                )));
            }
        }
    }
    if response.snapshots.is_empty() {
        return Err(Status::failed_precondition(format!(
            "stack {} has no snapshots from revision {number}, which need `x-snapshots` on its volumes; without --data, \
             only its services are rolled back",
            stack.name
        )));
    }
    Ok(response)
}
