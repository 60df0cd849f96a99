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
    task::{Desired, Handling, Health},
};
use roster_shim::clock::BootTime;
use roster_util::error::Chain;
use tokio::task::AbortHandle;
use tracing::warn;

use super::{
    Event, Reconciler,
    local::{ObservedState, RETRY},
};
use crate::health::{self, ProbeTarget, readiness, sockets};

impl<R: Runtime> Reconciler<R> {
    /// Ensures that running containers, and only those, are watched and probed.
    pub(super) fn start_watchers(&mut self, assignment: &Assignment) {
        self.watch_exit(&assignment.task);
        self.watch_attach(assignment);
        self.start_probes(assignment);
        self.watch_listeners(assignment);
        self.watch_readiness_timeout(assignment);
    }

    /// Starts the probes that are missing, or stops all of them if the container is not meant to serve.
    fn start_probes(&mut self, assignment: &Assignment) {
        let task = &assignment.task;
        let (Some(local), Some(work)) = (self.tasks.get(task), self.task_work.get_mut(task)) else { return };
        match &local.phase {
            Some(Phase::Running(started)) if should_be_probed(assignment, &local.observed) => {
                let target = ProbeTarget {
                    task: task.clone(),
                    started: started.since_boot,
                    is_adopted: local.observed.is_adopted,
                };
                self.start_readiness_probes(assignment, &target);
                self.start_health_probes(assignment, &target);
            }
            _ => work.stop_probes(),
        }
    }

    fn start_readiness_probes(&mut self, assignment: &Assignment, target: &ProbeTarget) {
        let task = &assignment.task;
        let (Some(local), Some(work)) = (self.tasks.get(task), self.task_work.get_mut(task)) else { return };
        let checks = &local.observed.checks;
        if work.readiness_probes.is_some() || checks.awaits_post_start(&assignment.spec) {
            return;
        }
        let Some(check) = assignment.spec.readiness.as_ref().and_then(verdict::resolve_readiness) else { return };
        let (runtime, metrics) = (self.deps.runtime.clone(), self.deps.metrics.clone());
        let changes = self.readiness_changes.0.clone();
        let probes = readiness::watch(runtime, target.clone(), check, checks.ready.clone(), changes, metrics);
        work.readiness_probes = Some(tokio::spawn(probes).abort_handle());
    }

    fn start_health_probes(&mut self, assignment: &Assignment, target: &ProbeTarget) {
        let task = &assignment.task;
        let (Some(local), Some(work)) = (self.tasks.get_mut(task), self.task_work.get_mut(task)) else { return };
        work.kept_traffic.set(assignment.handling == Some(Handling::KeepTraffic));
        if work.probes.is_some() {
            return;
        }
        let observed = &mut local.observed;
        let Some(image) = &observed.prepared else { return };
        let Some(check) = verdict::resolve(assignment.spec.healthcheck.as_ref(), image.healthcheck.as_ref()) else {
            return;
        };
        // The container keeps the health that it had before it was paused, or before the agent restarted.
        let was_probed_before = observed.checks.health != Health::None;
        if !was_probed_before {
            let journaled = self.deps.journal.record(task).and_then(|record| record.health);
            observed.checks.health = journaled.unwrap_or(Health::Starting);
        }
        let target = ProbeTarget { is_adopted: target.is_adopted || was_probed_before, ..target.clone() };
        let expectations = Expectations::new(assignment, &image.exposed_ports, &check);
        let monitor = Monitor::new(check, expectations, start_allowance(assignment, observed), observed.checks.health);
        let (runtime, metrics) = (self.deps.runtime.clone(), self.deps.metrics.clone());
        let changes = self.health_changes.0.clone();
        let probes = health::watch(runtime, target, monitor, work.kept_traffic.clone(), changes, metrics);
        work.probes = Some(tokio::spawn(probes).abort_handle());
    }

