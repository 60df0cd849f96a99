//! Finds what disturbed a run: changes to the stack's tasks or nodes, and faults, that the experiment did not cause.
//!
//! An outside cause excludes the run, and so does any start or stop that the experiment cannot explain. A replica that
//! fails by itself may be the finding, so it only gets a remark.

use std::collections::{BTreeMap, BTreeSet};

use roster_ctl_common::text::clean;
use roster_experiment_file::{Fault as Planned, PlannedFault};
use roster_model::{
    cause::{Cause, StopReason},
    event::Action,
    fault::{Fault, FaultKind},
    id::{ServiceId, ServiceName, Slot, TaskId, Version},
    report::{Event, Subject},
    spec::{RestartCondition, StackSpec},
    task::Desired,
};

use crate::observation::Observation;

/// Further causes are mostly consequences of the first ones.
const MAX_CAUSES: usize = 3;

/// What happened during a run, and what of that the experiment requested.
#[derive(Debug)]
pub struct History<'a> {
    pub stack: &'a StackSpec,
    pub load_service: &'a ServiceName,
    pub start: &'a Observation,
    pub end: &'a Observation,
    pub events: &'a [Event],
    /// The change that started a custom load.
    pub load_version: Option<Version>,
    pub planned: &'a [PlannedFault],
    pub own_faults: &'a [Fault],
}

