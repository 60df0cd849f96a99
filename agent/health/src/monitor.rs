//! Decides, from the results of one container's healthcheck, when the next probe is due, how long it may take, and when
//! the container has failed for good ([`Change::is_final`]).

use std::{collections::BTreeSet, time::Duration};

use roster_model::{
    assignment::Assignment,
    task::{Health, Impairment},
};

use super::{
    allowance::StartAllowance,
    listener::expected_ports,
    overload::{FinishedProbe, OverloadTest, Traffic},
    verdict::{Check, HealthState, Probe, ProbeResult},
};

/// A probe command that fails after this time has probably given up waiting, as `curl -m 1` does.
const SLOW_FAILURE: Duration = Duration::from_secs(1);
/// Most programs fail their first probes, so a failure that does not count is shown only from this age on.
const EARLY_FAILURE_AGE: Duration = Duration::from_secs(2);

/// What a container's assignment and image say about its ports and its replacement.
#[derive(Clone, Debug)]
pub struct Expectations {
    /// See [`expected_ports`].
    pub ports: BTreeSet<u16>,
    /// The container's sockets can be read, and are not those of other containers.
    pub has_own_sockets: bool,
    /// The container may be a server, whose start is not over before it listens.
    pub expects_port: bool,
    /// The leader may decide when the container is replaced.
    pub can_wait_for_leader: bool,
}

impl Expectations {
    /// `image_ports` are the ports of the image's `EXPOSE`.
    pub fn new(assignment: &Assignment, image_ports: &BTreeSet<u16>, check: &Check) -> Self {
        let ports = expected_ports(assignment, image_ports);
        let has_own_sockets = assignment.listen_ports.is_some();
        let has_ports = !ports.is_empty() || assignment.detects_route_port;
        let predecessor_listened = assignment.awaited_listeners.as_ref().is_some_and(|awaited| awaited.any);
        let has_network_probe = has_own_sockets && matches!(check.probe, Probe::Network(_));
        let should_listen = has_ports || predecessor_listened || has_network_probe;
        Self {
            ports,
            has_own_sockets,
            // An update gets a server's time even without ports, because a worker's new version may migrate data too.
            expects_port: should_listen || assignment.update_retries.is_some(),
            can_wait_for_leader: assignment.spec.plain.is_none(),
        }
    }
}

/// A container's health changed, or its probes began to fail or to pass again.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    pub health: Health,
    /// The container is unhealthy, and gets no more time.
    pub is_final: bool,
    /// Set for an unhealthy container that has been healthy.
    pub impairment: Option<Impairment>,
    /// Set for an unhealthy container that has never been healthy: the age at which it is stopped.
    pub start_deadline: Option<Duration>,
    /// When the first probe began that led to this result.
    pub since: Duration,
    /// When the last probe ended.
    pub age: Duration,
    /// Whether the last probe passed.
    pub passed: bool,
    /// Consecutive failures. `output` is that of the last failed probe.
    pub failures: u32,
    pub output: String,
}

#[derive(Clone, Debug)]
pub struct Monitor {
    check: Check,
    expectations: Expectations,
    allowance: StartAllowance,
    state: HealthState,
    /// See [`Change::since`].
    since: Duration,
    /// Set while the container is impaired.
    test: Option<OverloadTest>,
    has_timed_out: bool,
    last_change: Option<Change>,
    has_shown_early_failure: bool,
}

impl Monitor {
    /// `health` is known from earlier probes, or else `Starting`.
    pub fn new(check: Check, expectations: Expectations, allowance: StartAllowance, health: Health) -> Self {
        Self {
            check,
            expectations,
            allowance,
            state: HealthState::new(health),
            since: Duration::ZERO,
            test: None,
            has_timed_out: false,
            last_change: None,
            has_shown_early_failure: false,
        }
    }

    pub fn check(&self) -> &Check {
        &self.check
    }

    pub fn expectations(&self) -> &Expectations {
        &self.expectations
    }

    /// Whether the container gets additional probes, whose failures do not count. A slow start gets them also after it has
    /// turned unhealthy, so that it is up as soon as it works.
    pub fn is_starting(&self) -> bool {
        let has_time_left = self.last_change.as_ref().is_some_and(|change| change.start_deadline.is_some());
        self.state.health() == Health::Starting || has_time_left
    }

