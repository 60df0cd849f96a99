//! What Roster must do as well as the plain orchestrator. Each exception says which data or availability it protects.
//!
//! All times are seconds.

use roster_model::cause::Cause;

use super::{
    super::{
        hosts::Container,
        programs::{Absence, App, Fault, Overload, Ports, Program, SIDE_PORT_AGE, STOP_GRACE_PERIOD},
    },
    Comparison,
    histories::{Probe, Step, Storage},
    repairs::LONG_START,
};

/// How long new connections wait for a single replica.
const CONNECTION_HOLD: u64 = 30;
/// A correct version converges if its obstacle and the start of the earlier version take no longer.
const BRIEF_FAILURE: u64 = 15;
/// A service without a healthcheck gets this long to become usable for others.
const PEER_START: u64 = 30;
/// An agent knows all ports of a container once it has been up for this long.
const PORT_OBSERVATION: u64 = 5;
pub(super) const MAX_BACKOFF: u64 = 60;

impl Comparison {
    #[track_caller]
    pub(super) fn require(&self, holds: bool, rule: &str) {
        if !holds {
            eprintln!("Roster: {:?}\nplain: {:?}\nsteps: {:?}", self.roster_timeline, self.plain_timeline, self.steps);
            eprintln!("apply: {:?}", self.roster.client.as_ref().map(|client| client.exit));
        }
        self.roster.checker().require(holds, rule, &self.web);
    }

    pub(super) fn containers(&self) -> impl DoubleEndedIterator<Item = &Container> {
        self.roster.hosts.containers.iter().filter(|run| run.service == self.web)
    }

    pub(super) fn has_step(&self, is_meant: impl Fn(&Step) -> bool) -> bool {
        self.steps.iter().any(|(step, _)| is_meant(step))
    }

    /// The versions of `web`, oldest first.
    fn programs(&self) -> impl Iterator<Item = Program> {
        let releases = self.steps.iter().filter_map(|(step, _)| match step {
            Step::Release(program, _) => Some(*program),
            _ => None,
        });
        [self.setup.program].into_iter().chain(releases)
    }

    pub(super) fn longest_start(&self) -> u64 {
        self.programs().map(|program| program.start + program.migration + program.lease).max().unwrap()
    }

    /// The index and the time of the last apply that has changed the file.
    pub(super) fn last_change(&self) -> Option<(usize, u64)> {
        let is_change = |step: &Step| match step {
            Step::Release(..) => true,
            Step::MistypeProbe => self.setup.probe != Probe::None,
            _ => false,
        };
        let index = self.steps.iter().rposition(|(step, _)| is_change(step))?;
        Some((index, self.steps[index].1))
    }

    /// When the last step has ended.
    pub(super) fn calm_since(&self) -> u64 {
        let end = |(step, time): &(Step, u64)| match step {
            // The last probe to fail may begin while the queue is not empty yet.
            Step::Overload(Overload::Queues(queue), seconds) => time + seconds + queue + self.setup.probe_times().1,
            Step::Outage(seconds) | Step::Overload(_, seconds) => time + seconds,
            _ => *time,
        };
        self.steps.iter().map(end).max().unwrap_or(0).max(self.roster.hosts.environment.last_spoiled_start)
    }

    /// Where the plain orchestrator serves again, so does Roster, at most a stated time later.
    pub(super) fn check_recovery(&mut self) {
        let plain = self.plain_timeline.serving_since().max(self.calm_since());
        if plain > self.roster.now() - super::AFTER / 2 || self.may_stay_down() {
            return;
        }
        let deadline = self.promised_repair(plain) + self.update_delay();
        if self.roster_timeline.serving_since() == u64::MAX {
            self.run(deadline.saturating_sub(self.roster.now()));
        }
        self.require(self.roster_timeline.serving_since() <= deadline, "it serves again soon after the plain one");
    }