impl History<'_> {
    pub fn outside_causes(&self) -> Vec<String> {
        // The stack is new, so an earlier `squeeze` is not on one of its containers.
        let earlier = self.start.faults.iter().filter(|fault| !matches!(fault.what, FaultKind::Squeeze { .. }));
        let mut causes = Vec::from_iter(
            earlier.map(|Fault { id, what, by, .. }| format!("fault {id} was active: {what} (by {by})")),
        );
        for event in self.events.iter().filter(|event| self.has_outside_cause(event)) {
            causes.push(match &event.user {
                Some(user) if !event.message.contains(user) => format!("{} (by {user})", describe(event)),
                _ => describe(event),
            });
        }
        if causes.is_empty() && self.network_faults().next().is_none() {
            let silent = self.start.responsive_nodes.difference(&self.end.responsive_nodes);
            causes.extend(
                silent.filter(|node| self.uses_node(node)).map(|node| format!("node {node} stopped responding")),
            );
        }
        if causes.is_empty() {
            causes.extend(self.unexplained_changes().map(describe));
        }
        causes.iter().take(MAX_CAUSES).map(|cause| clean(&format!("disturbed from outside: {cause}"))).collect()
    }

    /// Empty in a run with faults, whose timeline shows how the replicas reacted.
    pub fn replica_failures(&self) -> Vec<String> {
        if !self.planned.is_empty() {
            return Vec::new();
        }
        let mut replicas: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
        for event in self.events.iter().filter(|event| self.is_about_stack(event)) {
            let Subject::Task { service, slot, .. } = &event.subject else { continue };
            let what = match event.action {
                _ if service.name == *self.load_service => continue,
                Some(Action::Fail) => "exited",
                Some(Action::Complete) if self.should_keep_running(service) => "exited",
                Some(Action::Oom) => "ran out of memory",
                Some(Action::Unhealthy) => "became unhealthy",
                Some(Action::NotReady) => "stopped being ready",
                _ => continue,
            };
            replicas.entry(what).or_default().insert(format!("{}.{slot}", service.name));
        }
        replicas
            .into_iter()
            .map(|(what, names)| format!("{} {what} under the load", Vec::from_iter(names).join(", ")))
            .collect()
    }

    /// The events for the run's timeline.
    pub fn relevant_events(&self) -> impl Iterator<Item = &Event> {
        self.events.iter().filter(|event| self.is_about_stack(event) || self.has_outside_cause(event))
    }

    /// The decisions to start or stop a replica that follow from nothing that the experiment or its stack did.
    fn unexplained_changes(&self) -> impl Iterator<Item = &Event> {
        // These faults can move any replica, also when they end.
        let moves_replicas = self.network_faults().next().is_some()
            || self.planned.iter().any(|fault| matches!(fault.what, Planned::Drain(_)));
        self.events.iter().filter(move |event| {
            let Subject::Task { task, service, slot } = &event.subject else { return false };
            match event.action {
                _ if moves_replicas || !self.is_about_stack(event) => false,
                Some(Action::Assign) => {
                    !self.changes_itself(service, event.version) && !self.was_vacant(service, slot, event.version)
                }
                // The end of a stop, whose beginning has its own event.
                Some(Action::Stop) if matches!(event.cause, Some(Cause::Stopped { .. })) => false,
                Some(Action::Stop) => match self.stop_reason(task) {
                    Some(StopReason::Moved) => true,
                    // It follows the container whose namespaces it shares.
                    Some(StopReason::Severed) => false,
                    _ => !self.changes_itself(service, event.version),
                },
                _ => false,
            }
        })
    }

    /// Whether the service's own settings start and stop replicas, or a request of the experiment up to `version` does.
    fn changes_itself(&self, id: &ServiceId, version: Version) -> bool {
        let spec = self.stack.services.get(&id.name);
        if spec.is_some_and(|spec| spec.autoscale.is_some() || spec.is_job()) {
            return true;
        }
        self.stack_events_until(version).any(|event| {
            let (Subject::Service { service } | Subject::Task { service, .. }) = &event.subject else { return false };
            let is_dependency = spec.is_some_and(|spec| spec.depends_on.contains_key(&service.name));
            (service == id || is_dependency) && self.is_requested(event)
        })
    }

    /// Whether the replica needed a container, because its last one had ended or it was not yet up when the run began.
    fn was_vacant(&self, id: &ServiceId, slot: &Slot, version: Version) -> bool {
        let tasks = self.start.tasks.iter().filter(|task| task.service == *id && task.slot == *slot);
        tasks.max_by_key(|task| task.created).is_some_and(|task| !task.is_up())
            || self.stack_events_until(version).any(|event| {
                matches!(event.action, Some(Action::Fail | Action::Complete | Action::Oom | Action::Stop))
                    && matches!(&event.subject, Subject::Task { service, slot: own, .. } if service == id && own == slot)
            })
    }

    fn stop_reason(&self, id: &TaskId) -> Option<&StopReason> {
        if let Some(task) = self.end.tasks.iter().find(|task| task.id == *id)
            && let Desired::Stop(reason) = &task.desired
        {
            return Some(reason);
        }
        self.events.iter().find_map(|event| match (&event.subject, &event.cause) {
            (Subject::Task { task, .. }, Some(Cause::Stopped { reason })) if task == id => Some(reason),
            _ => None,
        })
    }

    fn stack_events_until(&self, version: Version) -> impl Iterator<Item = &Event> {
        self.events.iter().filter(move |event| event.version <= version && self.is_about_stack(event))
    }

    fn has_outside_cause(&self, event: &Event) -> bool {
        // Only the message has the fault's ID. It is replicated state, so its form is the same in all releases.
        let begun = event.message.strip_prefix("fault ").and_then(|text| text.split_once(" begins: "));
        let is_foreign_fault = begun.is_some_and(|(id, _)| self.own_faults.iter().all(|fault| fault.id.as_str() != id));
        match (&event.subject, event.action) {
            // On any node, because the event of a link names only one of them.
            (Subject::Node { .. }, Some(Action::Fault)) => is_foreign_fault,
            (Subject::Node { node }, Some(action)) if self.uses_node(node.as_str()) => match action {
                Action::Down => !self.network_faults().any(|what| what.agents().contains(node) || self.returns(event)),
                Action::Drain => {
                    !self.own_faults.iter().any(|fault| fault.what == FaultKind::Drain { node: node.clone() })
                }
                _ => matches!(action, Action::Maintenance | Action::Remove),
            },
            _ if !self.is_about_stack(event) => false,
            (_, Some(Action::Fault)) => is_foreign_fault,
            _ if event.user.is_some() => !self.is_requested(event),
            _ => matches!(event.cause, Some(Cause::ShimLost { .. })),
        }
    }

    /// Whether the experiment or one of the stack's containers, such as an autoscaler, requested this change.
    fn is_requested(&self, event: &Event) -> bool {
        let is_planned = |fault: &PlannedFault| match (&fault.what, &event.subject, event.action) {
            (Planned::Kill(target), Subject::Task { service, slot, .. }, Some(Action::Warn)) => {
                target == service.name.as_str() || *target == format!("{}.{slot}", service.name)
            }
            (Planned::Scale { service: target, .. }, Subject::Service { service }, Some(Action::Scale)) => {
                target == service.name.as_str()
            }
            _ => false,
        };
        let is_by_container =
            event.user.as_ref().is_some_and(|user| user.contains(&format!("/container:{}/", self.stack.name)));
        Some(event.version) == self.load_version || is_by_container || self.planned.iter().any(is_planned)
    }

    /// The run's faults that can make a node miss its heartbeats. A slow link affects only the overlay network.
    fn network_faults(&self) -> impl Iterator<Item = &FaultKind> {
        let faults = self.own_faults.iter().map(|fault| &fault.what);
        faults.filter(|what| {
            matches!(what, FaultKind::Cut { .. } | FaultKind::Slow { .. } | FaultKind::Link { slowness: None, .. })
        })
    }

    /// Whether a node is Ready again later, as when it was only on the other side of a partition.
    fn returns(&self, down: &Event) -> bool {
        self.events.iter().any(|event| {
            event.version > down.version && event.subject == down.subject && event.action == Some(Action::Ready)
        })
    }

    fn uses_node(&self, name: &str) -> bool {
        let tasks = self.start.tasks.iter().chain(&self.end.tasks).map(|task| &task.node);
        let events = self.events.iter().filter(|event| self.is_about_stack(event)).map(|event| &event.node);
        tasks.chain(events).flatten().any(|node| node.as_str() == name)
    }

    fn is_about_stack(&self, event: &Event) -> bool {
        match &event.subject {
            Subject::Stack { stack } => *stack == self.stack.name,
            Subject::Service { service } | Subject::Task { service, .. } => service.stack == self.stack.name,
            _ => false,
        }
    }

    fn should_keep_running(&self, service: &ServiceId) -> bool {
        self.stack.services.get(&service.name).is_some_and(|spec| {
            !spec.job
                && spec.schedule.is_none()
                && !matches!(spec.restart.condition, RestartCondition::Never | RestartCondition::OnFailure)
        })
    }
}

pub fn describe(event: &Event) -> String {
    match &event.cause {
        Some(cause) => clean(&format!("{}: {cause}", event.message)),
        None => clean(&event.message),
    }
}
