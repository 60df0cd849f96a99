//! Decides whether an import may begin, and what to ask of the node's agent. The agent checks again when the archive
//! has arrived, because only it knows which files would be overwritten, and a container may have started meanwhile.

use roster_controller_core::state::ClusterState;
use roster_model::{
    id::{NodeId, VolumeName},
    spec::{Mount, sent_files::STORED_ENTRY},
    task::{Task, TaskState},
};
use roster_proto::wire::{
    self,
    import_order::{Layout, Mode},
    volume_request::Request,
};
use tonic::Status;

use crate::volumes::survey::place;

pub(super) fn for_agent(state: &ClusterState, name: &VolumeName, node: &NodeId, mode: Mode) -> Result<Request, Status> {
    let mounted_by = running_user(state, name, node);
    if let (Mode::Replace, Some(user)) = (mode, &mounted_by) {
        return Err(Status::failed_precondition(format!(
            "volume {name} cannot be replaced while {user} has it mounted: run `rctl stop {user}` first"
        )));
    }
    Ok(Request::ImportOrder(wire::ImportOrder {
        volume: Some(place(state, name, node)),
        mode: mode.into(),
        mounted_by,
        layout: layout(state, name).into(),
    }))
}

/// The layout that the volume's files must have: that of a project directory, or that of a plain volume. It is
/// `Unspecified` if the volume may yet become a project directory, or a service mounts a subpath of that layout.
pub(super) fn layout(state: &ClusterState, name: &VolumeName) -> Layout {
    let volume = state.volumes.get(name);
    if volume.is_some_and(|volume| volume.spec.project_source().is_some()) {
        return Layout::Project;
    }
    // A backup may be restored before the apply that labels the volume. A project directory's name ends with a hash.
    let suffix = name.as_str().rsplit_once('-').map_or("", |(_, suffix)| suffix);
    let has_hash = suffix.len() == 8 && suffix.bytes().all(|byte| byte.is_ascii_hexdigit());
    let may_get_label = has_hash && volume.is_none_or(|volume| volume.stack.is_none());
    let uses_export_layout =
        state.services.values().flat_map(|service| &service.spec.task.mounts).any(|mount| match mount {
            Mount::Volume { name: Some(mounted), subpath: Some(subpath), .. } => {
                mounted.matches(name) && subpath.starts_with(STORED_ENTRY)
            }
            _ => false,
        });
    if may_get_label || uses_export_layout { Layout::Unspecified } else { Layout::Plain }
}

/// The name of a service or plain container that runs with the files that `node` has as this volume.
fn running_user(state: &ClusterState, name: &VolumeName, node: &NodeId) -> Option<String> {
    let is_shared = state.volumes.get(name).is_some_and(|volume| !volume.spec.is_local());
    let runs_with_volume = |task: &Task| {
        let is_own = name.as_str().starts_with(&VolumeName::prefix_of_replica(&task.service, &task.slot));
        task.status.state == TaskState::Running
            && (is_shared || task.node.as_ref() == Some(node))
            && (is_own || state.mounts(task, name))
    };
    let task = state.tasks.values().find(|task| runs_with_volume(task))?;
    Some(task.container.as_ref().map_or_else(|| task.service.to_string(), ToString::to_string))
}
