//! Keeps `concurrency` from taking a backlog for demand.
//!
//! Requests in flight are demand only while the replicas keep up. Otherwise they grow with every second, however little
//! capacity is missing. During such an overload, replicas are added in limited steps, and each step must show its
//! effect before the next. A step happens only while the replicas are too few, so doubling stays below twice the need.
//!
//! Proxies show an overload as fewer successful responses than requests. Without one, only its growth distinguishes a
//! backlog from a fixed number of users.
//!
//! A *step* is one addition of replicas. *Throughput* is successful responses per second, which only proxies count. The
//! service is *behind* while its throughput is below 90 % of its requests per second.
//!
//! For example, 2 replicas answer 100 of 400 requests per second, and the backlog alone would call for 40 replicas. One
//! replica can answer 50, so the first step goes to 10: enough for 125 % of the requests. If the service is then still
//! behind and its throughput has not risen, no further step follows, because more replicas do not help.

use std::collections::VecDeque;

use roster_model::spec::{MILLI, Thousandths};

use super::{AT_MAX, Decision, Load, Rates, mean};

/// The samples that are kept. They cover the longest wait before scaling up.
const HISTORY: usize = 35;
/// The samples that show the effect of a step, or the end of an overload.
const CONFIRMING_SAMPLES: usize = 4;
/// The samples for which a backlog may remain while the responses keep up. After that, it counts as demand.
const DRAINING_SAMPLES: usize = 30;
/// The samples among which the highest throughput and the highest backlog are found.
const PEAK_SAMPLES: usize = 10;
/// A value counts as lower than another if it is below this percentage of it.
const LOWER_PERCENT: u64 = 90;
/// A value counts as higher than another if it is above this percentage of it.
const HIGHER_PERCENT: u64 = 125;
/// A step provides this percentage of the needed capacity, so that the backlog shrinks.
const HEADROOM_PERCENT: u64 = 125;
/// Without rates, a step may always go to this count. It is at most twice the need, because one replica was too few.
const MIN_STEP: u32 = 4;
/// The most by which failed requests multiply those in flight.
const MAX_FAILURE_FACTOR: u64 = 10;

#[derive(Clone, Debug, Default)]
pub(super) struct OverloadControl {
    /// The newest first.
    recent: VecDeque<Load>,
    /// Set until the replicas are enough.
    step: Option<Step>,
}

/// The last addition of replicas.
#[derive(Clone, Copy, Debug)]
struct Step {
    from: u32,
    to: u32,
    /// False for an ordinary addition, during which no overload has shown so far.
    is_overloaded: bool,
    /// The samples in which at least half of the added replicas were measured.
    measured_samples: usize,
    /// The throughput that one replica can give, or 0 if that is unknown. All throughputs are in thousandths.
    replica_capacity: u64,
    /// The throughput of all replicas when the step was taken.
    throughput_before: u64,
    /// The highest throughput since the step.
    throughput_after: u64,
    /// The mean throughput of the samples before the step.
    mean_before: u64,
}

fn is_lower(value: u64, other: u64) -> bool {
    value.saturating_mul(100) < other.saturating_mul(LOWER_PERCENT)
}

fn is_higher(value: u64, other: u64) -> bool {
    value.saturating_mul(100) > other.saturating_mul(HIGHER_PERCENT)
}

impl Load {
    /// Adds the requests that would be in flight if they had not failed. A full server refuses them at once.
    fn with_failed_requests(self) -> Self {
        let Some(Rates { successes, errors: errors @ 1.., .. }) = self.rates else { return self };
        let total = self.total.saturating_mul(successes.saturating_add(errors)) / successes.max(1);
        Self { total: total.min(self.total.saturating_mul(MAX_FAILURE_FACTOR)), ..self }
    }

    fn throughput(&self) -> u64 {
        self.rates.map_or(0, |rates| rates.successes)
    }
}

