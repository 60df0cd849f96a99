//! Decides whether a terminated task is restarted, and whether an exit with code 0 counts as a completion.
//!
//! The inputs are the service's `restart` policy, its earlier tasks, and the other services of its stack: one that
//! waits for its completion makes it a one-shot. If the Compose file sets no policy:
//!
//! | the container | then |
//! |---|---|
//! | fails in a scheduled run | the job waits for its next time |
//! | fails otherwise, cannot start, or loses its host | it is restarted |
//! | exits with code 0 after a user's signal | it is restarted |
//! | exits with code 0, and is a server | it is restarted |
//! | exits with code 0 otherwise | it has finished |

use std::{collections::BTreeSet, time::Duration};

use imbl::ordmap::DiffItem;
use roster_model::{
    assignment::AssignmentSet,
    cause::Cause,
    id::ServiceId,
    listeners::Listeners,
    spec::{Condition, HealthTest, NetworkMode, RestartCondition, RestartPolicy, ServiceSpec, TaskSpec},
    task::{Desired, Task, TaskState},
};
use serde::{Deserialize, Serialize};

use super::{ClusterState, Service};
use crate::protocol::{CONVERGENCE, LOCAL_RESTARTS};

/// Where a service's stored restart policy comes from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestartOrigin {
    /// A release before 0.8.0, which stored an omitted policy like an explicit one.
    #[default]
    EarlierRelease,
    /// The file omits the policy, but the service keeps `always`, because it has been restarted after exit code 0.
    Kept,
    /// The file has omitted the policy since an earlier release, whose revisions have it as an explicit one.
    Converted,
    File,
}

impl Service {
    /// The services that must complete before this one starts.
    pub fn awaited_completions(&self) -> impl Iterator<Item = ServiceId> {
        let awaited = self
            .spec
            .depends_on
            .iter()
            .filter(|(_, dependency)| dependency.condition == Condition::Completed && !self.removing);
        awaited.map(|(name, _)| ServiceId::new(self.id.stack.clone(), name.clone()))
    }
}

impl ClusterState {
    /// Whether another service waits for this one to complete.
    pub fn runs_to_completion(&self, id: &ServiceId) -> bool {
        let before = self.services.range(..id.clone()).rev().take_while(|(other, _)| other.stack == id.stack);
        let after = self.services.range(id.clone()..).take_while(|(other, _)| other.stack == id.stack);
        before.chain(after).any(|(_, other)| other.awaited_completions().any(|awaited| awaited == *id))
    }

    /// The spec's restart condition, except that a service whose completion is awaited is not restarted after a
    /// success.
    pub fn restart_condition(&self, service: &Service) -> RestartCondition {
        match service.spec.restart.condition {
            RestartCondition::Always if self.runs_to_completion(&service.id) => RestartCondition::OnFailure,
            condition => condition,
        }
    }

    /// Whether the restart policy starts another task after this one has terminated without a stop request.
    pub fn restarts(&self, service: &Service, task: &Task) -> bool {
        let condition_restarts = self.restart_condition(service).restarts(task.status.state == TaskState::Complete);
        let is_failed_run = service.spec.restart.is_omitted && service.runs.is_some() && has_program_failed(task);
        condition_restarts && !is_failed_run && !self.finishes_by_default(service, task)
    }

    /// Whether the service has no restart policy in its file, and the task has done its work.
    pub fn finishes_by_default(&self, service: &Service, task: &Task) -> bool {
        service.spec.restart.is_omitted
            && task.status.state == TaskState::Complete
            && !task.status.was_signaled
            && !is_server(service, task)
    }

    /// Whether the service may be meant to keep running: it is no one-off, plain container or job, and no other service
    /// waits for it to complete.
    pub(super) fn may_be_server(&self, service: &Service) -> bool {
        service.is_applied() && !service.spec.is_job() && !self.runs_to_completion(&service.id)
    }

    /// Whether one of the service's tasks has done its work and exited.
    pub fn has_completed(&self, id: &ServiceId) -> bool {
        self.tasks_of(id).any(|task| task.status.state == TaskState::Complete && !task.status.was_signaled)
    }

    /// Whether the task's exit with code 0 is a failure, because it replaced a server and exited before it had served.
    /// A program that daemonizes does that.
    pub(super) fn has_exited_early(&self, task: &Task) -> bool {
        let Some(service) = self.services.get(&task.service) else { return false };
        let must_keep_running = service.rollout.replaces_server() && !service.rollout.is_forced();
        let is_current = task.spec_version == service.spec_version && task.desired == Desired::Run;
        // A task loses its predecessor when it comes up.
        let has_lasted = task.predecessor.is_none() && run_time(task) >= Some(service.spec.update.monitor);
        let has_worked = has_lasted || task.past.was_stable;
        must_keep_running && is_current && !has_worked && self.may_be_server(service)
    }

    /// Whether one of the service's retained tasks was restarted after exit code 0 without a stop request.
    pub(super) fn has_restarted_after_success(&self, service: &Service) -> bool {
        let was_restarted = |task: &Task| {
            let status = &task.status;
            let local_cause = status.local_restarts.as_ref().map(|restarts| &restarts.cause);
            let has_completed = status.state == TaskState::Complete && task.desired == Desired::Run;
            has_completed && !status.was_signaled || local_cause == Some(&Cause::Exited { code: 0 })
        };
        self.restart_condition(service).restarts(true) && self.tasks_of(&service.id).any(|task| was_restarted(task))
    }

    /// Whether all controllers can record the restarts that agents make without a leader.
    pub(super) fn allows_local_restarts(&self) -> bool {
        self.controllers_support(LOCAL_RESTARTS)
    }

