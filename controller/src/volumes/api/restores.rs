//! Begins restores: of an archive, of one volume's files, and of a revision's snapshots. The leader's
//! [`Restores`](crate::volumes::restores) completes them.

mod plan;
mod submission;
mod undo;

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::{Stream, stream};
use roster_backup::{Item, Location};
use roster_controller_core::state::{
    ClusterState, LocalPart, LocalTarget, MoveOptions, MovePhase, Restore, RestorePlan, VolumeUse, command::Command,
};
use roster_controller_planner::VolumeGroup;
use roster_model::id::{NodeId, StackName, Version, VolumeName};
use roster_proto::wire::{self, restore_data_request::Part, restore_status::Data, volume_move::Phase};
use tonic::{Status, Streaming};

use self::submission::{Destination, Submission};
pub(super) use self::{plan::plan, undo::undo};
use super::{
    moves::{self, Purpose},
    revision_data,
};
use crate::{cluster::Requester, rpc::status::invalid_id, volumes::api::VolumesApi};

/// Whether the volume is replaced by a revert, which needs its one owner.
fn has_owner(state: &ClusterState, name: &VolumeName) -> bool {
    !name.is_of_replica() && state.owner_of(name).is_ok()
}

pub(super) async fn restore(
    api: &VolumesApi,
    requester: Requester,
    mut messages: Streaming<wire::RestoreDataRequest>,
) -> Result<wire::RestoreStatus, Status> {
    let Some(Part::Header(header)) = messages.message().await?.and_then(|first| first.part) else {
        return Err(Status::invalid_argument("the first message must list the items"));
    };
    let state = api.cluster.read();
    let stack = StackName::new(header.stack).map_err(invalid_id)?;
    let mut plan = RestorePlan { token: header.token, stack: Some(stack), ..RestorePlan::default() };
    let mut destinations = Vec::new();
    for item in &header.items {
        let item = Item::try_from(item).map_err(invalid_id)?;
        destinations.push(match &item.location {
            Location::Volume(name) if has_owner(&state, name) => Destination::Revert(name.clone(), item.node),
            _ => Destination::add_part(&mut plan, plan::local_part(&item, &plan::inspect(api, &item, false).await?)),
        });
    }
    let submission = Submission::begin(api, requester, plan).await?;
    let staged = async {
        submission.add_uploads(&destinations).await?;
        for destination in &destinations {
            submission.stage(destination, item_chunks(&mut messages)).await?;
        }
        Ok(())
    };
    submission.submit(staged).await
}

/// The chunks up to the end of the current item.
fn item_chunks(messages: &mut Streaming<wire::RestoreDataRequest>) -> impl Stream<Item = Result<Bytes, Status>> {
    stream::try_unfold(messages, async |messages| match messages.message().await?.and_then(|message| message.part) {
        Some(Part::Data(data)) => Ok(Some((data, messages))),
        Some(Part::EndOfItem(_)) => Ok(None),
        _ => Err(Status::invalid_argument("the request ends in the middle of an item")),
    })
}

/// Replaces the data that the volume has, or had on a lost node. Returns when the node uses the new data.
pub(super) async fn replace(
    api: &VolumesApi,
    requester: Requester,
    name: VolumeName,
    node: NodeId,
    archive: impl Stream<Item = Result<Bytes, Status>>,
) -> Result<wire::ImportVolumeResponse, Status> {
    let state = api.cluster.read();
    let mut plan = RestorePlan { token: rand::random(), ..RestorePlan::default() };
    let destination = if has_owner(&state, &name) {
        refuse_running_job(&state, &name)?;
        Destination::Revert(name, node.clone())
    } else {
        let users = state.volume_users().get(&name).into_iter().filter(|(_, usage)| *usage == VolumeUse::Mounted);
        plan.services.extend(users.filter(|(user, _)| user.is_applied()).map(|(user, _)| user.id.clone()));
        Destination::add_part(
            &mut plan,
            LocalPart::new(node.clone(), LocalTarget::Volume { name, project_source: None }, true),
        )
    };
    let submission = Submission::begin(api, requester, plan).await?;
    let staged = async {
        submission.add_uploads(std::slice::from_ref(&destination)).await?;
        submission.stage(&destination, archive).await
    };
    submission.submit(staged).await?;
    let ended = submission.await_end().await?;
    let old_content = if ended.can_be_undone { ended.data.iter().find_map(|data| data.kept.clone()) } else { None };
    Ok(wire::ImportVolumeResponse { node: node.to_string(), old_content, restore: Some(ended) })
}