impl OverloadControl {
    /// Records a sample, and returns its total with the failed requests. `capacity` is the target of all replicas.
    pub(super) fn observe(&mut self, load: Load, replicas: u32, capacity: u64) -> u64 {
        let load = load.with_failed_requests();
        self.recent.push_front(load);
        self.recent.truncate(HISTORY);
        if let Some(step) = &mut self.step {
            let is_half_of_step_measured = 2 * load.measured >= step.from + step.to;
            if is_half_of_step_measured {
                step.measured_samples += 1;
            }
            step.throughput_after = step.throughput_after.max(load.throughput());
            let has_ended = step.measured_samples >= CONFIRMING_SAMPLES
                && self.recent.iter().take(CONFIRMING_SAMPLES).all(|load| load.total <= capacity);
            let are_fewer_replicas_enough = replicas < step.to && load.total <= capacity;
            if has_ended || are_fewer_replicas_enough {
                self.step = None;
            }
        }
        load.total
    }

    /// Limits a decision to scale up during an overload. The error says why no replica is added.
    pub(super) fn limit(&mut self, decision: Decision, replicas: u32, target: u64) -> Result<Decision, String> {
        let load = self.recent[0];
        let capacity = target.saturating_mul(replicas.into());
        let is_first_step = !self.step.is_some_and(|step| step.is_overloaded);
        if is_first_step && !self.is_behind() && !self.is_growing(capacity) {
            // There is no overload, so the decision stands. It is recorded as a step, so that an overload which shows
            // later waits for the effect of these replicas.
            self.step = Some(Step { to: decision.to, is_overloaded: false, ..self.next_step(replicas) });
            return Ok(decision);
        }
        let mut step = match self.step {
            Some(step) if step.measured_samples < self.samples_to_wait() => {
                return self.enlarge_step(step, decision, replicas);
            }
            Some(step) if step.is_overloaded => {
                self.check_effect(step, target)?;
                let next = self.next_step(replicas);
                if step.has_clear_gain(load) { next } else { Step { replica_capacity: 0, ..next } }
            }
            _ => self.next_step(replicas),
        };
        step.to = decision.to.min(self.max_replicas_after(step, replicas, is_first_step));
        self.step = Some(step);
        Ok(cap_decision(decision, step.to, load))
    }

    /// Handles a decision while the last step has not shown its effect yet. That step is only enlarged if the request
    /// rate needs more replicas, as when the rate rises further while they start.
    fn enlarge_step(&mut self, step: Step, decision: Decision, replicas: u32) -> Result<Decision, String> {
        let load = self.recent[0];
        let to = decision.to.min(step.needed_replicas(load, 100));
        self.step = Some(Step { to: to.max(step.to), is_overloaded: true, ..step });
        if to <= replicas {
            return Err("requests are queueing; more replicas follow if the added ones are not enough".to_owned());
        }
        Ok(cap_decision(decision, to, load))
    }

    fn max_replicas_after(&self, step: Step, replicas: u32, is_first_step: bool) -> u32 {
        let load = self.recent[0];
        let needed = step.needed_replicas(load, HEADROOM_PERCENT);
        let doubled = replicas.saturating_mul(2);
        match load.rates {
            None => doubled.max(MIN_STEP),
            // After the first step, the throughput is that of the overload, so the need is known.
            Some(_) if !is_first_step && self.is_behind() && needed > replicas => needed,
            Some(_) => doubled.max(needed),
        }
    }

    /// Whether most requests fail. If they fail at once, few are in flight, however high the demand is.
    pub(super) fn is_failing(&self) -> bool {
        let mut rates = self.recent.iter().take(CONFIRMING_SAMPLES).filter_map(|load| load.rates);
        rates.any(|rates| rates.errors > rates.successes)
    }

    fn next_step(&self, replicas: u32) -> Step {
        let load = self.recent[0];
        let serving = if load.measured == 0 { replicas.max(1) } else { load.measured };
        let peak_throughput = self.recent.iter().take(PEAK_SAMPLES).map(Load::throughput).max().unwrap_or(0);
        Step {
            from: replicas,
            to: replicas,
            is_overloaded: true,
            measured_samples: 0,
            replica_capacity: peak_throughput / u64::from(serving),
            throughput_before: load.throughput(),
            throughput_after: 0,
            mean_before: self.mean_throughput(HISTORY),
        }
    }

    fn mean_throughput(&self, samples: usize) -> u64 {
        mean(&Vec::from_iter(self.recent.iter().take(samples).map(Load::throughput)))
    }

