//! Records the reports of a host that is shutting down. Its agent has exited, so it has no session.

use std::collections::BTreeSet;

use roster_controller_core::state::command::{Command, DataInventory};
use roster_model::{
    collect::CollectBTree,
    id::{NodeId, TaskId, VolumeName},
};
use roster_proto::wire;
use tonic::Status;

use super::{
    Dispatcher,
    session::{check_origin, micros},
};
use crate::{
    rpc::{
        forward::Origin,
        status::{invalid_id, retry_safe},
    },
    volumes::written_volumes::MAX_CHANGES_PER_COMMAND,
};

pub(super) async fn record(
    dispatcher: &Dispatcher,
    origin: Option<&Origin>,
    request: wire::ShutdownRequest,
) -> Result<wire::ShutdownResponse, Status> {
    let node = NodeId::new(request.node).map_err(invalid_id)?;
    check_origin(origin, &node)?;
    if !dispatcher.lead(None).await? {
        return Err(retry_safe("no controller leads now: try again"));
    }
    // The caller may be a clone of the host that has the node.
    if dispatcher.sessions.get(&node).is_some() {
        return Err(retry_safe(format!("the agent of node {node} is still connected: try again")));
    }
    dispatcher.liveness.heard(&node);
    let state = dispatcher.cluster.read();
    let mut written = Vec::new();
    for name in request.written {
        let name = VolumeName::new(name).map_err(invalid_id)?;
        if state.volumes.get(&name).is_some_and(|volume| volume.is_as_sent)
            && let Ok((owner, epoch)) = state.owner_of(&name)
            && *owner == node
        {
            let found = DataInventory { as_sent: vec![(name, epoch, false)], ..DataInventory::default() };
            dispatcher.commit(&node, Command::NoteFindings { found }).await?;
        } else if state.is_new_write(&node, &name) {
            written.push((node.clone(), name, Some(true)));
        }
    }
    // The volumes come first, because the replicas that have stopped are placed by them.
    for written in written.chunks(MAX_CHANGES_PER_COMMAND) {
        let found = DataInventory { written: written.to_vec(), ..DataInventory::default() };
        dispatcher.commit(&node, Command::NoteFindings { found }).await?;
    }
    let stopping: BTreeSet<TaskId> =
        request.stopping.into_iter().map(TaskId::new).try_collect_set().map_err(invalid_id)?;
    let command = Command::NoteShutdown { node: node.clone(), stopping };
    if !dispatcher.is_redundant(&node, &command) {
        dispatcher.commit(&node, command).await?;
    }
    Ok(wire::ShutdownResponse { heartbeat_period: micros(dispatcher.liveness.period()) })
}
