//! When storage passes from one service or replica to another, as in a rename, the new writer waits until the former one
//! has exited.

use std::sync::Arc;

use roster_controller_core::state::{ClusterState, Service};
use roster_model::{
    cause::{Cause, StopReason},
    id::Slot,
    spec::{Storage, TaskSpec},
    task::{Desired, Task},
};

/// The live tasks that write to storage which their slots will no longer use.
pub(crate) struct FormerWriters(Vec<Arc<Task>>);

impl FormerWriters {
    pub(crate) fn find(state: &ClusterState) -> Self {
        let mut writers = Vec::new();
        let writes = |spec: &Arc<TaskSpec>| storage(state, spec).next().is_some();
        for service in state.services.values().filter(|service| service.specs.values().any(writes)) {
            let is_leaving = |task: &Task| is_surplus(service, task) || passes_volume_on(state, service, task);
            // A task on a node that is Down will not report its exit.
            let runs = |task: &Task| {
                !task.status.state.is_terminal() && task.node.as_ref().is_some_and(|it| state.node_is_ready(it))
            };
            writers.extend(state.tasks_of(&service.id).filter(|task| runs(task) && is_leaving(task)).cloned());
        }
        Self(writers)
    }

    /// The cause, if a task with this spec must not start in the slot yet.
    pub(crate) fn awaited_by(
        &self,
        state: &ClusterState,
        service: &Service,
        spec: &TaskSpec,
        slot: &Slot,
    ) -> Option<Cause> {
        let conflicts = |former: &&Arc<Task>| {
            let (Some(other), Some(other_spec)) = (state.services.get(&former.service), state.task_spec(former)) else {
                return false;
            };
            let is_given_up = |it: &Storage<'_>| {
                is_surplus(other, former) || !storage(state, other.task_spec()).any(|kept| kept == *it)
            };
            let is_shared = |own: &Storage<'_>| {
                storage(state, other_spec).filter(is_given_up).any(|theirs| match (*own, theirs) {
                    (Storage::Volume(own), Storage::Volume(theirs)) => {
                        own.for_slot(slot) == theirs.for_slot(&former.slot)
                    }
                    _ => own.overlaps(theirs),
                })
            };
            storage(state, spec).filter(is_shared).any(|own| {
                if other.id == service.id {
                    service.replicas() == Some(1) && former.slot != *slot
                } else {
                    !has_written(state, service, slot, own)
                }
            })
        };
        let is_per_replica = storage(state, spec).all(|it| matches!(it, Storage::Volume(name) if name.is_template()));
        let former = self.0.iter().filter(|it| !is_per_replica || it.slot == *slot).find(conflicts)?;
        Some(Cause::Predecessor { task: format!("{}/{}", former.service.stack, former.name()) })
    }
}

/// Whether the task is a single replica's, and writes to a volume that the latest specs give to another service instead.
/// With several replicas, waiting could deadlock: their rolling update may depend on the new writer.
pub(crate) fn passes_volume_on(state: &ClusterState, service: &Service, task: &Task) -> bool {
    let writes = |service: &Service, name| service.task_spec().writable_volumes().any(|written| written == name);
    let is_passed = |name| !writes(service, name) && state.services.values().any(|other| writes(other, name));
    service.replicas() == Some(1) && state.task_spec(task).is_some_and(|spec| spec.writable_volumes().any(is_passed))
}

fn is_surplus(service: &Service, task: &Task) -> bool {
    service.removing || matches!(task.desired, Desired::Stop(StopReason::ScaledDown | StopReason::Removed))
}

fn storage<'a>(state: &'a ClusterState, spec: &'a TaskSpec) -> impl Iterator<Item = Storage<'a>> {
    spec.writable_storage(|name| Some(&state.volumes.get(name)?.spec))
}

/// Whether the slot's last container had the storage too. Then the file asked for both writers, and a restart need not wait.
fn has_written(state: &ClusterState, service: &Service, slot: &Slot, written: Storage<'_>) -> bool {
    let last = state.tasks_in(&service.id, slot).rfind(|task| task.node.is_some());
    let spec = last.filter(|task| !is_surplus(service, task)).and_then(|task| state.task_spec(task));
    spec.is_some_and(|spec| storage(state, spec).any(|it| it.overlaps(written)))
}