    /// Roster is without service for no longer than the plain orchestrator, apart from the delay that each step allows.
    pub(super) fn check_total_downtime(&self) {
        let plain = self.plain_timeline.serving_since().max(self.calm_since());
        if plain > self.roster.now() - super::AFTER / 2 || self.may_stay_down() {
            return;
        }
        let delay = self.promised_delay() + self.update_delay();
        let allowed = self.plain_timeline.downtime() + self.excepted_time() + self.steps.len() as u64 * delay;
        self.require(self.roster_timeline.downtime() <= allowed, "its total downtime is close to the plain one's");
    }

    fn may_stay_down(&self) -> bool {
        self.has_mistake_reached_all_data() || self.keeps_invisible_mistake()
    }

    /// Data: the earlier version does not run on what a mistaken one may have migrated. Both orchestrators give crashed
    /// replicas the latest version, but the plain one may be spared the crashes, because its dependency restarts in no
    /// time or an earlier update has not finished.
    fn has_mistake_reached_all_data(&self) -> bool {
        let Some((index, _)) = self.last_change() else { return false };
        let is_correct = matches!(self.steps[index], (Step::Release(program, _), _) if program.app.works());
        let latest = self.roster.world.state.services[&self.web].spec_version;
        let has_crashed = |runs: &Vec<&Container>| {
            let last_working = runs.iter().rfind(|run| run.version != latest && run.answered_at.is_some());
            last_working.is_some_and(|run| run.process.exit_code.is_some())
        };
        let replicas = self.roster.hosts.replicas(&self.web);
        let stopped = replicas.values().filter(|runs| !has_crashed(runs)).count();
        self.setup.storage != Storage::None && !is_correct && replicas.len() > 1 && stopped <= 1
    }

    /// Availability after a mistake: a failed update leaves the version before it. Without a probe, nothing shows that
    /// this one answers errors.
    fn keeps_invisible_mistake(&self) -> bool {
        let Some(index) = self.last_change().map(|(index, _)| index) else { return false };
        let is_broken = matches!(self.steps[index], (Step::Release(program, _), _) if !program.app.works());
        self.setup.probe == Probe::None
            && self.containers().any(|run| run.app == App::NeverHealthy && run.serves())
            && (is_broken || self.looks_like_a_mistake(index))
    }

    /// How much later than a restart an update may restore the service.
    fn update_delay(&self) -> u64 {
        // Without a probe, each replica that opens its port early gets requests before it can answer them. Roster takes
        // longer for an update, because it waits for each stop, and monitors the first replica.
        // The same holds for a mistaken version that never listens, once a later apply has ended its own update.
        let has_early_port = self.programs().skip(1).any(|program| program.ports == Ports::AtOnce);
        let has_closed_port = self.containers().any(|run| run.app == App::NeverListens && run.answered_at.is_some());
        if self.setup.probe == Probe::None && (has_early_port || has_closed_port) {
            return self.update_time();
        }
        // An update that has failed is retried after the start of a service that it may need.
        let peer_start = |(step, _): &(Step, u64)| match step {
            Step::Release(_, Some(peer)) => peer.program.start,
            _ => 0,
        };
        let peer_start = self.steps.iter().map(peer_start).max().unwrap_or(0);
        // The plain orchestrator's update may replace a faulty replica before any probe has noticed the fault. Roster's
        // first monitors another replica.
        let mut since_fault = self.steps.iter().skip_while(|(step, _)| !matches!(step, Step::Fail(..)));
        let is_cured_by_update = since_fault.any(|(step, _)| matches!(step, Step::Release(..)));
        peer_start + if is_cured_by_update { self.roster.file["web"].update.monitor.as_secs() } else { 0 }
    }

    /// How long it takes to stop, start and monitor one replica after the other. A start that waits for a lease may
    /// need as long again for its backoff.
    fn update_time(&self) -> u64 {
        let monitor = self.roster.file["web"].update.monitor.as_secs();
        let replacement = STOP_GRACE_PERIOD + self.longest_start() + self.setup.program.lease + monitor;
        u64::from(self.setup.replicas) * replacement
    }

