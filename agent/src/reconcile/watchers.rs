//! Background watchers for a running container: they wait for its exit, probe its health and readiness and, if a user
//! must attach first, wait for its start.

use std::sync::Arc;

use roster_agent_containers::{Phase, Runtime};
use roster_model::{
    assignment::Assignment,
    id::TaskId,
    task::{Desired, Health, Readiness},
};
use roster_shim::clock::BootTime;
use roster_util::error::Chain;
use tokio::task::AbortHandle;
use tracing::warn;

use super::{
    Event, Reconciler,
    local::{Facts, RETRY},
};
use crate::health::{
    self, Check, StartAllowance, Subject,
    listener::{self, Observation, Wait},
    readiness,
    verdict::Probe,
};

impl<R: Runtime> Reconciler<R> {
    /// Ensures that running containers, and only those, are watched and probed.
    pub(super) fn start_watchers(&mut self, assignment: &Assignment) {
        self.watch_end(&assignment.task);
        self.watch_begin(assignment);
        self.start_probes(assignment);
        self.watch_listeners(assignment);
        self.limit_readiness(assignment);
    }

    fn start_probes(&mut self, assignment: &Assignment) {
        let task = &assignment.task;
        let (Some(local), Some(work)) = (self.tasks.get_mut(task), self.task_work.get_mut(task)) else { return };
        let facts = &mut local.facts;
        let (Some(Phase::Running(started)), true) = (&local.phase, is_observed(assignment, facts)) else {
            return work.stop_probes();
        };
        if work.readiness_probes.is_none()
            && !facts.awaits_post_start(&assignment.spec)
            && let Some(check) = assignment.spec.readiness.as_ref().and_then(health::resolve_readiness)
        {
            let subject = subject(assignment, facts, check, started.since_boot);
            let (runtime, changes) = (self.parts.runtime.clone(), self.readiness_changes.0.clone());
            let watch = readiness::watch(runtime, subject, facts.ready.clone(), changes, self.parts.metrics.clone());
            work.readiness_probes = Some(tokio::spawn(watch).abort_handle());
        }
        let Some(prepared) = facts.prepared.as_ref().filter(|_| work.probes.is_none()) else { return };
        let spec = assignment.spec.healthcheck.as_ref();
        let Some(check) = health::resolve(spec, prepared.healthcheck.as_ref()) else { return };
        // Keep the health that the container had before it was paused, or before the agent restarted.
        let judged = facts.health != Health::None;
        if !judged {
            facts.health = self.parts.journal.record(task).and_then(|record| record.health).unwrap_or(Health::Starting);
        }
        let taken_back = facts.taken_back || judged;
        let subject = Subject { taken_back, ..subject(assignment, facts, check, started.since_boot) };
        let (runtime, changes, metrics) =
            (self.parts.runtime.clone(), self.changes.0.clone(), self.parts.metrics.clone());
        let watch = health::watch(runtime, subject, facts.health, allowance(assignment, facts), changes, metrics);
        work.probes = Some(tokio::spawn(watch).abort_handle());
    }

    /// Reads a server's sockets from when its probes have passed, until it has opened its ports.
    fn watch_listeners(&mut self, assignment: &Assignment) {
        let task = assignment.task.clone();
        let (Some(local), Some(work)) = (self.tasks.get_mut(&task), self.task_work.get_mut(&task)) else { return };
        let (Some(Phase::Running(started)), facts) = (&local.phase, &mut local.facts) else { return };
        if assignment.listen_ports.is_none() || !is_observed(assignment, facts) {
            return;
        }
        // The file may have dropped a port, or the ledger may be from before the container was up.
        let is_up = facts.listener.as_ref().is_some_and(|observation| observation.state.is_up());
        if !is_up && work.listener_wait.as_ref().is_some_and(|wait| wait.is_outdated(assignment)) {
            work.listener_watch.take().inspect(AbortHandle::abort);
            (work.listener_wait, facts.listener) = (None, None);
        }
        if work.listener_wait.as_mut().is_some_and(|wait| wait.follow_ports(assignment, is_up)) {
            work.listener_watch.take().inspect(AbortHandle::abort);
            facts.listener.iter_mut().for_each(|observation| observation.is_final = false);
        }
        let wait = match &work.listener_wait {
            Some(wait) => wait.clone(),
            None if facts.taken_back => {
                Wait::new(assignment, None, allowance(assignment, facts), None, None, BootTime::now())
            }
            None if facts.have_probes_passed(&assignment.spec) => {
                let has_probe = facts.health != Health::None || assignment.spec.readiness.is_some();
                let first_ports = match &facts.prepared {
                    Some(image) if !has_probe => Some(listener::expected_ports(assignment, image)),
                    _ => None,
                };
                facts.listener = Some(Observation::default());
                Wait::new(
                    assignment,
                    facts.prepared.as_ref(),
                    allowance(assignment, facts),
                    first_ports,
                    Some(started.since_boot),
                    BootTime::now(),
                )
            }
            None => return,
        };
        work.listener_wait = Some(wait.clone());
        let current = facts.listener.clone().unwrap_or_default();
        if !current.is_final && work.listener_watch.is_none() {
            let runtime = self.parts.runtime.clone();
            work.listener_watch = Some(self.work.spawn(async move {
                let observation = wait.next_observation(&*runtime, &task, &current).await;
                Event::Listener { task, observation }
            }));
        }
    }

