//! Finds the highest throughput that meets a limit. Pure: the caller sends each [`Trial`], and records what happened.
//!
//! 1. Ever more closed-loop users measure the throughput. They wait for their responses, so they leave no backlog.
//! 2. The rest of the warm-up runs below that throughput.
//! 3. Steps move away from it in growing strides, until one rate has passed and a higher one has missed.
//! 4. The range between those is bisected.
//!
//! A *probe* is a trial with closed-loop users, and a *step* is a trial at a fixed rate. Steps use only the rates
//! 10^(n/60) per second, and the code calls n a rate's *number*. A *stride* is a difference between such numbers.
//!
//! For example, the probes reach 1,000 requests per second, which has the number 180. The steps at 177 (891 per second)
//! and 180 pass, and the one at 186 (1,259) misses the limit. Bisection then tries 183 (1,122), which passes, and 184
//! (1,166), which misses. The highest rate that has passed is 1,122 per second.

use std::{ops::Range, time::Duration};

use crate::{MAX_RATE, MAX_USERS, measured::Responses, record::Limit, schedule::Pace};

/// Rates are numbered, 3.9 % apart, so that repetitions measure at the same ones.
const RATES_PER_DECADE: f64 = 60.0;
/// The first stride changes the rate by 12 %. Each further one is twice as long, up to a factor of 2.5 in the rate.
const FIRST_STRIDE: i32 = 3;
const MAX_STRIDE: i32 = 24;
/// Each probe has this many times the users of the one before.
const USERS_FACTOR: u32 = 4;
/// The service is saturated, and probing ends, if the additional users do not multiply the throughput by more than
/// this.
const MIN_GAIN: f64 = 2.0;
/// A closed-loop trial lasts for this many response times, and a step for more, because responses that arrive after its
/// end do not count.
const RESPONSE_TIMES_PER_PROBE: u32 = 10;
const RESPONSE_TIMES_PER_STEP: u32 = 50;
const MIN_PROBE: Duration = Duration::from_millis(500);
/// Fractions of the closed-loop throughput.
const WARM_UP_LOAD: f64 = 0.7;
const LOWEST_LOAD: f64 = 0.05;
/// Below this rate, a step is lengthened to have as many requests, by up to the factor.
const AMPLE_RATE: f64 = 50.0;
const MAX_STEP_FACTOR: u32 = 6;
/// How many steps a search usually takes, including repeated ones.
const USUAL_STEPS: Range<u32> = 4..16;
/// The result exceeds the true maximum by more than the tolerance only after this many standard deviations of luck.
const TOLERANCE: f64 = 0.02;
const DEVIATIONS: f64 = 3.0;

/// A load to send for some time. Only steps are recorded as results.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Trial {
    Users(u32, Duration),
    WarmUp(f64, Duration),
    Step(f64, Duration),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TrialResult {
    Passed,
    Missed,
    /// The load generator may have been the bottleneck, so the trial says nothing about the service.
    Inconclusive,
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    Probing { users: u32 },
    WarmingUp,
    Stepping { number: i32, passes: u32, misses: u32 },
    Done,
}

#[derive(Clone, Debug)]
pub struct Search<'a> {
    limit: &'a Limit,
    pace: Pace,
    phase: Phase,
    /// The mean for a single user.
    response_time: Duration,
    closed_loop_throughput: f64,
    /// The number of the highest rate that has passed, with its throughput.
    passed: Option<(i32, f64)>,
    /// The number of the lowest rate that has missed the limit, or was inconclusive.
    missed: Option<i32>,
    stride: i32,
    has_failures: bool,
    /// The completed requests and the seconds of every trial.
    completions: Vec<(f64, f64)>,
}

impl<'a> Search<'a> {
    pub fn new(limit: &'a Limit, pace: Pace) -> Self {
        Self {
            limit,
            pace,
            phase: Phase::Probing { users: 1 },
            response_time: Duration::ZERO,
            closed_loop_throughput: 0.0,
            passed: None,
            missed: None,
            stride: FIRST_STRIDE,
            has_failures: false,
            completions: Vec::new(),
        }
    }

    /// The expected duration of the steps, which are longer for slower services.
    pub fn expected_duration(pace: Pace) -> Range<Duration> {
        pace.step * USUAL_STEPS.start..pace.step * USUAL_STEPS.end * MAX_STEP_FACTOR
    }

    /// `None` when the search is finished.
    pub fn next_trial(&self) -> Option<Trial> {
        Some(match self.phase {
            Phase::Probing { users } => Trial::Users(users, self.probe_length()),
            Phase::WarmingUp => Trial::WarmUp(self.warm_up_rate(), self.warm_up_left()),
            Phase::Stepping { number, .. } => Trial::Step(rate(number), self.step_length(rate(number))),
            Phase::Done => return None,
        })
    }

    /// Records the result of [`Self::next_trial`].
    pub fn record(&mut self, responses: &Responses, verdict: TrialResult) {
        self.completions.push((responses.completed as f64, responses.length.as_secs_f64()));
        self.phase = match self.phase {
            Phase::Probing { users } => self.after_probe(users, responses, verdict),
            Phase::WarmingUp => self.first_step(),
            Phase::Stepping { number, passes, misses } => {
                self.has_failures |= responses.failed > 0;
                // One miss may be a stall of the host, so it takes two of three tries to decide.
                match (verdict, passes, misses) {
                    (TrialResult::Missed, _, 0) => Phase::Stepping { number, passes, misses: 1 },
                    (TrialResult::Passed, 0, 1) => Phase::Stepping { number, passes: 1, misses },
                    (TrialResult::Passed, ..) => self.narrow(Some((number, responses.throughput())), self.missed),
                    (TrialResult::Missed | TrialResult::Inconclusive, ..) => self.narrow(self.passed, Some(number)),
                }
            }
            Phase::Done => Phase::Done,
        };
    }

