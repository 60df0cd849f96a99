//! The first stage of a restore, which lasts only as long as the client's request: it begins the restore, passes the
//! uploaded archives to the nodes, and *submits* the restore. From then on, the leader continues without the client.

use std::sync::Arc;

use bytes::Bytes;
use futures::Stream;
use roster_controller_core::state::{
    ClusterState, LocalPart, LocalTarget, MovePhase, Restore, RestorePlan, RestoreStep,
    command::{Command, CommandError},
};
use roster_model::id::{NodeId, Version, VolumeName};
use roster_proto::wire::{self, import_order::Layout, restore_order::Step, volume_request::Request};
use tonic::Status;

use crate::{
    cluster::Requester,
    requests::refusals,
    rpc::status::refused,
    volumes::{
        api::{VolumesApi, import_order, upload},
        restores::{OpenRequest, part_order},
    },
};

/// Where an uploaded archive is staged.
#[derive(Debug)]
pub(super) enum Destination {
    /// In the incoming copy of this volume's revert to this node.
    Revert(VolumeName, NodeId),
    /// Beside the target of the part at this position.
    Part(usize),
}

impl Destination {
    pub(super) fn add_part(plan: &mut RestorePlan, part: LocalPart) -> Self {
        plan.parts.push(part);
        Self::Part(plan.parts.len() - 1)
    }
}

/// If this is dropped before [`Self::submit`] has succeeded, the leader abandons the restore.
pub(super) struct Submission<'a> {
    api: &'a VolumesApi,
    requester: Requester,
    pub(super) id: Version,
    _request: OpenRequest,
}

impl<'a> Submission<'a> {
    pub(super) async fn begin(api: &'a VolumesApi, requester: Requester, plan: RestorePlan) -> Result<Self, Status> {
        let request = api.restores.open_request(plan.token);
        let requester = requester.without_id();
        let id = refusals::propose(&api.cluster, requester.clone(), Command::BeginRestore { plan }).await?.version;
        Ok(Self { api, requester, id, _request: request })
    }

    pub(super) async fn propose(&self, command: Command) -> Result<(), Status> {
        refusals::propose(&self.api.cluster, self.requester.clone(), command).await.map(drop)
    }

    async fn step(&self, step: RestoreStep) -> Result<(), Status> {
        self.propose(Command::AdvanceRestore { id: self.id, step }).await
    }

    /// Adds all reverts first, so that none is refused after a long upload.
    pub(super) async fn add_uploads(&self, destinations: &[Destination]) -> Result<(), Status> {
        for destination in destinations {
            if let Destination::Revert(volume, node) = destination {
                self.step(RestoreStep::AddUpload { volume: volume.clone(), node: node.clone() }).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn stage(
        &self,
        destination: &Destination,
        archive: impl Stream<Item = Result<Bytes, Status>>,
    ) -> Result<(), Status> {
        let state = self.api.cluster.read();
        let restore = self.restore(&state)?;
        let (node, order, title) = match destination {
            Destination::Revert(name, node) => (node, copy_order(&state, restore, name)?, format!("volume {name}")),
            Destination::Part(index) => {
                let part = &restore.plan.parts[*index];
                let layout = part_layout(&state, part).into();
                let order = wire::RestoreOrder { layout, ..part_order(restore, *index, Step::Stage) };
                (&part.node, order, part.target.to_string())
            }
        };
        match upload::send(&self.api.broker, node, Request::Restore(order), archive).await {
            Ok(_) => Ok(()),
            // A client takes `Unavailable` to mean that it should retry with a controller. Here the failure is the
            // node's, so it gets another code.
            Err(status) if status.code() == tonic::Code::Unavailable => {
                Err(Status::failed_precondition(format!("{title}: {}", status.message())))
            }
            Err(status) => Err(Status::new(status.code(), format!("{title}: {}", status.message()))),
        }
    }

    /// Leaves the restore to the leader once `staging` has succeeded. Otherwise the restore has ended on return.
    pub(super) async fn submit(
        &self,
        staging: impl Future<Output = Result<(), Status>>,
    ) -> Result<wire::RestoreStatus, Status> {
        let staged = tokio::select! {
            staged = staging => staged,
            // A user may cancel the restore while its client sends nothing.
            ended = self.await_end() => ended.map(drop),
        };
        if let Err(status) = staged {
            if let Err(error) = self.step(RestoreStep::Abort { reason: status.message().to_owned() }).await {
                tracing::debug!(error = error.message(), "cannot abandon a restore; the leader's loop does that");
            }
            return Err(status);
        }
        self.step(RestoreStep::Submit).await?;
        let state = self.api.cluster.read();
        Ok(super::status(self.api, &state, self.restore(&state)?))
    }

    /// Fails if the restore is abandoned, or waits for an unreachable node.
    pub(super) async fn await_end(&self) -> Result<wire::RestoreStatus, Status> {
        let mut states = self.api.cluster.watch();
        loop {
            let state = states.borrow_and_update().clone();
            let restore = self.restore(&state)?;
            let status = super::status(self.api, &state, restore);
            match restore.phase {
                MovePhase::Done => return Ok(status),
                MovePhase::Aborted { .. } => return Err(Status::failed_precondition(status.reason)),
                _ if status.awaits_node => {
                    return Err(Status::failed_precondition(
                        "its node has become unreachable, and switches to the new data when it returns",
                    ));
                }
                _ => states.changed().await.map_err(|_| Status::unavailable("the controller is stopping"))?,
            }
        }
    }

    fn restore<'s>(&self, state: &'s ClusterState) -> Result<&'s Arc<Restore>, Status> {
        state.restores.get(&self.id).ok_or_else(|| refused(CommandError::RestoreStepTooLate))
    }
}

fn copy_order(state: &ClusterState, restore: &Restore, name: &VolumeName) -> Result<wire::RestoreOrder, Status> {
    let moved = state.move_of(name).ok_or_else(|| refused(CommandError::RestoreStepTooLate))?;
    let volume = &moved.volumes[name];
    Ok(wire::RestoreOrder {
        step: Step::Stage.into(),
        volume: name.to_string(),
        label: format!("copy-{:x}-{}", restore.plan.token, moved.id),
        copy: Some(volume.incoming.to_string()),
        epoch: Some(volume.incoming_epoch.0),
        layout: import_order::layout(state, name).into(),
        ..Default::default()
    })
}

fn part_layout(state: &ClusterState, part: &LocalPart) -> Layout {
    match &part.target {
        LocalTarget::Volume { name, project_source: Some(_) } if !state.volumes.contains_key(name) => Layout::Project,
        LocalTarget::Volume { name, .. } => import_order::layout(state, name),
        LocalTarget::HostPath { .. } => Layout::Unspecified,
    }
}
