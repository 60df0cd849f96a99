//! Derives a container's health from its probe results.
//!
//! The rules are Docker's (Dockerfile reference, HEALTHCHECK): a probe starts `interval` after the previous one
//! finished; `retries` consecutive failures make a container unhealthy; one success makes it healthy. Within
//! `start_period`, until the container is first healthy, failures do not count and probes run every `start_interval`.
//!
//! Docker never replaces an unhealthy container, so few healthchecks allow for a slow start, such as a database's crash
//! recovery. A container that has never been healthy is therefore replaced later: see [`StartAllowance`].

use std::time::Duration;

use roster_model::{
    spec::{HealthTest, Healthcheck, NetworkProbe},
    task::Health,
};

use super::allowance::StartAllowance;

/// Maximum number of bytes kept of a probe's output.
pub const OUTPUT_LIMIT: usize = 4096;

/// A healthcheck with all defaults applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    pub probe: Probe,
    pub interval: Duration,
    /// No `interval` is set, so a probe that has timed out is repeated at once.
    pub repeats_after_timeout: bool,
    pub timeout: Duration,
    pub retries: u32,
    pub start_period: Duration,
    pub start_interval: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Probe {
    Command(Vec<String>),
    Network(NetworkProbe),
}

/// Applies the defaults of `x-readiness`. They are shorter than a healthcheck's, because traffic follows its result.
pub fn resolve_readiness(spec: &Healthcheck) -> Option<Check> {
    const INTERVAL: Duration = Duration::from_secs(5);
    let defaults = Healthcheck {
        interval: Some(INTERVAL),
        timeout: Some(INTERVAL),
        // Until the container is first ready.
        start_period: Some(Duration::MAX),
        start_interval: Some(spec.interval.unwrap_or(INTERVAL).min(Duration::from_secs(1))),
        ..Healthcheck::default()
    };
    resolve(Some(spec), Some(&defaults))
}

/// Merges the healthcheck: the spec overrides the image, which overrides Docker's defaults. `None`: the container is
/// not probed.
///
/// As in Docker, zero means "unset".
pub fn resolve(spec: Option<&Healthcheck>, image: Option<&Healthcheck>) -> Option<Check> {
    if spec.is_some_and(|spec| spec.test == HealthTest::Disabled) {
        return None;
    }
    let by_precedence = || spec.into_iter().chain(image);
    let duration =
        |field: fn(&Healthcheck) -> Option<Duration>| by_precedence().filter_map(field).find(|value| !value.is_zero());
    Some(Check {
        probe: by_precedence().find_map(|check| probe_for_test(&check.test))?,
        interval: duration(|check| check.interval).unwrap_or(Healthcheck::DEFAULT_INTERVAL),
        repeats_after_timeout: duration(|check| check.interval).is_none(),
        timeout: duration(|check| check.timeout).unwrap_or(Duration::from_secs(30)),
        retries: by_precedence().filter_map(|check| check.retries).find(|retries| *retries > 0).unwrap_or(3),
        start_period: duration(|check| check.start_period).unwrap_or(Duration::ZERO),
        start_interval: duration(|check| check.start_interval).unwrap_or(Duration::from_secs(5)),
    })
}

fn probe_for_test(test: &HealthTest) -> Option<Probe> {
    match test {
        HealthTest::Inherit | HealthTest::Disabled => None,
        HealthTest::Command(words) if words.is_empty() => None,
        HealthTest::Command(words) => Some(Probe::Command(words.clone())),
        HealthTest::Shell(line) => Some(Probe::Command(vec!["/bin/sh".into(), "-c".into(), line.clone()])),
        HealthTest::Network(probe) => Some(Probe::Network(probe.clone())),
    }
}

/// The time between the additional probes of a container of this age that has not been healthy yet.
pub fn early_interval(age: Duration) -> Duration {
    // A start that takes minutes gains nothing from a probe every second.
    (age / 4).clamp(Duration::from_millis(100), Duration::from_secs(1)).max(age / 60)
}

/// The result of one probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeResult {
    pub passed: bool,
    pub output: String,
}

/// The health state of one container, accumulated from its probes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthState {
    health: Health,
    failures: u32,
    output: String,
    was_healthy: bool,
    /// The container's age when it turned unhealthy, if this agent process saw that.
    unhealthy_after: Option<Duration>,
    /// The container's age when it was last seen not to have opened a port.
    without_port: Duration,
}

impl HealthState {
    /// `health` is known from earlier probes, or else `Starting`.
    pub fn new(health: Health) -> Self {
        let was_healthy = health == Health::Healthy;
        Self {
            health,
            failures: 0,
            output: String::new(),
            was_healthy,
            unhealthy_after: None,
            without_port: Duration::ZERO,
        }
    }

    pub fn health(&self) -> Health {
        self.health
    }

    /// Consecutive failures that count toward `retries`.
    pub fn failures(&self) -> u32 {
        self.failures
    }

    /// Output of the last failed probe.
    pub fn output(&self) -> &str {
        &self.output
    }

    /// Delay from the end of the last probe (initially, from the container's start) to the next probe.
    pub fn pause(&self, check: &Check, age: Duration) -> Duration {
        if self.in_start_period(check, age) { check.start_interval } else { check.interval }
    }

    /// Records a probe that finished at this age. Returns true if the health changed.
    pub fn observe(&mut self, check: &Check, result: ProbeResult, age: Duration) -> bool {
        let before = self.health;
        if result.passed {
            self.failures = 0;
            self.health = Health::Healthy;
            self.was_healthy = true;
        } else {
            self.failures = self.failures.saturating_add(u32::from(!self.in_start_period(check, age)));
            self.output = result.output;
            if self.failures >= check.retries && before != Health::Unhealthy {
                self.health = Health::Unhealthy;
                self.unhealthy_after = Some(age);
            }
        }
        before != self.health
    }

    pub fn was_healthy(&self) -> bool {
        self.was_healthy
    }

    /// Records that a program that is expected to open a port has not done so yet.
    pub fn observe_no_port(&mut self, age: Duration) {
        self.without_port = age;
    }

    /// Whether the container is unhealthy, and gets no more time. One that has been healthy gets none. One that never
    /// was may still be starting, and gets its `allowance`.
    pub fn is_final(&self, check: &Check, allowance: &StartAllowance, age: Duration) -> bool {
        self.health == Health::Unhealthy && (self.was_healthy || age >= self.start_time(check, allowance, false))
    }

    /// The age at which the start of an unhealthy container ends. `lacks_ports`: assume that it never opens its ports.
    pub(crate) fn start_time(&self, check: &Check, allowance: &StartAllowance, lacks_ports: bool) -> Duration {
        // If an earlier agent process saw the container turn unhealthy, the age is estimated from the probes' schedule.
        let scheduled = check.start_period.saturating_add(check.interval.saturating_mul(check.retries));
        let unhealthy_after = self.unhealthy_after.unwrap_or(scheduled);
        allowance.duration(unhealthy_after, if lacks_ports { Duration::MAX } else { self.without_port })
    }

    fn in_start_period(&self, check: &Check, age: Duration) -> bool {
        self.health == Health::Starting && age < check.start_period
    }
}

#[cfg(test)]
mod tests;