    /// The time from the end of the last probe, or from the container's start, to the next probe.
    pub fn pause(&self, age: Duration) -> Duration {
        match &self.test {
            Some(_) if self.has_timed_out => Duration::ZERO,
            Some(test) => test.pause().min(self.check.interval),
            None if self.has_timed_out && self.check.repeats_after_timeout && self.state.was_healthy() => {
                Duration::ZERO
            }
            None => self.state.pause(&self.check, age),
        }
    }

    /// How long a probe may take that begins at this age.
    pub fn timeout(&self, age: Duration) -> Duration {
        match &self.test {
            Some(test) => test.time_left(age).min(self.check.timeout),
            None => self.check.timeout,
        }
    }

    /// Whether the container's [`Traffic`] matters if its next probe fails.
    pub fn needs_traffic(&self) -> bool {
        self.state.was_healthy() && self.expectations.can_wait_for_leader
    }

    /// Shows one failure of an additional probe, because a probe that cannot run would be unexplained for an interval.
    pub fn observe_early_failure(&mut self, output: String, age: Duration) -> Option<Change> {
        if self.has_shown_early_failure || self.last_change.is_some() || age < EARLY_FAILURE_AGE {
            return None;
        }
        self.has_shown_early_failure = true;
        Some(Change {
            health: Health::Starting,
            is_final: false,
            impairment: None,
            start_deadline: None,
            since: age,
            age,
            passed: false,
            failures: 0,
            output,
        })
    }

    /// Records a probe that ended at `age`. Returns the first result, and each change. After a failure, `bound` has the
    /// container's TCP ports, if it has its own sockets.
    pub fn observe(
        &mut self,
        result: ProbeResult,
        probe_time: Duration,
        bound: &BTreeSet<u16>,
        traffic: Traffic,
        age: Duration,
    ) -> Option<Change> {
        let passed = result.passed;
        let began = age.saturating_sub(probe_time);
        self.has_timed_out = !passed && probe_time >= self.timeout(began);
        let has_given_up = matches!(self.check.probe, Probe::Command(_)) && probe_time >= SLOW_FAILURE;
        let got_error = !passed && !self.has_timed_out && !has_given_up;
        let probe = FinishedProbe { age, duration: probe_time, has_timed_out: self.has_timed_out, got_error };
        // One success does not make an impaired container healthy.
        if passed && self.test.as_mut().is_some_and(|test| !test.record_success(probe, self.check.retries)) {
            return None;
        }
        let is_still_opening_ports = self.expectations.expects_port && self.allowance.lacks_ports(bound);
        if !passed && is_still_opening_ports {
            self.state.observe_no_port(age);
        }
        // In a series of failures, keep the time of the first.
        if passed || self.state.failures() == 0 {
            self.since = began;
        }
        self.state.observe(&self.check, result, age);
        let is_final = self.state.is_final(&self.check, &self.allowance, age);
        if is_final && self.needs_traffic() {
            self.test.get_or_insert_with(|| OverloadTest::new(age)).record_failure(probe, traffic);
        } else {
            self.test = None;
        }
        let has_time_left = self.state.health() == Health::Unhealthy && !is_final;
        // The probes of an overload test do not count, because some may have passed between its failures.
        let failures = if self.test.is_some() { self.check.retries } else { self.state.failures() };
        let change = Change {
            health: self.state.health(),
            is_final,
            impairment: self.test.as_ref().map(OverloadTest::result),
            start_deadline: has_time_left
                .then(|| self.state.start_time(&self.check, &self.allowance, is_still_opening_ports)),
            since: self.since,
            age,
            passed,
            failures,
            output: self.state.output().to_owned(),
        };
        if self.last_change.as_ref().is_some_and(|last| last.has_same_result(&change)) {
            return None;
        }
        self.last_change = Some(change.clone());
        Some(change)
    }
}

impl Change {
    fn has_same_result(&self, other: &Self) -> bool {
        self.health == other.health
            && self.passed == other.passed
            && self.is_final == other.is_final
            && self.impairment == other.impairment
            && self.start_deadline == other.start_deadline
    }
}