    /// Where the plain orchestrator completes an update within a minute, so does Roster, in the time that it needs to
    /// stop and start each replica.
    pub(super) fn check_completion(&self) {
        let Some((index, applied)) = self.last_change() else { return };
        let Some(plain) = self.plain_timeline.complete_since.filter(|time| *time <= applied + 60) else { return };
        if self.plain.services[&self.web].replicas.is_empty() || self.looks_like_a_mistake(index) {
            return;
        }
        let deadline = self.promised_repair(plain) + self.update_time();
        let is_complete = self.roster_timeline.complete_since.is_some_and(|time| time <= deadline);
        self.require(is_complete, "it completes what the plain one does");
    }

    /// Availability after a mistake: Roster stops a correct update that it cannot tell from a wrong one in time.
    fn looks_like_a_mistake(&self, index: usize) -> bool {
        let (Step::Release(program, changed_peer), applied) = self.steps[index] else { return false };
        let earlier: Vec<Program> = self.programs().take(self.programs().count() - 1).collect();
        let is_earlier = |run: &&Container| run.started < applied || run.image != self.roster.file["web"].task.image;
        let earlier_start = self.containers().filter(is_earlier).filter_map(Container::start_time).max().unwrap_or(0);
        // Its exits outlast the time for which connections wait, and no other service explains them.
        let outage = self.roster.hosts.environment.outage_end.saturating_sub(applied);
        let outage = if program.dependency.is_some() { outage } else { 0 };
        let obstacle = program.lease.max(outage);
        let fails_for_long = obstacle > 0 && obstacle + earlier_start > BRIEF_FAILURE;
        // It is late on its port or for its probe, although it listens where the earlier version did not.
        let was_replaced_at_once = |run: &Container| {
            let end = run.stop.as_ref().map_or(run.process.age, |(_, age)| *age);
            run.started <= applied && run.answered_at.is_some_and(|age| end < age + PORT_OBSERVATION)
        };
        let has_new_port =
            earlier.iter().any(|earlier| earlier.ports != program.ports) || self.containers().any(was_replaced_at_once);
        let seems_started = program.ports == Ports::AtOnce || has_new_port && program.ports != Ports::WhenReady;
        let is_late = program.start + program.migration > BRIEF_FAILURE || program.dependency == Some(Absence::Waits);
        // A service that it needs is unusable for long, and has no healthcheck that would show that.
        let peers = Vec::from_iter(self.steps.iter().filter_map(|(step, _)| match step {
            Step::Release(_, peer) => *peer,
            _ => None,
        }));
        let has_silent_peer = program.dependency.is_some()
            && peers.last().is_some_and(|peer| {
                let is_awaited = changed_peer.is_some() && (peers.len() == 1 || peer.is_in_depends_on);
                !peer.has_healthcheck && peer.program.start > if is_awaited { PEER_START } else { BRIEF_FAILURE }
            });
        // The history has broken the new version.
        let monitor = self.roster.file["web"].update.monitor.as_secs();
        let is_broken = self.containers().any(|run| {
            let was_disturbed =
                run.agent.checks.healthy_for.is_some() || matches!(run.exit, Some((_, Cause::Signaled { .. })));
            let is_on_trial = self.setup.rolls_back || !run.has_lasted(monitor);
            !is_earlier(&run) && (run.process.fault.is_some() || was_disturbed && is_on_trial)
        });
        fails_for_long || seems_started && is_late || has_silent_peer || is_broken
    }

    /// Exit code 0 means that what served still serves, and no failure is reported just before a success.
    pub(super) fn check_exit_code(&self) {
        let Some(client) = &self.roster.client else { return };
        let (_, applied) = self.steps[self.steps.len() - 1];
        let Some(exit) = client.exit else {
            return self.require(self.roster.now() < applied + super::AFTER, "apply ends");
        };
        if exit.is_success {
            let has_served = self.roster_timeline.serves_at(applied - 1) && self.roster_timeline.serves_at(applied);
            let still_serves = self.roster_timeline.serves_at(exit.time);
            self.require(
                !has_served || still_serves || self.is_unobservable(exit.time),
                "exit code 0 means that it serves",
            );
        } else if self.roster_timeline.complete_since.is_some_and(|time| (exit.time..exit.time + 30).contains(&time)) {
            let has_no_replicas = self.plain.services[&self.web].replicas.is_empty();
            let is_excused =
                has_no_replicas || self.last_change().is_none_or(|(index, _)| self.looks_like_a_mistake(index));
            self.require(is_excused, "no failure is reported for an update that is about to succeed");
        }
    }

