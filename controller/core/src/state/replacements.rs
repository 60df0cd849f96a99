//! The replicas that have worked and are between two containers. New connections wait for these, and for no others.

use std::sync::Arc;

use roster_model::{
    cause::Cause,
    id::{ServiceId, Slot},
    node::{Node, NodeState},
    task::{Desired, Health, Task, TaskState},
};

use super::{ClusterState, Service};

/// A replica that has failed this often in a row is broken.
pub const BROKEN_AFTER: u32 = 2;

impl ClusterState {
    /// The service's tasks that have worked and have ended or are about to, while their successors are neither up nor
    /// known to fail.
    pub fn tasks_being_replaced(&self, id: &ServiceId) -> Vec<Arc<Task>> {
        let Some(service) = self.services.get(id) else { return Vec::new() };
        if !service.is_applied() || service.stopped || service.removing {
            return Vec::new();
        }
        let tasks = self.tasks_now(id);
        let mut slots: Vec<&Slot> = tasks.unsteady().map(|(slot, _)| slot).collect();
        for node in self.nodes.values().filter(|node| node.shutdown.is_some() || may_hold_leases(node)) {
            slots.extend(self.tasks_on(&node.id).filter(|task| task.service == *id).map(|task| &task.slot));
        }
        slots.into_iter().filter_map(|slot| self.replaced_task(service, slot)).cloned().collect()
    }

    /// The slot's task for whose successor new connections wait.
    pub fn replaced_task(&self, service: &Service, slot: &Slot) -> Option<&Arc<Task>> {
        let newest = self.newest_task(&service.id, slot)?;
        let worked = self.tasks_in(&service.id, slot).rfind(|task| has_worked(task))?;
        let is_starting =
            newest.id != worked.id && !newest.status.state.is_terminal() && newest.desired == Desired::Run;
        let is_awaited = if is_starting { may_come_up(service, newest) } else { self.gets_successor(service, newest) };
        is_awaited.then_some(worked)
    }

    /// Whether the planner is about to replace the task, and not because it keeps failing.
    fn gets_successor(&self, service: &Service, task: &Task) -> bool {
        if task.desired != Desired::Run {
            return task.is_stopped_for_replacement();
        }
        let is_unhealthy = matches!(task.status.cause, Some(Cause::Unhealthy { failures: 1.., .. }));
        if !task.status.state.is_terminal() && !is_unhealthy {
            let Some(node) = task.node.as_ref().and_then(|node| self.nodes.get(node)) else { return false };
            return node.shutdown.is_some()
                || may_hold_leases(node) && self.task_spec(task).is_some_and(|spec| spec.is_leased());
        }
        let has_run_long = match (task.status.started, task.status.finished) {
            (Some(started), Some(finished)) => finished.since(started) >= service.spec.restart.window(),
            _ => false,
        };
        self.restart_condition(service).restarts(task.status.state == TaskState::Complete)
            && !matches!(task.status.cause, Some(Cause::GaveUp { .. }))
            && (is_worth_waiting_for(service, task) || has_run_long)
    }
}

fn may_hold_leases(node: &Node) -> bool {
    node.state == NodeState::Down && !node.fenced
}

fn has_worked(task: &Task) -> bool {
    match &task.status.listeners {
        Some(listeners) => listeners.any,
        // Agents before 0.5.0 report no listeners, and nor do others for the containers of other runtimes.
        None => task.status.started.is_some() && task.predecessor.is_none() && task.is_stopped_for_replacement(),
    }
}

fn is_worth_waiting_for(service: &Service, task: &Task) -> bool {
    task.attempt < BROKEN_AFTER || can_go_back(service, task)
}

/// However an update fails, connections wait if the planner can bring the earlier version back.
fn can_go_back(service: &Service, task: &Task) -> bool {
    task.spec_version == service.spec_version && (task.past.can_fall_back || service.rollout.on_trial)
}

fn may_come_up(service: &Service, task: &Task) -> bool {
    !task.status.has_come_up()
        && is_worth_waiting_for(service, task)
        && (task.status.health != Health::Unhealthy || can_go_back(service, task))
        && !matches!(task.status.cause, Some(Cause::NoNode { .. } | Cause::VolumeMissing { .. }))
}
