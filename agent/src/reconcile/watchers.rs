//! Background watchers for a running container: they wait for its exit, probe its health and readiness and, if a user
//! must attach first, wait for its start.

use std::{collections::BTreeSet, sync::Arc};

use roster_agent_containers::{Phase, Runtime};
use roster_model::{
    assignment::Assignment,
    id::TaskId,
    task::{Desired, Health},
};
use roster_util::error::Chain;
use tokio::task::AbortHandle;
use tracing::warn;

use super::{Event, Reconciler, local::RETRY};
use crate::health::{
    self, StartAllowance, Subject,
    listener::{self, Listener},
    readiness,
};

impl<R: Runtime> Reconciler<R> {
    /// Ensures that running containers, and only those, are watched and probed.
    pub(super) fn start_watchers(&mut self, assignment: &Assignment) {
        let task = &assignment.task;
        self.watch_end(task);
        self.watch_begin(assignment);
        let (Some(local), Some(upkeep)) = (self.tasks.get_mut(task), self.upkeep.get_mut(task)) else { return };
        let facts = &mut local.facts;
        let moves = !assignment.paused && !facts.frozen;
        let wanted =
            assignment.desired == Desired::Run && moves && facts.stopping.is_none() && facts.unhealthy.is_none();
        let (Some(Phase::Running(started)), true) = (&local.phase, wanted) else {
            return upkeep.stop_probes();
        };
        let ports =
            || facts.prepared.as_ref().map(|image| listener::expected_ports(assignment, image)).unwrap_or_default();
        if upkeep.readiness_probes.is_none()
            && !facts.awaits_post_start(&assignment.spec)
            && let Some(check) = assignment.spec.readiness.as_ref().and_then(health::resolve_readiness)
        {
            let subject = Subject {
                task: task.clone(),
                check,
                started: started.since_boot,
                taken_back: facts.taken_back,
                ports: ports(),
            };
            let (runtime, changes) = (self.parts.runtime.clone(), self.readiness_changes.0.clone());
            let watch = readiness::watch(runtime, subject, facts.ready.clone(), changes, self.parts.metrics.clone());
            upkeep.readiness_probes = Some(tokio::spawn(watch).abort_handle());
        }
        let Some(prepared) = facts.prepared.as_ref().filter(|_| upkeep.probes.is_none()) else { return };
        let spec = assignment.spec.healthcheck.as_ref();
        let Some(check) = health::resolve(spec, prepared.healthcheck.as_ref()) else {
            let ports = ports();
            return self.watch_listener(assignment, ports);
        };
        // Keep the health that the container had before it was paused, or before the agent restarted.
        let judged = facts.health != Health::None;
        if !judged {
            facts.health = self.parts.journal.record(task).and_then(|record| record.health).unwrap_or(Health::Starting);
        }
        let taken_back = facts.taken_back || judged;
        let subject = Subject { task: task.clone(), check, started: started.since_boot, taken_back, ports: ports() };
        let allowance = StartAllowance {
            earlier_failures: facts.restarts.as_ref().map_or(assignment.restarts, |local| local.failures),
            has_writable_data: prepared.has_volumes || assignment.spec.has_writable_data(),
        };
        let (runtime, changes, metrics) =
            (self.parts.runtime.clone(), self.changes.0.clone(), self.parts.metrics.clone());
        let watch = health::watch(runtime, subject, facts.health, allowance, changes, metrics);
        upkeep.probes = Some(tokio::spawn(watch).abort_handle());
    }

    /// For a container without a healthcheck. One that was adopted has been serving, and continues to.
    fn watch_listener(&mut self, assignment: &Assignment, ports: BTreeSet<u16>) {
        let task = assignment.task.clone();
        let (Some(local), Some(upkeep)) = (self.tasks.get_mut(&task), self.upkeep.get_mut(&task)) else { return };
        if ports.is_empty() || assignment.spec.readiness.is_some() || local.facts.taken_back {
            if listener::may_be_job(assignment) && local.facts.listener.is_none() && upkeep.listener_watch.is_none() {
                let runtime = self.parts.runtime.clone();
                upkeep.listener_watch = Some(self.work.spawn(async move {
                    listener::any_port(&*runtime, &task).await;
                    Event::Listener { task, state: Listener::Found }
                }));
            }
            return;
        }
        let state = *local.facts.listener.get_or_insert(Listener::Expected);
        if let Some(started) = local.facts.up_since
            && state != Listener::Found
            && upkeep.listener_watch.is_none()
        {
            let runtime = self.parts.runtime.clone();
            upkeep.listener_watch = Some(self.work.spawn(async move {
                let state = listener::next_state(&*runtime, &task, &ports, started, state).await;
                Event::Listener { task, state }
            }));
        }
    }

    pub(super) fn watch_end(&mut self, task: &TaskId) {
        let (Some(local), Some(upkeep)) = (self.tasks.get(task), self.upkeep.get_mut(task)) else { return };
        if !matches!(local.phase, Some(Phase::Running(_))) {
            upkeep.end_watch.take().inspect(AbortHandle::abort);
        } else if upkeep.end_watch.is_none() {
            let watch = await_end(self.parts.runtime.clone(), task.clone());
            upkeep.end_watch = Some(self.work.spawn(watch));
        }
    }

    /// Waits for the start of a container that starts only when a user attaches.
    fn watch_begin(&mut self, assignment: &Assignment) {
        let task = &assignment.task;
        let (Some(local), Some(upkeep)) = (self.tasks.get(task), self.upkeep.get_mut(task)) else { return };
        let runs = matches!(local.phase, Some(Phase::Running(_)));
        if assignment.spec.attended && runs && !local.facts.begun && upkeep.begin_watch.is_none() {
            let (runtime, task) = (self.parts.runtime.clone(), task.clone());
            let watch = self.work.spawn(async move {
                runtime.begun(&task).await;
                Event::Begun { task }
            });
            upkeep.begin_watch = Some(watch);
        }
    }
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
