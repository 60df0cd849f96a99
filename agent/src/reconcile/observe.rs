//! Handles the loop's inputs: finished steps, container exits, listings, health changes and acknowledgements.
//!
//! Each input is only recorded and marks the affected tasks dirty. [`super::plan`] decides what to do.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use roster_agent_containers::{Ended, Observed, Phase, Runtime, RuntimeError};
use roster_model::{
    assignment::AssignmentSet,
    collect::CollectBTree,
    id::TaskId,
    task::{Health, Readiness, TaskStatus},
};
use roster_shim::clock::{self, BootTime};
use roster_util::error::Chain;
use tokio::task::JoinError;
use tracing::{debug, error, info, warn};

use super::{
    Event, Reconciler,
    local::{Done, RETRY},
    step::{Step, Verb},
};
use crate::{
    health::{HealthChange, readiness::ReadinessChange},
    ledger::LedgerError,
};

impl<R: Runtime> Reconciler<R> {
    pub(super) fn handle_event(&mut self, result: Result<Event, JoinError>) {
        let event = match result {
            Ok(event) => event,
            Err(error) if error.is_cancelled() => return,
            Err(error) => std::panic::resume_unwind(error.into_panic()),
        };
        match event {
            Event::Finished { step, number, took, result } => self.handle_step(&step, number, took, &result),
            Event::Published { step, took, result } => {
                self.handle_published(step, took, result);
                self.note_routes();
            }
            Event::Ended { task, ended } => self.handle_exit(&task, ended),
            Event::Begun { task } => {
                if let Some(local) = self.tasks.get_mut(&task) {
                    local.facts.begun = true;
                    self.dirty.insert(task);
                }
            }
            Event::Listener { task, observation } => {
                if let (Some(local), Some(work)) = (self.tasks.get_mut(&task), self.task_work.get_mut(&task))
                    && work.listener_watch.take().is_some()
                {
                    local.facts.checks.listener = Some(observation);
                    self.dirty.insert(task);
                }
            }
            Event::ReadinessTimeout { task, waited } => {
                if let (Some(local), Some(work)) = (self.tasks.get_mut(&task), self.task_work.get_mut(&task))
                    && work.readiness_timer.take().is_some()
                {
                    local.facts.checks.readiness_timeout = Some(waited);
                    self.dirty.insert(task);
                }
            }
            Event::Listed { began, result } => self.handle_listing(began, result),
            Event::Written { set, result } => self.handle_written(set, result),
        }
    }

    fn handle_step(&mut self, step: &Step, number: u64, took: Duration, result: &Result<Done, RuntimeError>) {
        let Some(task) = step.task() else { return };
        let (Some(local), Some(work)) = (self.tasks.get_mut(task), self.task_work.get_mut(task)) else { return };
        if work.step_number != number {
            return;
        }
        let verb = step.verb();
        self.moment += 1;
        work.changed = self.moment;
        work.step = None;
        let now = BootTime::now();
        local.finish(verb, result, now, rand::random());
        match result {
            Ok(Done::Prepared(_)) => work.timings.pull = local.facts.preparing_since.map(|since| now.since(since.boot)),
            Ok(Done::Started(_)) => {
                work.timings.start = local.facts.starting_since.map(|since| now.since(since.boot));
                work.timings.began = Some(now);
            }
            _ => {}
        }
        self.dirty.insert(task.clone());
        if verb == Verb::Start {
            self.parts.metrics.start_ended(took, result.is_ok());
        }
        match result {
            Ok(Done::Started(started)) => self.journal_started(task, started.at),
            Ok(_) if verb == Verb::PostStart => {
                if let Err(error) = self.parts.journal.post_started(task) {
                    error!("{}; the post_start of {task} runs again if the agent restarts", Chain(&error));
                }
            }
            Ok(_) => {}
            Err(error) => {
                self.parts.metrics.step_failed(verb.as_str());
                let failures = local.facts.troubles.get(&verb).map_or(1, |problem| problem.failures);
                if failures == 1 {
                    warn!(%task, step = %verb, "{}", Chain(error));
                } else {
                    debug!(%task, step = %verb, failures, "{}", Chain(error));
                }
            }
        }
    }

    fn handle_published(&mut self, step: Step, took: Duration, result: Result<(), RuntimeError>) {
        let Step::Publish { exposure, behind } = step else { return };
        self.ports.busy = false;
        match result {
            Ok(()) => {
                self.parts.metrics.exposed(took);
                self.ports.failures = 0;
                self.ports.published = Some(exposure);
                self.report_applied();
            }
            Err(error) => {
                self.ports.failures += 1;
                self.ports.forget();
                self.ports.retry_at = Some(BootTime::now().plus(RETRY.delay(self.ports.failures, rand::random())));
                self.parts.metrics.step_failed(Verb::Publish.as_str());
                if self.ports.failures == 1 {
                    warn!("published ports and names are not up to date: {}; trying again", Chain(&error));
                }
            }
        }
        // Do this even after a failure, so that broken nftables rules do not keep a container from stopping.
        let has_others = !self.parts.remote.borrow().hosts.others.is_empty();
        let set = self.current.set.clone().unwrap_or_default();
        // No other host routes to a container that is on no network.
        let is_known = |task| set.tasks.get(task).is_some_and(|assignment| !assignment.addresses.is_empty());
        for (task, local) in &mut self.tasks {
            let reported = self.task_work.get(task).and_then(|work| work.reported.as_ref());
            let is_held_back = |status: &TaskStatus| {
                status.health != local.facts.checks.health || status.readiness == Readiness::NotReady
            };
            if reported.is_some_and(is_held_back) {
                self.dirty.insert(task.clone());
            }
            if local.facts.exposed && !behind.contains(task) {
                local.facts.exposed = false;
                local.facts.hidden = (has_others && is_known(task)).then(BootTime::now);
                self.dirty.insert(task.clone());
            }
        }
    }

