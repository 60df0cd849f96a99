//! Decides which exiting task a new one must wait for, from the storage that their specs write to.
//!
//! When storage passes from one service or replica to another, as in a rename, the new writer waits until the former
//! one has exited.
//!
//! For example, an apply renames the service `db` to `postgres`, and prunes `db`. Both mount the volume `data`. The
//! task of `db` is then a *former writer* of that volume, and the first task of `postgres` gets no node until it has
//! exited.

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
        let writes = |spec: &Arc<TaskSpec>| writable_storage(state, spec).next().is_some();
        for service in state.services.values().filter(|service| service.specs.values().any(writes)) {
            let is_leaving = |task: &Task| is_being_removed(service, task) || passes_volume_on(state, service, task);
            let tasks = state.tasks_of(&service.id);
            writers.extend(tasks.filter(|task| is_leaving(task) && is_awaited(state, task)).cloned());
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
        // If each replica writes only to its own volumes, as with a volume template, only a former writer with the same
        // slot matters.
        let is_per_replica =
            writable_storage(state, spec).all(|storage| matches!(storage, Storage::Volume(name) if name.is_template()));
        let mut candidates = self.0.iter().filter(|former| !is_per_replica || former.slot == *slot);
        let former = candidates.find(|former| must_wait_for(state, service, spec, slot, former))?;
        Some(Cause::Predecessor { task: format!("{}/{}", former.service.stack, former.name()) })
    }
}

/// Whether a new writer waits for this task. It must not have terminated. Either its node is Ready and will report the
/// exit, or it counts as running until its node is fenced or its lease expires. For any other task on a Down node, the
/// wait might never end.
fn is_awaited(state: &ClusterState, task: &Task) -> bool {
    let will_report_exit = task.node.as_ref().is_some_and(|node| state.node_is_ready(node));
    !task.status.state.is_terminal() && (will_report_exit || state.may_still_run(task))
}

/// Whether a task with this spec would take storage over from `former`, and must not write to it at the same time.
fn must_wait_for(state: &ClusterState, service: &Service, spec: &TaskSpec, slot: &Slot, former: &Task) -> bool {
    let mut taken_over = writable_storage(state, spec).filter(|storage| is_released_by(state, former, *storage, slot));
    if former.service == service.id {
        // Within one service, only a single replica waits for a task of another slot. Several replicas of one service
        // write at the same time anyway.
        service.replicas() == Some(1) && former.slot != *slot && taken_over.next().is_some()
    } else {
        taken_over.any(|storage| !has_written(state, service, slot, storage))
    }
}

/// Whether `former` writes to the storage that `slot` needs, and its own slot will no longer do so.
fn is_released_by(state: &ClusterState, former: &Task, needed: Storage<'_>, slot: &Slot) -> bool {
    let (Some(service), Some(spec)) = (state.services.get(&former.service), state.task_spec(former)) else {
        return false;
    };
    let is_kept = |storage: &Storage<'_>| writable_storage(state, service.task_spec()).any(|kept| kept == *storage);
    let mut released =
        writable_storage(state, spec).filter(|storage| is_being_removed(service, former) || !is_kept(storage));
    released.any(|released| match (needed, released) {
        (Storage::Volume(needed), Storage::Volume(released)) => {
            needed.for_slot(slot) == released.for_slot(&former.slot)
        }
        _ => needed.overlaps(released),
    })
}

/// Whether the task is a single replica's, and writes to a volume that the latest specs give to another service
/// instead. With several replicas, waiting could deadlock: their rolling update may depend on the new writer.
pub(crate) fn passes_volume_on(state: &ClusterState, service: &Service, task: &Task) -> bool {
    let writes = |service: &Service, name| service.task_spec().writable_volumes().any(|written| written == name);
    let is_passed = |name| !writes(service, name) && state.services.values().any(|other| writes(other, name));
    service.replicas() == Some(1) && state.task_spec(task).is_some_and(|spec| spec.writable_volumes().any(is_passed))
}

fn is_being_removed(service: &Service, task: &Task) -> bool {
    match task.desired {
        _ if service.removing => true,
        Desired::Stop(StopReason::ScaledDown | StopReason::Removed) => true,
        // When a global service becomes a replicated one, its tasks on Ready nodes are stopped with this reason.
        Desired::Stop(StopReason::Moved) => matches!(task.slot, Slot::Node(_)) && service.replicas().is_some(),
        _ => false,
    }
}

fn writable_storage<'a>(state: &'a ClusterState, spec: &'a TaskSpec) -> impl Iterator<Item = Storage<'a>> {
    spec.writable_storage(|name| Some(&state.volumes.get(name)?.spec))
}

/// Whether the slot's last container had the storage too. Then the Compose file declares both writers, and a restart
/// need not wait.
fn has_written(state: &ClusterState, service: &Service, slot: &Slot, written: Storage<'_>) -> bool {
    let last = state.tasks_in(&service.id, slot).rfind(|task| task.node.is_some());
    let spec = last.filter(|task| !is_being_removed(service, task)).and_then(|task| state.task_spec(task));
    spec.is_some_and(|spec| writable_storage(state, spec).any(|storage| storage.overlaps(written)))
}