    /// The highest rate that has passed.
    pub fn passed_rate(&self) -> Option<f64> {
        self.passed.map(|(number, _)| rate(number))
    }

    /// The throughput at the highest rate that has passed, but no more than the number of requests can prove.
    ///
    /// A short trial may complete more requests by chance than the service can sustain. A count of n is therefore
    /// divided by 1 + 3/√n, which allows for three standard deviations: 100 requests in 10 s prove only 7.7 per second.
    /// The fastest trials are pooled, as many as give the highest such bound, and the result may exceed that by 2 %.
    pub fn capacity(&self) -> Option<f64> {
        let mut trials = self.completions.clone();
        trials.sort_by(|a, b| (b.0 / b.1).total_cmp(&(a.0 / a.1)));
        let lower_bounds = trials.iter().scan((0.0, 0.0), |(completed, seconds), trial| {
            (*completed, *seconds) = (*completed + trial.0, *seconds + trial.1);
            Some(*completed / *seconds / (1.0 + DEVIATIONS / completed.sqrt()))
        });
        let proven = lower_bounds.fold(0.0, f64::max) * (1.0 + TOLERANCE);
        self.passed.map(|(_, throughput)| throughput.min(proven))
    }

    fn after_probe(&mut self, users: u32, responses: &Responses, verdict: TrialResult) -> Phase {
        if users == 1 {
            self.response_time = responses.mean_latency();
            // The service is so slow that this probe was too short for its response time, so it is repeated for longer.
            if self.probe_length() > 2 * responses.length {
                return Phase::Probing { users };
            }
        }
        let has_grown = responses.throughput() > MIN_GAIN * self.closed_loop_throughput;
        self.closed_loop_throughput = self.closed_loop_throughput.max(responses.throughput());
        if has_grown && verdict != TrialResult::Inconclusive && users * USERS_FACTOR <= MAX_USERS {
            Phase::Probing { users: users * USERS_FACTOR }
        } else if self.warm_up_left() >= self.probe_length()
            && self.warm_up_rate() * self.warm_up_left().as_secs_f64() >= 1.0
        {
            Phase::WarmingUp
        } else {
            self.first_step()
        }
    }

    fn first_step(&self) -> Phase {
        self.step_at(number(self.closed_loop_throughput).saturating_sub(FIRST_STRIDE))
    }

    /// Stores the new bounds, and chooses the next rate: midway between them if both are known, or else one stride
    /// beyond the known one. The search is done when the bounds are adjacent, or the range of rates is exhausted.
    fn narrow(&mut self, passed: Option<(i32, f64)>, missed: Option<i32>) -> Phase {
        let stride = self.stride;
        (self.passed, self.missed, self.stride) = (passed, missed, MAX_STRIDE.min(2 * stride));
        match (passed, missed) {
            (Some((passed, _)), Some(missed)) if missed - passed > 1 => self.step_at(passed.midpoint(missed)),
            (Some((passed, _)), None) if passed < number(MAX_RATE) => self.step_at(passed + stride),
            (None, Some(missed)) if missed > self.lowest() => self.step_at(missed - stride),
            _ => Phase::Done,
        }
    }

    fn step_at(&self, wanted: i32) -> Phase {
        Phase::Stepping { number: wanted.clamp(self.lowest(), number(MAX_RATE)), passes: 0, misses: 0 }
    }

    /// The number of the lowest rate to try: one request per second, or less for a very slow service, but at least one
    /// request in each `step`.
    fn lowest(&self) -> i32 {
        number((self.closed_loop_throughput * LOWEST_LOAD).min(1.0).max(1.0 / self.pace.step.as_secs_f64()))
    }

    fn probe_length(&self) -> Duration {
        (self.response_time * RESPONSE_TIMES_PER_PROBE).min(self.pace.step * MAX_STEP_FACTOR).max(MIN_PROBE)
    }

    fn warm_up_rate(&self) -> f64 {
        self.closed_loop_throughput * WARM_UP_LOAD
    }

    fn warm_up_left(&self) -> Duration {
        self.pace
            .warm_up
            .saturating_sub(Duration::from_secs_f64(self.completions.iter().map(|(_, seconds)| seconds).sum()))
    }

    /// A step lasts longer than `step` if it would otherwise have too few requests, or span too few response times.
    fn step_length(&self, rate: f64) -> Duration {
        let (step, needed) = (self.pace.step.as_secs_f64(), self.limit.needed(self.has_failures) as f64);
        let requests = needed.max(AMPLE_RATE.max(needed) * step);
        let seconds = (requests / rate).max((self.response_time * RESPONSE_TIMES_PER_STEP).as_secs_f64());
        Duration::from_secs_f64(seconds.ceil().clamp(step, step * f64::from(MAX_STEP_FACTOR)))
    }
}

fn rate(number: i32) -> f64 {
    10_f64.powf(f64::from(number) / RATES_PER_DECADE)
}

fn number(rate: f64) -> i32 {
    (rate.log10() * RATES_PER_DECADE).floor() as i32
}

#[cfg(test)]
mod tests;
