//! Decides when replicas stop whose replacements are in other slots: after a change of `mode`, or a rename that keeps a
//! port or a URL. The input is the progress of the new replicas.
//!
//! The old replicas serve until the new ones have proved to work, and stop earlier only to free capacity for those, one
//! at a time. If old and new cannot run together, all stop once the new spec is prepared.
//!
//! The *successor* is the service of the new replicas. For example, `web` has the replicas `web.1` and `web.2`, and an
//! apply gives it `mode: global`. It is its own successor, with one new slot for each node. `web.1` and `web.2` are no
//! longer desired, but stop only when the new replicas work. If a new replica finds no node, one old replica stops
//! first, and then the next if that was not enough.

use std::sync::Arc;

use roster_controller_core::state::{ClusterState, Service, command::Change};
use roster_model::{
    cause::StopReason,
    id::Slot,
    node::Availability,
    spec::{Mode, NetworkMode, TaskSpec},
    task::{Desired, Task},
};

use super::removal;
use crate::{
    builder::PlanBuilder,
    replica::{condition::ReplicaCondition, desired_slots::DesiredSlots, replacement, verdict::judge},
    wait::Wait,
};

/// Lets a change of `mode` begin only once the new spec is prepared, so that no replica stops for an image that cannot
/// be pulled. The change has begun when the service has a slot of the new mode.
pub(crate) fn check_prepared(builder: &mut PlanBuilder, service: &Service) -> Result<(), Wait> {
    let state = &builder.state;
    if service.removing || !state.slots_of(&service.id).all(|slot| has_other_mode(service, slot)) {
        return Ok(());
    }
    let serving = state.tasks_of(&service.id).find(|task| is_serving(state, task)).cloned();
    match serving {
        Some(task) if !service.spec.is_job() => builder.prepare_successor(service, &task),
        _ => Ok(()),
    }
}

/// Whether the surplus task keeps running beside its successors, so that this step decides when it stops.
pub(crate) fn keeps_running(state: &ClusterState, service: &Service, task: &Task) -> bool {
    let Some(successor) = successor(state, service) else { return false };
    let is_succeeded = service.removing || has_other_mode(service, &task.slot);
    let is_rolling = successor.update_policy().parallelism > 0 && !successor.spec.is_job();
    let can_run_together =
        can_overlap(successor.task_spec()) && state.task_spec(task).is_some_and(|spec| can_overlap(spec));
    is_succeeded && is_serving(state, task) && is_rolling && can_run_together
}

/// Whether a task with this spec may run at the same time as the tasks that it replaces, or that replace it.
fn can_overlap(spec: &TaskSpec) -> bool {
    !replacement::forbids_overlap(spec) && !spec.has_writable_data() && spec.network != NetworkMode::Host
}

pub(crate) fn reconcile(builder: &mut PlanBuilder, service: &Service) {
    let reason = if service.removing { StopReason::Removed } else { StopReason::ScaledDown };
    match decide(builder, service) {
        Ok(tasks) => {
            for task in tasks {
                if !builder.is_full() {
                    builder.push(Change::StopTask { task: task.id.clone(), reason: reason.clone() });
                }
            }
        }
        Err(wait) => builder.wake_after(&wait),
    }
}

/// The tasks that may stop now. Adds no change to the builder.
pub(crate) fn decide(builder: &mut PlanBuilder, service: &Service) -> Result<Vec<Arc<Task>>, Wait> {
    let Some(successor) = successor(&builder.state, service).cloned() else { return Ok(Vec::new()) };
    check_prepared(builder, service)?;
    removal::check(builder, service)?;
    let (state, clock) = (&builder.state, &builder.clock);
    let mut old: Vec<Arc<Task>> =
        state.tasks_of(&service.id).filter(|task| keeps_running(state, service, task)).cloned().collect();
    if old.is_empty() {
        return Ok(old);
    }
    let update = judge(state, &successor, &DesiredSlots::new(state, &successor, clock), clock);
    let mut unplaced = None;
    for record in update.replicas.iter().map(|replica| &replica.current) {
        match record.condition {
            ReplicaCondition::Completed | ReplicaCondition::Lost => {}
            ReplicaCondition::Unplaced => unplaced = Some(&record.task),
            // The new replica may wait for a dependency, which waits for the volume of a pruned service, which in turn
            // stops only after this service. Waiting for the replica would be a deadlock.
            ReplicaCondition::Starting if service.removing && record.task.node.is_none() => {
                unplaced = Some(&record.task)
            }
            _ => update.check_proven(&successor, record)?,
        }
    }
    let Some(unplaced) = unplaced else { return Ok(old) };
    // A new replica has no node, so the old ones stop one at a time until it fits.
    let is_stopping = |task: &&Arc<Task>| task.desired != Desired::Run && !task.status.state.is_terminal();
    if let Some(stopping) = state.tasks_of(&service.id).find(is_stopping) {
        return Err(Wait::Stop(Arc::clone(stopping)));
    }
    // Replicas stop node by node, because a node's port is free only when all of them have left.
    old.sort_by(|a, b| a.node.cmp(&b.node));
    let others_serve = update.replicas.iter().any(|replica| replica.condition().is_up());
    if !service.removing && !others_serve && old.len() == 1 {
        // The last serving replica stops only if the new one then fits.
        let slot = match (&unplaced.slot, &old[0].node) {
            (Slot::Node(_), Some(node)) => Slot::Node(node.clone()),
            (slot, _) => slot.clone(),
        };
        let (mut hosts, task) = (builder.projected_hosts(service), Arc::new(Task { slot, ..Task::clone(&old[0]) }));
        builder.prepare(&mut hosts, service, &task, service.spec_version, false)?;
    }
    old.truncate(1);
    Ok(old)
}

/// The service whose replicas take over, which after a change of `mode` is the service itself.
fn successor<'a>(state: &'a ClusterState, service: &Service) -> Option<&'a Arc<Service>> {
    if service.removing {
        let mut successors = service.successors.iter().filter_map(|id| state.services.get(id));
        return successors.find(|next| !next.removing && !next.stopped && has_same_clients(service, next));
    }
    // Slots are sorted by kind, so the first and the last show whether any has the other mode.
    let mut first_and_last = state.slots_of(&service.id).take(1).chain(state.slots_of(&service.id).next_back());
    state.services.get(&service.id).filter(|_| first_and_last.any(|slot| has_other_mode(service, slot)))
}

/// Whether `next` takes over a published port or a URL of `service`.
fn has_same_clients(service: &Service, next: &Service) -> bool {
    replacement::have_common_port(&next.ports, &service.ports)
        || service.spec.forwarded_routes().any(|route| next.spec.has_location(&route.location()))
}

fn has_other_mode(service: &Service, slot: &Slot) -> bool {
    matches!(slot, Slot::Node(_)) != (service.spec.mode == Mode::Global)
}

fn is_serving(state: &ClusterState, task: &Task) -> bool {
    let node = task.node.as_ref().and_then(|node| state.nodes.get(node));
    task.desired == Desired::Run
        && state.is_up(task)
        && node.is_some_and(|node| node.current_availability() != Availability::Drain)
}