    /// Whether the service may have been broken at this time without a probe having noticed.
    fn is_unobservable(&self, time: u64) -> bool {
        let has_probe = self.setup.probe != Probe::None;
        let answers_errors = |program: Program| program.app == App::NeverHealthy || program.ports == Ports::AtOnce;
        let has_peer = self.has_step(|step| matches!(step, Step::Release(_, Some(_))));
        let needs_others = self.programs().any(|program| program.dependency.is_some());
        let has_no_load = self.steps.iter().any(|(step, at)| matches!(step, Step::Demand(0)) && *at <= time);
        // A replica with such a fault can pass its probes, and get traffic again.
        let is_hidden = |step: &Step| matches!(step, Step::Fail(Fault::FailsUnderLoad | Fault::Intermittent(_), _));
        !has_probe && self.programs().any(answers_errors)
            || self.has_step(is_hidden)
            || needs_others && (has_peer || self.has_step(|step| matches!(step, Step::Outage(_))))
            || has_no_load
    }

    /// After a mistake that an agent can see, the earlier version serves again.
    pub(super) fn check_mistake(&self) {
        let Some((index, applied)) = self.last_change() else { return };
        let is_only_event =
            |(other, (step, _)): (usize, &(Step, u64))| other == index || matches!(step, Step::Demand(_));
        if !self.steps.iter().enumerate().all(is_only_event) || self.plain.services[&self.web].replicas.is_empty() {
            return;
        }
        let (step, _) = self.steps[index];
        let exits = matches!(step, Step::Release(Program { app: App::ExitsAtOnce | App::NeverStarts, .. }, _));
        // Data: the earlier version does not run on what another program may have migrated.
        let can_go_back = exits && self.setup.storage == Storage::None || matches!(step, Step::MistypeProbe);
        if !can_go_back {
            return;
        }
        self.require(self.roster_timeline.serving_since() < u64::MAX, "it serves again after a mistake");
        if self.steps.len() > 1 {
            return;
        }
        let first = self.setup.program;
        if let Step::Release(_, None) = step {
            // Without a probe, no orchestrator can tell that a program with an open port is still starting.
            let is_start_hidden = self.setup.probe == Probe::None && first.ports == Ports::AtOnce;
            let hold =
                if is_start_hidden { CONNECTION_HOLD + first.start } else { CONNECTION_HOLD.max(first.start + 10) };
            let limit = STOP_GRACE_PERIOD + hold + first.lease;
            let is_over_soon = self.roster_timeline.serving_since() <= applied + limit;
            self.require(is_over_soon, "the outage after a mistake ends while connections wait, and does not repeat");
        }
        let (interval, _) = self.setup.probe_times();
        let detection = match step {
            // Data: after a kill or a crash, the start may be a recovery.
            Step::MistypeProbe
                if self.setup.storage != Storage::None
                    && (first.lease > 0 || self.containers().any(Container::was_killed)) =>
            {
                LONG_START + interval.max(30)
            }
            Step::MistypeProbe if self.setup.probe == Probe::Readiness => 120,
            Step::MistypeProbe => 3 * interval + CONNECTION_HOLD,
            Step::Release(_, Some(peer)) => MAX_BACKOFF + PEER_START + 2 * peer.program.start,
            _ => CONNECTION_HOLD,
        };
        // Availability of a slow program: the time until it has opened all its ports does not count.
        let side_port = if matches!(first.ports, Ports::WhenReady | Ports::AtOnce) { 0 } else { SIDE_PORT_AGE };
        let limit = applied + detection + side_port + 2 * (STOP_GRACE_PERIOD + first.lease) + 4 * first.start;
        let exit = self.roster.client.as_ref().unwrap().exit.unwrap();
        self.require(!exit.is_success && exit.time <= limit, "apply reports a mistake when it is known");
    }
}
