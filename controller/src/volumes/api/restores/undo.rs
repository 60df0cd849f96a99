//! Undoes a stack's last restore. A restore that has not switched yet is aborted. A completed one is undone by a second
//! restore, whose new data is the *kept* data: what the first one replaced and left on the nodes.
//!
//! For example, a restore has replaced the volume `db`, and has created `/srv/uploads`, which did not exist. The undo
//! reverts `db` to its kept copy. Nothing was kept of `/srv/uploads`, so the undo restores an empty archive there.

use std::{future::ready, sync::Arc};

use bytes::Bytes;
use futures::stream;
use roster_controller_core::state::{
    ClusterState, LocalPart, LocalTarget, LostData, MoveOptions, MovePhase, Restore, RestorePlan, RestoreStep,
    VolumeCopy, command::Command,
};
use roster_model::id::{NodeId, StackName, VolumeName};
use roster_proto::wire;
use tonic::Status;

use super::{
    has_owner, status,
    submission::{Destination, Submission},
};
use crate::{
    cluster::Requester,
    requests::refusals,
    rpc::status::invalid_id,
    volumes::api::{VolumesApi, moves, upload::EMPTY_ARCHIVE},
};

/// The restore that returns to the kept data.
struct Undo<'a> {
    state: &'a ClusterState,
    plan: RestorePlan,
    /// The kept data of volumes with an owner.
    copies: Vec<&'a Arc<VolumeCopy>>,
    /// The volumes and directories that had no data before the last restore, and so become empty.
    emptied: Vec<Destination>,
}

pub(in crate::volumes::api) async fn undo(
    api: &VolumesApi,
    requester: Requester,
    request: wire::UndoRestoreRequest,
) -> Result<wire::RestoreStatus, Status> {
    let state = api.cluster.read();
    let stack = StackName::new(request.stack).map_err(invalid_id)?;
    let last = last_restore(api, &state, &stack)?;
    if request.id.is_some_and(|id| id != last.id.0) {
        return Err(Status::failed_precondition(format!("stack {stack} has been restored again meanwhile")));
    }
    if last.may_abort() {
        if !request.dry_run {
            let step = RestoreStep::Abort { reason: "it was cancelled".to_owned() };
            refusals::propose(&api.cluster, requester, Command::AdvanceRestore { id: last.id, step }).await?;
        }
        return Ok(status(api, &state, last));
    }
    let undo = Undo::new(&state, &stack, last)?;
    if request.dry_run {
        return Ok(status(api, &state, last));
    }
    let submission = Submission::begin(api, requester, undo.plan).await?;
    let staged = async {
        for copy in undo.copies {
            moves::mark_copies(api, &copy.node, &[copy]).await?;
            let revert = Command::BeginRevert {
                copies: [copy.name.clone()].into(),
                options: MoveOptions::default(),
                to: Some(copy.node.clone()),
                lost: LostData::default(),
                creates_volumes: false,
                restore: Some(submission.id),
            };
            submission.propose(revert).await?;
        }
        submission.add_uploads(&undo.emptied).await?;
        for destination in &undo.emptied {
            submission.stage(destination, stream::once(ready(Ok(Bytes::from_static(EMPTY_ARCHIVE))))).await?;
        }
        Ok(())
    };
    submission.submit(staged).await
}

