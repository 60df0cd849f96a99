//! Checks requests for backups, which the leader's [`Snapshots`](crate::volumes::snapshots) copies, and streams them.

use std::{sync::Arc, time::Duration};

use roster_model::{
    id::{StackName, VolumeName},
    spec::SnapshotPolicy,
};
use roster_proto::wire::{self, backup_data_request::Subject};
use tonic::Status;

use super::files;
use crate::{
    rpc::{
        reply::{self, Reply, ReplyStream},
        status::{invalid_id, refused},
    },
    volumes::{
        api::VolumesApi,
        snapshots::{BackupRequest, BackupScope},
        stack_data,
    },
};

pub(super) async fn list(api: &VolumesApi, request: wire::StackDataRequest) -> Result<wire::DataItems, Status> {
    let (state, stack) = (api.cluster.read(), StackName::new(request.stack).map_err(invalid_id)?);
    if let Some(restore) = state.restore_of(&stack).filter(|restore| restore.may_abort()) {
        return Err(refused(state.busy_with(restore, &stack)));
    }
    let items = if request.merge_shared_paths {
        stack_data::list(&api.broker, &state, &stack).await?
    } else {
        stack_data::list_by_node(&api.broker, &state, &stack).await?
    };
    // Without the flag, the rctl of 0.7.0 would restore with calls that no longer exist.
    Ok(wire::DataItems { items, supports_restores: true, ..Default::default() })
}

pub(super) async fn stream(
    api: &VolumesApi,
    request: wire::BackupDataRequest,
) -> Reply<ReplyStream<wire::BackupDataResponse>> {
    let scope = match request.subject {
        Some(Subject::Stack(stack)) => {
            BackupScope::Stack { name: StackName::new(stack).map_err(invalid_id)?, excluded: request.excluded }
        }
        Some(Subject::Volume(wire::ExportVolumeRequest { name, node })) => {
            let name = VolumeName::new(name).map_err(invalid_id)?;
            let node = files::source(&api.cluster.read(), &api.broker, &name, node.as_deref()).await?;
            BackupScope::Volume { name, node }
        }
        None => return Err(Status::invalid_argument("name a stack or a volume")),
    };
    let max_pause = request.max_pause_ms.map(Duration::from_millis);
    if let Some(max_pause) = max_pause {
        SnapshotPolicy::check_max_pause(max_pause).map_err(Status::invalid_argument)?;
    }
    let (snapshots, request) = (Arc::clone(&api.snapshots), BackupRequest { scope, max_pause });
    Ok(reply::stream(&api.shutdown, async move |replies| {
        snapshots.back_up(&request, &replies).await.map_err(|failure| Status::failed_precondition(failure.to_string()))
    }))
}