    /// Reads a server's sockets from when its probes have passed, until it has opened its ports.
    fn watch_listeners(&mut self, assignment: &Assignment) {
        let task = assignment.task.clone();
        let (Some(local), Some(work)) = (self.tasks.get_mut(&task), self.task_work.get_mut(&task)) else { return };
        let (Some(Phase::Running(started)), observed) = (&local.phase, &mut local.observed) else { return };
        if assignment.listen_ports.is_none() || !should_be_probed(assignment, observed) {
            return;
        }
        // The wait begins again if the Compose file has dropped a port, or if it was made from an outdated ledger.
        let is_up = observed.checks.listener.as_ref().is_some_and(|observation| observation.state.is_up());
        if !is_up && work.listener_wait.as_ref().is_some_and(|wait| wait.is_outdated(assignment)) {
            work.listener_watch.take().inspect(AbortHandle::abort);
            (work.listener_wait, observed.checks.listener) = (None, None);
        }
        if work.listener_wait.as_mut().is_some_and(|wait| wait.follow_ports(assignment, is_up)) {
            work.listener_watch.take().inspect(AbortHandle::abort);
            observed.checks.listener.iter_mut().for_each(|observation| observation.is_final = false);
        }
        let started = started.since_boot;
        let age = BootTime::now().since(started);
        let wait = match &work.listener_wait {
            Some(wait) => wait.clone(),
            None if observed.is_adopted => Wait::after_adoption(assignment, start_allowance(assignment, observed), age),
            None if observed.checks.have_probes_passed(&assignment.spec) => {
                let image_ports =
                    observed.prepared.as_ref().map(|image| image.exposed_ports.clone()).unwrap_or_default();
                let has_probe = observed.checks.has_probe(&assignment.spec);
                observed.checks.listener = Some(Observation::default());
                Wait::after_probes(assignment, &image_ports, start_allowance(assignment, observed), has_probe, age)
            }
            None => return,
        };
        work.listener_wait = Some(wait.clone());
        let current = observed.checks.listener.clone().unwrap_or_default();
        if !current.is_final && work.listener_watch.is_none() {
            let runtime = self.deps.runtime.clone();
            work.listener_watch = Some(self.work.spawn(async move {
                let observation = sockets::next_observation(&*runtime, &task, started, &wait, &current).await;
                Event::Listener { task, observation }
            }));
        }
    }

    /// Runs the timer that fails an update whose container has never become ready.
    fn watch_readiness_timeout(&mut self, assignment: &Assignment) {
        let task = &assignment.task;
        let (Some(local), Some(work)) = (self.tasks.get_mut(task), self.task_work.get_mut(task)) else { return };
        let observed = &mut local.observed;
        let is_probed = matches!(local.phase, Some(Phase::Running(_))) && should_be_probed(assignment, observed);
        let was_never_ready = self.deps.journal.record(task).is_none_or(|record| record.ready.is_none());
        let needs_timer = is_probed && was_never_ready && observed.checks.awaits_readiness(assignment);
        if !needs_timer {
            work.readiness_timer.take().inspect(AbortHandle::abort);
            observed.checks.readiness_timeout = None;
        } else if work.readiness_timer.is_none() && observed.checks.readiness_timeout.is_none() {
            let allowance = start_allowance(assignment, observed);
            let (runtime, assignment) = (self.deps.runtime.clone(), assignment.clone());
            work.readiness_timer = Some(self.work.spawn(async move {
                let waited = readiness::await_timeout(&*runtime, &assignment, allowance).await;
                Event::ReadinessTimeout { task: assignment.task, waited }
            }));
        }
    }

    pub(super) fn watch_exit(&mut self, task: &TaskId) {
        let (Some(local), Some(work)) = (self.tasks.get(task), self.task_work.get_mut(task)) else { return };
        if !matches!(local.phase, Some(Phase::Running(_))) {
            work.exit_watch.take().inspect(AbortHandle::abort);
        } else if work.exit_watch.is_none() {
            let watch = await_exit(self.deps.runtime.clone(), task.clone());
            work.exit_watch = Some(self.work.spawn(watch));
        }
    }

    /// Waits for the start of a container that starts only when a user attaches.
    fn watch_attach(&mut self, assignment: &Assignment) {
        let task = &assignment.task;
        let (Some(local), Some(work)) = (self.tasks.get(task), self.task_work.get_mut(task)) else { return };
        let is_running = matches!(local.phase, Some(Phase::Running(_)));
        if assignment.spec.attended && is_running && !local.observed.is_attached && work.attach_watch.is_none() {
            let (runtime, task) = (self.deps.runtime.clone(), task.clone());
            let watch = self.work.spawn(async move {
                runtime.begun(&task).await;
                Event::Attached { task }
            });
            work.attach_watch = Some(watch);
        }
    }
}

fn start_allowance(assignment: &Assignment, observed: &ObservedState) -> StartAllowance {
    // The image of an adopted container may not be known yet.
    let has_image_volumes = observed.prepared.as_ref().is_none_or(|image| image.has_volumes);
    StartAllowance::new(assignment, observed.restarts.as_deref(), has_image_volumes)
}

/// Whether a running container is meant to serve: it is neither paused nor about to stop.
fn should_be_probed(assignment: &Assignment, observed: &ObservedState) -> bool {
    assignment.desired == Desired::Run
        && !assignment.paused
        && !observed.frozen
        && observed.stopping.is_none()
        && observed.checks.unhealthy.is_none()
}

/// Waits for the container to exit, without a timeout. Retries if the runtime returns an error.
async fn await_exit<R: Runtime>(runtime: Arc<R>, task: TaskId) -> Event {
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