    /// Times an update's first readiness, from when its healthcheck has passed and `post_start` has ended. A hook has
    /// no limit, because the file cannot state how long it takes.
    fn limit_readiness(&mut self, assignment: &Assignment) {
        let task = &assignment.task;
        let (Some(local), Some(work)) = (self.tasks.get_mut(task), self.task_work.get_mut(task)) else { return };
        let facts = &mut local.facts;
        let is_awaited = assignment.update_retries.is_some()
            && matches!(local.phase, Some(Phase::Running(_)))
            && is_observed(assignment, facts)
            && !facts.awaits_post_start(&assignment.spec)
            && facts.readiness(&assignment.spec) == Readiness::NotReady
            && matches!(facts.health, Health::None | Health::Healthy)
            && self.parts.journal.record(task).is_none_or(|record| record.ready.is_none());
        if !is_awaited {
            work.readiness_timer.take().inspect(AbortHandle::abort);
            facts.readiness_timeout = None;
        } else if work.readiness_timer.is_none() && facts.readiness_timeout.is_none() {
            let (runtime, allowance, assignment) =
                (self.parts.runtime.clone(), allowance(assignment, facts), assignment.clone());
            work.readiness_timer = Some(self.work.spawn(async move {
                let waited = readiness::await_timeout(&*runtime, &assignment, allowance).await;
                Event::ReadinessTimeout { task: assignment.task, waited }
            }));
        }
    }

    pub(super) fn watch_end(&mut self, task: &TaskId) {
        let (Some(local), Some(work)) = (self.tasks.get(task), self.task_work.get_mut(task)) else { return };
        if !matches!(local.phase, Some(Phase::Running(_))) {
            work.end_watch.take().inspect(AbortHandle::abort);
        } else if work.end_watch.is_none() {
            let watch = await_end(self.parts.runtime.clone(), task.clone());
            work.end_watch = Some(self.work.spawn(watch));
        }
    }

    /// Waits for the start of a container that starts only when a user attaches.
    fn watch_begin(&mut self, assignment: &Assignment) {
        let task = &assignment.task;
        let (Some(local), Some(work)) = (self.tasks.get(task), self.task_work.get_mut(task)) else { return };
        let runs = matches!(local.phase, Some(Phase::Running(_)));
        if assignment.spec.attended && runs && !local.facts.begun && work.begin_watch.is_none() {
            let (runtime, task) = (self.parts.runtime.clone(), task.clone());
            let watch = self.work.spawn(async move {
                runtime.begun(&task).await;
                Event::Begun { task }
            });
            work.begin_watch = Some(watch);
        }
    }
}

fn subject(assignment: &Assignment, facts: &Facts, check: Check, started: BootTime) -> Subject {
    let ports = facts.prepared.as_ref().map(|image| listener::expected_ports(assignment, image)).unwrap_or_default();
    let has_own_sockets = assignment.listen_ports.is_some();
    let is_server = !ports.is_empty()
        || assignment.detects_route_port
        || assignment.awaited_listeners.as_ref().is_some_and(|awaited| awaited.any)
        || has_own_sockets && matches!(check.probe, Probe::Network(_));
    Subject {
        task: assignment.task.clone(),
        check,
        started,
        taken_back: facts.taken_back,
        ports,
        has_own_sockets,
        // A worker's new version may migrate too.
        expects_port: is_server || assignment.update_retries.is_some(),
        can_wait_for_leader: assignment.spec.plain.is_none(),
    }
}

fn allowance(assignment: &Assignment, facts: &Facts) -> StartAllowance {
    let failures = facts.restarts.as_ref().map_or(assignment.restarts, |local| local.failures);
    StartAllowance {
        earlier_failures: failures.saturating_add(assignment.update_retries.unwrap_or_default()),
        // The image of an adopted container may not be known yet.
        has_writable_data: facts.prepared.as_ref().is_none_or(|image| image.has_volumes)
            || assignment.spec.has_writable_data(),
    }
}

/// Whether a running container is meant to serve: it is neither paused nor about to stop.
fn is_observed(assignment: &Assignment, facts: &Facts) -> bool {
    assignment.desired == Desired::Run
        && !assignment.paused
        && !facts.frozen
        && facts.stopping.is_none()
        && facts.unhealthy.is_none()
}

/// Waits for the container to exit, without a timeout. Retries if the runtime returns an error.
async fn await_end<R: Runtime>(runtime: Arc<R>, task: TaskId) -> Event {
    let mut failures = 0;
    loop {
        match runtime.ended(&task).await {
            Ok(ended) => return Event::Ended { task, ended },
            Err(error) => {
                failures += 1;
                if failures == 1 {
                    warn!(%task, "cannot wait for the container to exit: {}; trying again", Chain(&error));
                }
                tokio::time::sleep(RETRY.delay(failures, rand::random())).await;
            }
        }
    }
}