    /// The measured samples that must follow a step before the next. The wait is longer while the responses keep up and
    /// the backlog is past its peak, because the present replicas may then clear it.
    fn samples_to_wait(&self) -> usize {
        let is_past_peak = self.recent.iter().any(|earlier| earlier.total > self.recent[0].total);
        if self.recent[0].rates.is_some() && !self.is_behind() && is_past_peak {
            DRAINING_SAMPLES
        } else {
            CONFIRMING_SAMPLES
        }
    }

    /// Whether the proxies count fewer successful responses than requests.
    fn is_behind(&self) -> bool {
        self.recent.iter().take(2).filter_map(|load| load.rates).any(|rates| is_lower(rates.successes, rates.requests))
    }

    /// Whether, without proxies, the requests in flight have kept growing since they exceeded the capacity.
    fn is_growing(&self, capacity: u64) -> bool {
        let samples_above_capacity = self.recent.iter().take_while(|load| load.total > capacity).count();
        let earlier = self.recent.get(samples_above_capacity.max(CONFIRMING_SAMPLES) - 1);
        self.recent[0].rates.is_none() && earlier.is_some_and(|earlier| is_higher(self.recent[0].total, earlier.total))
    }

    /// Fails with the reason if the last step shows that another one is not needed, or would not help.
    fn check_effect(&self, step: Step, target: u64) -> Result<(), String> {
        let load = self.recent[0];
        let has_spare_capacity = |load: &Load| load.less_busy_half.is_some_and(|mean| mean <= target);
        if load.rates.is_none() && self.recent.iter().take(CONFIRMING_SAMPLES).any(has_spare_capacity) {
            return Err("no more replicas are added, because requests are queueing at only some of them".to_owned());
        }
        // Slow responses are so few that only their mean shows a gain.
        let has_higher_mean = is_higher(self.mean_throughput(step.measured_samples), step.mean_before);
        if self.is_behind() && !step.has_clear_gain(load) && !has_higher_mean {
            return Err(format!(
                "no more replicas are added, because going from {} to {} did not help: successful responses per second \
                 went from {} to {}. Check what the replicas wait for, such as a database",
                step.from,
                step.to,
                truncate_to_tenths(step.throughput_before),
                truncate_to_tenths(load.throughput())
            ));
        }
        let is_backlog_shrinking =
            self.recent.iter().take(PEAK_SAMPLES).any(|earlier| is_lower(load.total, earlier.total));
        let is_throughput_rising =
            self.recent.get(2).is_some_and(|earlier| is_higher(load.throughput(), earlier.throughput()));
        if is_backlog_shrinking || is_throughput_rising {
            return Err("no more replicas are added, because the replicas are catching up with the requests".to_owned());
        }
        Ok(())
    }
}

impl Step {
    /// Whether the throughput has risen by more than the stray responses during an outage explain.
    fn has_clear_gain(&self, load: Load) -> bool {
        let requests = load.rates.map_or(0, |rates| rates.requests);
        let gain = self.throughput_after.saturating_sub(self.throughput_before);
        is_higher(self.throughput_after, self.throughput_before) && is_lower(requests.saturating_sub(gain), requests)
    }

    /// The replicas that can serve this percentage of the requests. 0 if that is not known.
    fn needed_replicas(&self, load: Load, percent: u64) -> u32 {
        let Some(rates) = load.rates.filter(|_| self.replica_capacity > 0) else { return 0 };
        let needed = (rates.requests.saturating_mul(percent) / 100).div_ceil(self.replica_capacity);
        u32::try_from(needed).unwrap_or(u32::MAX)
    }
}

fn truncate_to_tenths(rate: u64) -> Thousandths {
    Thousandths(rate / (MILLI / 10) * (MILLI / 10))
}

/// The decision with at most `to` replicas, which may no longer reach the maximum.
fn cap_decision(decision: Decision, to: u32, load: Load) -> Decision {
    let why = if to < decision.to { decision.why.trim_end_matches(AT_MAX) } else { &decision.why };
    Decision { to, why: format!("{why}{}", overload_remark(load)) }
}

fn overload_remark(load: Load) -> String {
    match load.rates {
        Some(Rates { requests, successes, .. }) => format!(
            "; overloaded, with {} requests and {} successful responses per second",
            truncate_to_tenths(requests),
            truncate_to_tenths(successes)
        ),
        None => "; overloaded, so replicas are added in steps".to_owned(),
    }
}