/// A job that was stopped in the middle would repeat its work.
fn refuse_running_job(state: &ClusterState, name: &VolumeName) -> Result<(), Status> {
    let group = VolumeGroup::in_place(state, name).ok().filter(|group| state.node_is_ready(group.node));
    match group.and_then(|group| group.awaited_task()).filter(|task| state.mounts(task, name)) {
        None => Ok(()),
        Some(task) => {
            let user = task.container.as_ref().map_or_else(|| task.service.to_string(), ToString::to_string);
            Err(Status::failed_precondition(format!(
                "volume {name} cannot be replaced while {user} has it mounted: run `rctl stop {user}` first"
            )))
        }
    }
}

/// Returns the id of the restore, whose switch also executes `revision`.
pub(crate) async fn roll_back(
    api: &VolumesApi,
    requester: Requester,
    earlier: &wire::EarlierStack,
    revision: Command,
) -> Result<Version, Status> {
    let snapshots = revision_data::find(api, earlier).await?.snapshots;
    let plan = RestorePlan {
        token: rand::random(),
        stack: Some(StackName::new(earlier.stack.as_str()).map_err(invalid_id)?),
        is_rollback: true,
        revision: Some(Box::new(revision)),
        ..RestorePlan::default()
    };
    let submission = Submission::begin(api, requester, plan).await?;
    let added = async {
        for snapshot in snapshots {
            let (state, name) = (api.cluster.read(), VolumeName::new(snapshot).map_err(invalid_id)?);
            let purpose = Purpose::Rollback(submission.id);
            let (_, revert) = moves::revert(api, &state, &name, MoveOptions::default(), purpose).await?;
            submission.propose(revert).await?;
        }
        Ok(())
    };
    submission.submit(added).await.map(|status| Version(status.id))
}

pub(super) fn status(api: &VolumesApi, state: &ClusterState, restore: &Restore) -> wire::RestoreStatus {
    let awaited = state.unsettled_parts(restore).find(|(_, part)| !state.node_is_ready(&part.node));
    let awaits_node = restore.phase == MovePhase::Switching && awaited.is_some();
    let reason = match (&restore.phase, &restore.plan.stack) {
        (MovePhase::Aborted { reason }, _) => reason.clone(),
        (MovePhase::Done, _) => String::new(),
        (_, Some(stack)) if awaits_node => state.busy_with(restore, stack).to_string(),
        _ => api.restores.last_failure(restore.id).unwrap_or_default(),
    };
    let phase = match restore.phase {
        MovePhase::Copying => Phase::Copying,
        MovePhase::Stopping => Phase::Stopping,
        MovePhase::Switching => Phase::Switching,
        MovePhase::Done => Phase::Done,
        MovePhase::Aborted { .. } => Phase::Aborted,
    };
    let mut services = BTreeSet::from_iter(&restore.stopped);
    let mut data = Vec::new();
    for (name, volume) in &restore.volumes {
        // The replicas of a lost node may still lack their other volumes.
        if let Some(moved) = state.volume_moves.get(&volume.move_id).filter(|moved| moved.from == moved.to) {
            services.extend(moved.stopped.iter().map(|(service, _)| service));
        }
        let location =
            wire::DataLocation { volume: name.to_string(), node: volume.to.to_string(), ..Default::default() };
        data.push(Data { location: Some(location), kept: volume.kept.as_ref().map(ToString::to_string) });
    }
    for part in &restore.plan.parts {
        let mut location = wire::DataLocation { node: part.node.to_string(), ..Default::default() };
        match &part.target {
            LocalTarget::Volume { name, .. } => location.volume = name.to_string(),
            LocalTarget::HostPath { path, .. } => location.host_path = path.display().to_string(),
        }
        data.push(Data { location: Some(location), kept: part.kept.clone() });
    }
    wire::RestoreStatus {
        id: restore.id.0,
        token: restore.plan.token,
        version: restore.version.0,
        began: restore.began.into(),
        phase: phase.into(),
        reason,
        data,
        services: services.into_iter().map(ToString::to_string).collect(),
        can_be_undone: restore.can_be_undone(),
        awaits_node,
    }
}
