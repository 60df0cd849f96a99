//! The bound for restarts: if replicas still fail without traffic, and restarts cure that, all of them work again at
//! most one start and 30 s later than in the plain orchestrator.
//!
//! All times are seconds.

use std::fmt;

use roster_model::{cause::StopReason, task::Health};

use super::{
    super::{
        hosts::Container,
        programs::{Fault, Overload, STOP_GRACE_PERIOD},
    },
    AFTER, Comparison,
    expectations::MAX_BACKOFF,
    histories::{Probe, Step, Storage},
};

const PROMISED_DELAY: u64 = 30;
/// A restart has not helped if the new container was healthy for less than this.
const SHORT_RUN: u64 = 10;
/// The time between restarts that are unlikely to help.
const RESTART_INTERVAL: u64 = 120;
pub(super) const LONG_START: u64 = 300;
/// A start that is known to be short gets this long, and twice the time of the last one.
const SHORT_START: u64 = 30;
const MAX_EXTENSIONS: usize = 4;

impl Comparison {
    /// How much later than in the plain orchestrator a repair may end, if no start is interrupted.
    pub(super) fn promised_delay(&self) -> u64 {
        let start = self.longest_start();
        let mut delay = start + PROMISED_DELAY;
        // Exception 1: replicas with separate written data take turns.
        if self.setup.has_volume() {
            let stop = self.containers().map(|run| run.process.stop_time()).max().unwrap_or(0);
            // A turn is as long as the replica's new start, or its last one, which may have waited for a dependency.
            let replicas = self.roster.hosts.replicas(&self.web);
            let restarted = replicas.values().flat_map(|runs| runs.iter().skip_while(|run| run.unhealthy_at.is_none()));
            let last_start = restarted.filter_map(|run| run.answered_at).fold(start, u64::max);
            delay += u64::from(self.setup.replicas - 1) * (stop + last_start);
        }
        // A program that exits is no health fault. Both back off, but their attempts fall at different moments.
        if self.containers().filter(|run| run.process.exit_code.is_some()).count() > 1 {
            delay += MAX_BACKOFF;
        }
        delay
    }

    /// When a repair must have ended that the plain orchestrator has completed at this time.
    pub(super) fn promised_repair(&self, plain: u64) -> u64 {
        let ends = self.interrupted_starts().map(|run| run.started + run.process.age);
        ends.fold(plain.max(self.calm_since()), u64::max) + self.promised_delay() + self.longer_waits()
    }

    /// The time that interrupted starts and overload restarts may add to the downtime.
    pub(super) fn excepted_time(&self) -> u64 {
        let starts = self.interrupted_starts().map(|run| run.process.age + self.longest_start());
        starts.sum::<u64>() + self.longer_waits() + self.overload_time()
    }

    /// Exception 2: [`Self::check_start_allowances`] limits the time of these containers.
    fn interrupted_starts(&self) -> impl Iterator<Item = &Container> {
        self.containers().filter(|run| is_interrupted_start(run))
    }

    fn longer_waits(&self) -> u64 {
        self.time_after_useless_restarts() + self.time_for_overload_restarts()
    }

    /// Exception 3: after a health restart that did not help, the next may wait. Only errors on open connections need
    /// that, because those may come from overload.
    fn time_after_useless_restarts(&self) -> u64 {
        let was_useless = |pair: &&[&Container]| {
            let healthy_for = pair[1].agent.checks.healthy_for;
            pair[0].unhealthy_at.is_some() && healthy_for.is_some_and(|time| time.as_secs() < SHORT_RUN)
        };
        let replicas = self.roster.hosts.replicas(&self.web);
        let useless = replicas.values().map(|runs| runs.windows(2).filter(was_useless).count()).max().unwrap_or(0);
        if self.setup.keeps_connections { useless as u64 * RESTART_INTERVAL } else { 0 }
    }

