//! Where a new task must listen before it is up.

use std::collections::BTreeSet;

use roster_model::{
    assignment::Assignment,
    collect::CollectBTree,
    id::{ServiceId, Slot},
    listeners::Predecessor,
    spec::{FailureAction, NetworkMode, Protocol},
    task::Task,
};

use super::{ClusterState, Service};
use crate::protocol::PROBES;

/// How many other replicas a predecessor is compared with. A limit keeps large updates linear.
const COMPARED_REPLICAS: usize = 2;

impl ClusterState {
    /// The predecessor of the slot's next task: the last one that was up or, for a new slot, another replica.
    pub(super) fn predecessor(&self, service: &ServiceId, slot: &Slot) -> Option<Predecessor> {
        let others: Vec<&Slot> =
            self.slots_of(service).filter(|other| *other != slot).take(COMPARED_REPLICAS).collect();
        let mut predecessor = [slot].iter().chain(&others).find_map(|slot| self.last_listeners(service, slot))?;
        // A port on which only some replicas listen belongs to a role, such as the leader's, which may not be passed on.
        for other in others {
            let mut tasks = self.tasks_in(service, other).rev().filter(|task| task.spec_version == predecessor.version);
            if let Some(other) = tasks.find_map(|task| self.as_predecessor(task)) {
                predecessor.listeners.ports.retain(|port| other.listeners.ports.contains(port));
                predecessor.published.retain(|port| other.published.contains(port));
                predecessor.listeners.any &= other.listeners.any;
            }
        }
        Some(predecessor)
    }

    /// A task that was never up passes on its own predecessor.
    fn last_listeners(&self, service: &ServiceId, slot: &Slot) -> Option<Predecessor> {
        let mut tasks = self.tasks_in(service, slot).rev();
        tasks.find_map(|task| self.as_predecessor(task).or_else(|| task.predecessor.as_deref().cloned()))
    }

    fn as_predecessor(&self, task: &Task) -> Option<Predecessor> {
        let listeners = task.status.listeners.as_deref()?.clone();
        Some(Predecessor::new(task.spec_version, listeners, self.task_ports(task)))
    }

    pub(super) fn add_listener_settings(&self, service: &Service, assignment: &mut Assignment) {
        let is_server = service.is_applied() && !service.spec.is_job() && !self.runs_to_completion(&service.id);
        // Another runtime may have its own network stack, whose sockets the agent cannot see.
        let has_own_sockets = assignment.spec.network == NetworkMode::Bridge && assignment.spec.runtime.is_none();
        if !is_server || !has_own_sockets || !self.controllers_support(PROBES) {
            return;
        }
        assignment.listen_ports = Some(first_start_ports(service, assignment));
        assignment.exposed.clone_from(&service.spec.expose);
        if let Some(task) = self.tasks.get(&assignment.task)
            && let Some(predecessor) = &task.predecessor
        {
            let is_update = service.is_update_by(task);
            assignment.awaited_listeners =
                Some(predecessor.awaited_by(&assignment.ports, &assignment.exposed, is_update));
        }
    }
}

impl Service {
    /// Whether the task has yet to come up in place of one with another spec, and fails the update if it does not.
    pub fn is_update_by(&self, task: &Task) -> bool {
        let Some(predecessor) = &task.predecessor else { return false };
        task.spec_version == self.spec_version
            && self.specs.get(&predecessor.version).is_none_or(|spec| **spec != self.spec.task)
            && !self.rollout.goes_back()
            && !self.rollout.is_rollback
            && self.spec.update.failure_action != FailureAction::Continue
    }

    /// Whether its tasks would wait for other listeners than those of `other`.
    pub(super) fn awaits_other_listeners(&self, other: &Self) -> bool {
        self.spec.expose != other.spec.expose || self.spec.update.failure_action != other.spec.update.failure_action
    }
}

fn first_start_ports(service: &Service, assignment: &Assignment) -> BTreeSet<u16> {
    let published = assignment.ports.iter().filter(|port| port.protocol == Protocol::Tcp);
    let published = published.map(|port| port.target).collect_set();
    if !published.is_empty() {
        return published;
    }
    service.spec.expose.iter().filter(|port| port.protocol == Protocol::Tcp).map(|port| port.port).collect_set()
}
