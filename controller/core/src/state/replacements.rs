//! Decides for which replicas new connections wait, instead of being refused.
//!
//! A connection waits only for a replica that has served before and is between two containers, and only while the next
//! container is likely to come up. The inputs are each slot's tasks, the service's restart policy and rollout, and the
//! state of the tasks' nodes.

use std::sync::Arc;

use roster_model::{
    cause::Cause,
    id::{ServiceId, Slot},
    node::{Node, NodeState},
    task::{Desired, Health, Task},
};

use super::{ClusterState, Service};

/// A replica that has failed this often in a row is broken.
pub const BROKEN_AFTER: u32 = 2;

impl ClusterState {
    /// The [`Self::replaced_task`] of each of the service's slots that has one.
    pub fn tasks_being_replaced(&self, id: &ServiceId) -> Vec<Arc<Task>> {
        let Some(service) = self.services.get(id) else { return Vec::new() };
        if !service.is_applied() || service.stopped || service.removing {
            return Vec::new();
        }
        let tasks = self.task_snapshot(id);
        // Steady slots are skipped, except on nodes that are about to lose their tasks.
        let mut slots: Vec<&Slot> = tasks.unsteady().map(|(slot, _)| slot).collect();
        for node in self.nodes.values().filter(|node| node.shutdown.is_some() || may_hold_leases(node)) {
            slots.extend(self.tasks_on(&node.id).filter(|task| task.service == *id).map(|task| &task.slot));
        }
        slots.into_iter().filter_map(|slot| self.replaced_task(service, slot)).cloned().collect()
    }

    /// The slot's last task that has served, if new connections wait for its successor.
    pub fn replaced_task(&self, service: &Service, slot: &Slot) -> Option<&Arc<Task>> {
        let newest = self.newest_task(&service.id, slot)?;
        let last_serving = self.tasks_in(&service.id, slot).rfind(|task| has_served_connections(task))?;
        let is_live = !newest.status.state.is_terminal() && newest.desired == Desired::Run;
        let has_successor = newest.id != last_serving.id && is_live;
        let expects_successor =
            if has_successor { may_come_up(service, newest) } else { self.gets_successor(service, newest) };
        expects_successor.then_some(last_serving)
    }

    /// Whether the planner is about to replace the task, and not because it keeps failing.
    fn gets_successor(&self, service: &Service, task: &Task) -> bool {
        if task.desired != Desired::Run {
            return task.is_stopped_for_replacement();
        }
        let has_failed_probes = matches!(task.status.cause, Some(Cause::Unhealthy { failures: 1.., .. }));
        if !task.status.state.is_terminal() && !has_failed_probes {
            return self.is_ending_with_its_node(task);
        }
        let policy_restarts = self.restarts(service, task);
        let has_given_up = matches!(task.status.cause, Some(Cause::GaveUp { .. }));
        let is_likely_to_recover = is_worth_waiting_for(service, task) || has_outlasted_restart_window(service, task);
        policy_restarts && !has_given_up && is_likely_to_recover
    }

    /// Whether the task's host is shutting down, or the task is a singleton whose lease is expiring on a Down node.
    fn is_ending_with_its_node(&self, task: &Task) -> bool {
        let Some(node) = task.node.as_ref().and_then(|node| self.nodes.get(node)) else { return false };
        let is_leased = self.task_spec(task).is_some_and(|spec| spec.is_leased());
        node.shutdown.is_some() || is_leased && may_hold_leases(node)
    }
}

/// Whether the node is Down, but its singletons may still run, because their leases have not expired.
fn may_hold_leases(node: &Node) -> bool {
    node.state == NodeState::Down && !node.fenced
}

fn has_served_connections(task: &Task) -> bool {
    match &task.status.listeners {
        Some(listeners) => listeners.any,
        // Agents report no listeners before 0.5.0, or for containers of other runtimes. A task that ran until it was
        // replaced is then assumed to have served.
        None => task.status.started.is_some() && task.predecessor.is_none() && task.is_stopped_for_replacement(),
    }
}

/// Whether the task ran for so long that its failure does not count as one of a series.
fn has_outlasted_restart_window(service: &Service, task: &Task) -> bool {
    let (Some(started), Some(finished)) = (task.status.started, task.status.finished) else { return false };
    finished.since(started) >= service.spec.restart.window()
}

/// Whether the replica is not broken, or a rollback can repair it.
fn is_worth_waiting_for(service: &Service, task: &Task) -> bool {
    task.attempt < BROKEN_AFTER || can_roll_back(service, task)
}

/// Whether the task belongs to an update that the planner can undo. Connections then wait however the task fails,
/// because the earlier version will serve them.
fn can_roll_back(service: &Service, task: &Task) -> bool {
    task.spec_version == service.spec_version && (task.past.can_fall_back || service.rollout.is_on_trial())
}

/// Whether the task is still starting, and nothing shows that it will fail.
fn may_come_up(service: &Service, task: &Task) -> bool {
    let is_blocked = matches!(task.status.cause, Some(Cause::NoNode { .. } | Cause::VolumeMissing { .. }));
    let stays_unhealthy = task.status.health == Health::Unhealthy && !can_roll_back(service, task);
    !task.status.has_come_up() && !is_blocked && !stays_unhealthy && is_worth_waiting_for(service, task)
}