    /// For how long replicas were overloaded. During that time, new connections may wait for a test.
    fn overload_time(&self) -> u64 {
        self.steps.iter().map(|(step, _)| if let Step::Overload(_, seconds) = step { *seconds } else { 0 }).sum()
    }

    /// The time for the replicas whose fault cannot be told from overload, because they pass without traffic or always
    /// have some.
    fn time_for_overload_restarts(&self) -> u64 {
        let looks_overloaded = |run: &&Container| match run.process.fault {
            Some(Fault::FailsUnderLoad) => true,
            Some(Fault::Slow(_)) => self.setup.keeps_connections,
            _ => false,
        };
        let (interval, timeout) = self.setup.probe_times();
        let detection = 3 * (interval + timeout);
        let restart = RESTART_INTERVAL + STOP_GRACE_PERIOD + self.longest_start() + detection;
        self.containers().filter(looks_overloaded).count() as u64 * restart
    }

    /// The plain orchestrator's time for the repair, unless it fails or an update was in progress.
    fn plain_repair(&self) -> Option<u64> {
        if let Some((index, _)) = self.last_change() {
            let (_, next_step) = self.steps.get(index + 1)?;
            let is_updated = |run: &Container| run.image == self.roster.file["web"].task.image;
            let has_ended = |run: &Container| run.exit.is_some() && run.started + run.process.age < *next_step;
            let is_complete = self.containers().all(|run| is_updated(run) || has_ended(run));
            if !is_complete || self.roster_timeline.degradations.iter().any(|period| period.contains(&(next_step - 1)))
            {
                return None;
            }
        }
        let plain = self.plain_timeline.repaired_since().max(self.calm_since());
        (plain <= self.roster.now() - AFTER / 2).then_some(plain)
    }

    pub(super) fn check_repair(&mut self) {
        let Some(plain) = self.plain_repair() else { return };
        if self.roster_timeline.repaired_since() == u64::MAX {
            self.run(self.promised_repair(plain).saturating_sub(self.roster.now()));
        }
        let is_repaired = self.roster_timeline.repaired_since() <= self.promised_repair(plain);
        self.require(is_repaired, "all replicas work soon after the plain one's");
    }

    /// Lets the history go on until no spoiled start is running, because each doubles the time of the next.
    pub(super) fn await_spoiled_starts(&mut self) {
        let is_spoiled =
            |run: &Container| run.exit.is_none() && run.answered_at.is_none() && run.process.fault.is_some();
        for _ in 0..MAX_EXTENSIONS {
            if !self.containers().any(is_spoiled) {
                return;
            }
            self.run(AFTER);
        }
    }

    /// A container that never becomes healthy is restarted when its start has had its time.
    pub(super) fn check_start_allowances(&self) {
        if !self.setup.has_healthcheck() {
            return;
        }
        let (interval, timeout) = self.setup.probe_times();
        let retries =
            self.steps.iter().filter(|(step, _)| matches!(step, Step::ApplyAgain | Step::MistypeProbe)).count();
        for runs in self.roster.hosts.replicas(&self.web).values() {
            for (index, run) in runs.iter().enumerate() {
                let checks = &run.agent.checks;
                if checks.health == Health::Healthy || checks.healthy_for.is_some() {
                    continue;
                }
                let since_healthy = runs[..index].iter().rev().take_while(|run| run.answered_at.is_none());
                let interruptions = since_healthy.filter(|run| is_interrupted_start(run)).count();
                let allowance = self.first_start_allowance(run, &runs[..index]) << (interruptions + retries).min(6);
                let waited = run.unhealthy_at.unwrap_or(run.process.age);
                self.require(waited <= allowance + interval + timeout + STOP_GRACE_PERIOD, "a start has a deadline");
            }
        }
    }