/// The stack's restore that has yet to switch, or else the last that has ended with new data.
fn last_restore<'a>(api: &VolumesApi, state: &'a ClusterState, stack: &StackName) -> Result<&'a Arc<Restore>, Status> {
    match state.restore_of(stack) {
        Some(restore) if restore.may_abort() => return Ok(restore),
        Some(restore) => {
            let failure = api.restores.last_failure(restore.id).map(|failure| format!(" (it waits: {failure})"));
            return Err(Status::failed_precondition(format!(
                "the restore of stack {stack} is switching to its data{}; undo it afterwards, or restore again",
                failure.unwrap_or_default()
            )));
        }
        None => {}
    }
    let is_done =
        |restore: &&Arc<Restore>| restore.phase == MovePhase::Done && restore.plan.stack.as_ref() == Some(stack);
    match state.restores.values().rfind(is_done) {
        Some(restore) if restore.plan.is_rollback => Err(Status::failed_precondition(format!(
            "the data of stack {stack} was last replaced by a rollback: `rctl rollback --data {stack} REVISION` returns \
             to an earlier revision of `rctl history {stack}`, with its data"
        ))),
        Some(restore) => Ok(restore),
        None => Err(Status::not_found(format!(
            "no restore of stack {stack} is recorded: `rctl volume revert` returns one volume to earlier data"
        ))),
    }
}

impl<'a> Undo<'a> {
    fn new(state: &'a ClusterState, stack: &StackName, last: &Restore) -> Result<Self, Status> {
        if !last.can_be_undone() {
            return Err(cannot_undo("it has replaced no data, or that of a lost node"));
        }
        let plan = RestorePlan { token: rand::random(), stack: Some(stack.clone()), ..RestorePlan::default() };
        let mut undo = Self { state, plan, copies: Vec::new(), emptied: Vec::new() };
        for (name, volume) in &last.volumes {
            undo.add_volume(name, &volume.to, volume.kept.as_ref().map(VolumeName::as_str))?;
        }
        for part in &last.plan.parts {
            match part.volume() {
                Some(name) if has_owner(state, name) => undo.add_volume(name, &part.node, part.kept.as_deref())?,
                _ => undo.add_part(part)?,
            }
        }
        Ok(undo)
    }

    fn add_volume(&mut self, name: &VolumeName, node: &NodeId, kept: Option<&str>) -> Result<(), Status> {
        self.require_node(name, node)?;
        let Some(kept) = kept else {
            // A volume that stores a project directory is left as it is, because emptying it would also remove the
            // files that were sent from the project.
            if self.state.volumes[name].spec.project_source().is_none() {
                self.emptied.push(Destination::Revert(name.clone(), node.clone()));
            }
            return Ok(());
        };
        let copy = self.state.copies_of(name).find(|copy| copy.name.as_str() == kept && copy.is_restorable());
        self.copies.push(copy.ok_or_else(|| cannot_undo(&format!("{kept} has been removed or reverted to")))?);
        Ok(())
    }

    fn add_part(&mut self, part: &LocalPart) -> Result<(), Status> {
        if let Some(name) = part.volume().filter(|name| self.state.anonymous_volume(name).is_some()) {
            self.require_node(name, &part.node)?;
        }
        let can_be_empty = match &part.target {
            LocalTarget::Volume { project_source, .. } => project_source.is_none(),
            LocalTarget::HostPath { is_file, .. } => !is_file,
        };
        let mut next = LocalPart::new(part.node.clone(), part.target.clone(), part.is_per_node);
        next.source.clone_from(&part.kept);
        if next.source.is_some() {
            self.plan.parts.push(next);
        } else if can_be_empty {
            self.emptied.push(Destination::add_part(&mut self.plan, next));
        }
        Ok(())
    }

    fn require_node(&self, name: &VolumeName, node: &NodeId) -> Result<(), Status> {
        match self.state.owner_of(name) {
            Ok((owner, _)) if owner != node => Err(cannot_undo(&format!("volume {name} has moved to {owner} since"))),
            Ok(_) if !self.state.node_is_ready(node) => Err(cannot_undo(&format!("node {node} is unreachable"))),
            Ok(_) => Ok(()),
            Err(_) => Err(cannot_undo(&format!("volume {name} has no data any more"))),
        }
    }
}

fn cannot_undo(why: &str) -> Status {
    Status::failed_precondition(format!(
        "the last restore cannot be undone, because {why}; `rctl volume revert` returns one volume to earlier data"
    ))
}