    fn handle_exit(&mut self, task: &TaskId, ended: Ended) {
        let (Some(local), Some(work)) = (self.tasks.get_mut(task), self.task_work.get_mut(task)) else { return };
        self.moment += 1;
        work.changed = self.moment;
        work.end_watch = None;
        work.timings.ended(ended.at, clock::now(), BootTime::now());
        if matches!(local.phase, Some(Phase::Running(_))) {
            local.ended(ended);
            self.dirty.insert(task.clone());
        }
    }

    /// Applies the differences between a listing and the expected state, except for tasks that changed since the
    /// listing began.
    fn handle_listing(&mut self, began: u64, result: Result<Vec<Observed>, RuntimeError>) {
        let found = match result {
            Ok(found) => found,
            Err(error) => {
                warn!("cannot list the containers of this host: {}; trying again", Chain(&error));
                return;
            }
        };
        for Observed { task, oom_kills, .. } in &found {
            self.ensure(task);
            if let Some(local) = self.tasks.get_mut(task) {
                local.facts.oom_kills = local.facts.oom_kills.max(*oom_kills);
            }
        }
        let frozen: BTreeSet<TaskId> = found.iter().filter(|one| one.frozen).map(|one| one.task.clone()).collect_set();
        let mut found: BTreeMap<TaskId, Phase> = found.into_iter().map(|one| (one.task, one.phase)).collect_map();
        for (task, local) in &mut self.tasks {
            let phase = found.remove(task);
            let settled = self.task_work.get(task).is_some_and(|work| work.changed <= began);
            if settled && local.facts.busy.is_none() && local.phase != phase {
                info!(%task, ?phase, "the container is in an unexpected state");
                local.observe(phase);
            }
            if settled && local.facts.busy.is_none() {
                local.facts.frozen = frozen.contains(task);
            }
        }
        self.mark_all();
    }

    fn handle_written(&mut self, set: Arc<AssignmentSet>, result: Result<(), LedgerError>) {
        self.writing = false;
        let current = self.current.set.clone().unwrap_or_default();
        let kept = |task: &TaskId| set.tasks.contains_key(task) || current.tasks.contains_key(task);
        let result = result.and_then(|()| self.parts.journal.compact(kept));
        if let Err(error) = &result {
            error!("{}; the agent continues, but would lose this assignment set after a restart", Chain(error));
        }
        self.written = Some(set);
        self.write_set();
        if result.is_err() && !self.writing {
            // There is nothing newer to write, so retry this set with the next full pass.
            self.written = None;
        }
    }

    pub(super) fn handle_health(&mut self, (task, change): HealthChange) {
        let Some(local) = self.tasks.get_mut(&task) else { return };
        let Some(Phase::Running(started)) = &local.phase else { return };
        let paused = |set: &Arc<AssignmentSet>| set.tasks.get(&task).is_some_and(|assignment| assignment.paused);
        // Ignore a probe that was in flight when its container was paused or found unhealthy.
        if local.facts.checks.unhealthy.is_some() || self.current.set.as_ref().is_some_and(paused) {
            return;
        }
        if local.facts.checks.health != change.health {
            if change.health == Health::Healthy {
                local.facts.up_since = Some(BootTime::now());
            }
            info!(%task, health = %change.health, "health changed");
            if let Err(error) = self.parts.journal.health(&task, change.health) {
                error!("{}; the health of {task} may be wrong if the agent restarts", Chain(&error));
            }
        }
        if change.is_final
            && !local.facts.is_plain
            && let Some(work) = self.task_work.get_mut(&task)
        {
            work.timings.unwell = Some(started.since_boot.plus(change.since));
        }
        local.facts.checks.record(change, local.facts.is_plain);
        self.dirty.insert(task);
    }

    pub(super) fn handle_readiness(&mut self, (task, state): ReadinessChange) {
        let Some(local) = self.tasks.get_mut(&task) else { return };
        if local.facts.checks.ready.ready != state.ready {
            if !state.flapping {
                info!(%task, ready = state.ready, "readiness changed");
            }
            if let Err(error) = self.parts.journal.ready(&task, state.ready) {
                error!("{}; the readiness of {task} may be wrong for a moment if the agent restarts", Chain(&error));
            }
        }
        local.facts.checks.ready = state;
        self.dirty.insert(task);
    }

    pub(super) fn handle_confirmed(&mut self, confirmed: BTreeSet<TaskId>) {
        for task in confirmed {
            if let Some(local) = self.tasks.get_mut(&task) {
                local.facts.acknowledged = true;
                self.dirty.insert(task);
            }
        }
    }
}