    fn first_start_allowance(&self, run: &Container, earlier: &[&Container]) -> u64 {
        let (interval, timeout) = self.setup.probe_times();
        let time_to_fail = run.process.program.start + 4 * (interval + timeout);
        let last_healthy = earlier.iter().rfind(|earlier| earlier.answered_at.is_some());
        let was_healthy = |last: &&&Container| last.version == run.version && last.has_crashed();
        let is_known_start = self.setup.storage != Storage::Database && run.process.time_without_port() < time_to_fail;
        match last_healthy.filter(was_healthy).and_then(|last| last.answered_at) {
            Some(last_start) if is_known_start => {
                (SHORT_START + 2 * last_start).max(time_to_fail + run.process.time_without_port())
            }
            _ => LONG_START.max(SHORT_START + 2 * self.longest_start()),
        }
    }

    /// Restarts do not turn an overload into an outage.
    pub(super) fn check_overload(&self) {
        let [(Step::Overload(overload, _), began)] = self.steps[..] else { return };
        // Readiness probes take all replicas out of load balancing, as their file asks.
        if self.setup.probe == Probe::Readiness {
            return;
        }
        // Errors on open connections cannot be told from a fault. All replicas are then restarted, but one of them later.
        let looks_broken = overload == Overload::Refuses && self.setup.keeps_connections;
        let mut restarts = Vec::from_iter(self.containers().filter_map(|run| Some(run.started + run.unhealthy_at?)));
        restarts.push(began);
        restarts.sort_unstable();
        let are_rare = restarts.windows(2).all(|pair| pair[1] - pair[0] >= RESTART_INTERVAL);
        self.require(are_rare || looks_broken, "an overload causes one restart in two minutes");
        // New connections wait for the test of a replica that has its own data, or no other to take its traffic.
        let restart = STOP_GRACE_PERIOD + self.longest_start();
        let longest_wait = match overload {
            _ if self.setup.replicas == 1 || looks_broken => {
                PROMISED_DELAY + restart + MAX_BACKOFF * u64::from(looks_broken)
            }
            _ if self.setup.has_volume() || self.setup.replicas == 2 && restarts.len() > 1 => PROMISED_DELAY,
            _ => 0,
        };
        let mut outages = self.roster_timeline.outages.iter().filter(|outage| outage.end > began);
        self.require(outages.all(|outage| outage.end - outage.start <= longest_wait), "an overload causes no outage");
    }
}

/// Whether the container never came up, and was stopped as unhealthy or so that the earlier version could run.
fn is_interrupted_start(run: &Container) -> bool {
    run.answered_at.is_none() && (run.unhealthy_at.is_some() || matches!(run.stop, Some((StopReason::Restarted, _))))
}

/// How much later than in the plain orchestrator all replicas have worked again after health faults.
#[derive(Debug, Default)]
pub(super) struct Delays {
    pub(super) health_histories: u32,
    without_exception: Vec<i64>,
    with_exception: Vec<i64>,
}

impl Delays {
    pub(super) fn record(&mut self, comparison: &Comparison) {
        if !comparison.has_step(|step| matches!(step, Step::Fail(..))) {
            return;
        }
        self.health_histories += 1;
        let Some(plain) = comparison.plain_repair() else { return };
        let has_exception = comparison.promised_repair(plain) > plain + comparison.longest_start() + PROMISED_DELAY;
        let delays = if has_exception { &mut self.with_exception } else { &mut self.without_exception };
        let roster = comparison.roster_timeline.repaired_since().max(comparison.calm_since());
        delays.push(roster.cast_signed() - plain.cast_signed());
    }
}

impl fmt::Display for Delays {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} histories had a health fault. Seconds after the plain orchestrator:", self.health_histories)?;
        for (name, delays) in [("without an exception", &self.without_exception), ("with one", &self.with_exception)] {
            let mut sorted = delays.clone();
            sorted.sort_unstable();
            let Some(last) = sorted.len().checked_sub(1) else { continue };
            let [median, p90, p99, max] = [50, 90, 99, 100].map(|percent| sorted[last * percent / 100]);
            writeln!(f, "  {} {name}: median {median}, p90 {p90}, p99 {p99}, maximum {max}", sorted.len())?;
        }
        Ok(())
    }
}
