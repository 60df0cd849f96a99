//! Background watchers for a running container: they wait for its exit, probe its health and readiness and, if a user
//! must attach first, wait for its start.

use std::sync::Arc;

use roster_agent_containers::{Phase, Runtime};
use roster_agent_health::{
    Expectations, Monitor, StartAllowance,
    listener::{Observation, Wait},
    verdict,
};
use roster_model::{
    assignment::Assignment,
    id::TaskId,
    task::{Desired, Health},
};
use roster_shim::clock::BootTime;
use roster_util::error::Chain;
use tokio::task::AbortHandle;
use tracing::warn;

use super::{
    Event, Reconciler,
    local::{Facts, RETRY},
};
use crate::health::{self, Subject, readiness, sockets};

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
            && !facts.checks.awaits_post_start(&assignment.spec)
            && let Some(check) = assignment.spec.readiness.as_ref().and_then(verdict::resolve_readiness)
        {
            let subject = Subject { task: task.clone(), started: started.since_boot, taken_back: facts.taken_back };
            let (runtime, changes) = (self.parts.runtime.clone(), self.readiness_changes.0.clone());
            let watch = readiness::watch(
                runtime,
                subject,
                check,
                facts.checks.ready.clone(),
                changes,
                self.parts.metrics.clone(),
            );
            work.readiness_probes = Some(tokio::spawn(watch).abort_handle());
        }
        let Some(prepared) = facts.prepared.as_ref().filter(|_| work.probes.is_none()) else { return };
        let spec = assignment.spec.healthcheck.as_ref();
        let Some(check) = verdict::resolve(spec, prepared.healthcheck.as_ref()) else { return };
        // Keep the health that the container had before it was paused, or before the agent restarted.
        let judged = facts.checks.health != Health::None;
        if !judged {
            facts.checks.health =
                self.parts.journal.record(task).and_then(|record| record.health).unwrap_or(Health::Starting);
        }
        let subject =
            Subject { task: task.clone(), started: started.since_boot, taken_back: facts.taken_back || judged };
        let expectations = Expectations::new(assignment, &prepared.exposed_ports, &check);
        let monitor = Monitor::new(check, expectations, allowance(assignment, facts), facts.checks.health);
        let (runtime, changes, metrics) =
            (self.parts.runtime.clone(), self.changes.0.clone(), self.parts.metrics.clone());
        let watch = health::watch(runtime, subject, monitor, changes, metrics);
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
        let is_up = facts.checks.listener.as_ref().is_some_and(|observation| observation.state.is_up());
        if !is_up && work.listener_wait.as_ref().is_some_and(|wait| wait.is_outdated(assignment)) {
            work.listener_watch.take().inspect(AbortHandle::abort);
            (work.listener_wait, facts.checks.listener) = (None, None);
        }
        if work.listener_wait.as_mut().is_some_and(|wait| wait.follow_ports(assignment, is_up)) {
            work.listener_watch.take().inspect(AbortHandle::abort);
            facts.checks.listener.iter_mut().for_each(|observation| observation.is_final = false);
        }
        let started = started.since_boot;
        let age = BootTime::now().since(started);
        let wait = match &work.listener_wait {
            Some(wait) => wait.clone(),
            None if facts.taken_back => Wait::after_adoption(assignment, allowance(assignment, facts), age),
            None if facts.checks.have_probes_passed(&assignment.spec) => {
                let image_ports = facts.prepared.as_ref().map(|image| image.exposed_ports.clone()).unwrap_or_default();
                let has_probe = facts.checks.has_probe(&assignment.spec);
                facts.checks.listener = Some(Observation::default());
                Wait::after_probes(assignment, &image_ports, allowance(assignment, facts), has_probe, age)
            }
            None => return,
        };
        work.listener_wait = Some(wait.clone());
        let current = facts.checks.listener.clone().unwrap_or_default();
        if !current.is_final && work.listener_watch.is_none() {
            let runtime = self.parts.runtime.clone();
            work.listener_watch = Some(self.work.spawn(async move {
                let observation = sockets::next_observation(&*runtime, &task, started, &wait, &current).await;
                Event::Listener { task, observation }
            }));
        }
    }

    /// Times an update's first readiness.
    fn limit_readiness(&mut self, assignment: &Assignment) {
        let task = &assignment.task;
        let (Some(local), Some(work)) = (self.tasks.get_mut(task), self.task_work.get_mut(task)) else { return };
        let facts = &mut local.facts;
        let is_awaited = facts.checks.awaits_readiness(assignment)
            && matches!(local.phase, Some(Phase::Running(_)))
            && is_observed(assignment, facts)
            && self.parts.journal.record(task).is_none_or(|record| record.ready.is_none());
        if !is_awaited {
            work.readiness_timer.take().inspect(AbortHandle::abort);
            facts.checks.readiness_timeout = None;
        } else if work.readiness_timer.is_none() && facts.checks.readiness_timeout.is_none() {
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

fn allowance(assignment: &Assignment, facts: &Facts) -> StartAllowance {
    // The image of an adopted container may not be known yet.
    let has_image_volumes = facts.prepared.as_ref().is_none_or(|image| image.has_volumes);
    StartAllowance::new(assignment, facts.restarts.as_deref(), has_image_volumes)
}

/// Whether a running container is meant to serve: it is neither paused nor about to stop.
fn is_observed(assignment: &Assignment, facts: &Facts) -> bool {
    assignment.desired == Desired::Run
        && !assignment.paused
        && !facts.frozen
        && facts.stopping.is_none()
        && facts.checks.unhealthy.is_none()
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