    /// Adds the policies by which an agent without a leader restarts its containers. Their changes raise no generation,
    /// because replaying the log of an earlier release must give the generations that its entries name.
    pub fn add_restart_policies(&self, set: &mut AssignmentSet) {
        for assignment in set.tasks.values_mut() {
            assignment.restart_policy = self.local_restart_policy(&assignment.service);
        }
    }

    /// Whether a policy in the set, which was up to date in the state `before`, has changed since.
    pub fn has_new_restart_policies(&self, before: &Self, set: &AssignmentSet) -> bool {
        let has_other_protocol = before.allows_local_restarts() != self.allows_local_restarts()
            || before.controllers_support(CONVERGENCE) != self.controllers_support(CONVERGENCE);
        if has_other_protocol {
            return true;
        }
        let affected = self.services_affected_since(before);
        let mut assignments = set.tasks.values().filter(|assignment| affected.contains(&assignment.service));
        assignments.any(|assignment| assignment.restart_policy != self.local_restart_policy(&assignment.service))
    }

    /// The services whose restart policy may have changed: those that differ from `before`, and the one-shots that
    /// those wait or waited for.
    fn services_affected_since(&self, before: &Self) -> BTreeSet<ServiceId> {
        let mut affected = BTreeSet::new();
        for change in before.services.diff(&self.services) {
            let versions = match change {
                DiffItem::Add(_, service) | DiffItem::Remove(_, service) => [service, service],
                DiffItem::Update { old: (_, old), new: (_, new) } => [old, new],
            };
            for service in versions {
                affected.insert(service.id.clone());
                affected.extend(service.awaited_completions());
            }
        }
        affected
    }

    /// The policy for the service's agents. `None` if they must not restart its containers themselves.
    ///
    /// An omitted policy is sent as `on-failure`, unless the spec declares a server. The agent then also restarts a
    /// container that it has seen listening.
    fn local_restart_policy(&self, id: &ServiceId) -> Option<RestartPolicy> {
        let service = self.services.get(id).filter(|service| service.one_off.is_none() && !service.awaits_run())?;
        let (policy, condition) = (&service.spec.restart, self.restart_condition(service));
        if !self.allows_local_restarts() || policy.is_omitted && service.runs.is_some() {
            return None;
        }
        let may_finish = policy.is_omitted && condition.restarts(true) && !declares_server(&service.spec);
        let condition = if may_finish { RestartCondition::OnFailure } else { condition };
        Some(RestartPolicy { condition, is_omitted: may_finish, ..policy.clone() })
    }
}

/// Whether the spec declares a server, or the task or its predecessor has listened on a port that the file names.
fn is_server(service: &Service, task: &Task) -> bool {
    let has_listened = task.status.listeners.as_ref().is_some_and(|listeners| has_served(service, listeners));
    declares_server(&service.spec) || has_listened || takes_over_from_server(service, task)
}

/// Whether the container has listened on a published or exposed port, or for a network probe.
fn has_served(service: &Service, listeners: &Listeners) -> bool {
    let has_network_probe = probes(&service.spec.task).any(|test| matches!(test, HealthTest::Network(_)));
    listeners.has_declared_port() || listeners.any && has_network_probe
}

fn probes(spec: &TaskSpec) -> impl Iterator<Item = &HealthTest> {
    spec.healthcheck.iter().chain(&spec.readiness).map(|check| &check.test).filter(|test| test.defines_test())
}

/// Whether the spec alone shows a server. Declared ports count only where agents cannot see whether they are open.
fn declares_server(spec: &ServiceSpec) -> bool {
    let has_hidden_sockets = spec.task.network == NetworkMode::Host || spec.task.runtime.is_some();
    spec.uses_proxy() || spec.autoscale.is_some() || has_hidden_sockets && declares_ports(spec)
}

fn declares_ports(spec: &ServiceSpec) -> bool {
    !spec.task.ports.is_empty() || !spec.expose.is_empty()
}

/// Whether the task has yet to come up in place of a server. An update makes the service a worker if it is forced, or
/// if it changes the program and has neither the server's ports nor a probe.
fn takes_over_from_server(service: &Service, task: &Task) -> bool {
    let Some(predecessor) = &task.predecessor else { return false };
    let listeners = &predecessor.listeners;
    let specs = service.specs.get(&predecessor.version).zip(service.specs.get(&task.spec_version));
    if specs.is_some_and(|(old, new)| old == new) {
        return has_served(service, listeners);
    }
    let keeps_ports = declares_ports(&service.spec) || specs.is_some_and(|(old, new)| old.has_same_command(new));
    let keeps_image_ports = specs.is_some_and(|(old, new)| old.has_same_repository(new));
    // A server that only other containers use needs no `expose`, but its probe must pass before the update continues.
    let must_pass_probe = listeners.any && probes(&service.spec.task).next().is_some();
    let is_expected_to_listen = keeps_ports && !listeners.ports.is_empty()
        || keeps_image_ports && !listeners.image_ports.is_empty()
        || must_pass_probe;
    is_expected_to_listen && !service.rollout.is_forced()
}

/// Whether the task's program has run and failed, unlike one that could not start or has lost its host.
fn has_program_failed(task: &Task) -> bool {
    let is_own_failure = matches!(
        task.status.cause,
        Some(Cause::Exited { .. } | Cause::Signaled { .. } | Cause::OomKilled { .. } | Cause::Unhealthy { .. })
    );
    task.status.state == TaskState::Failed && is_own_failure
}

/// How long the task ran, if it has started and finished.
fn run_time(task: &Task) -> Option<Duration> {
    Some(task.status.finished?.since(task.status.started?))
}
