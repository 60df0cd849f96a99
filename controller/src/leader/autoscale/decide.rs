//! Computes the replica count for a service's load. Pure: metrics and times are arguments.
//!
//! Replicas = total load divided by the target per replica, rounded up and clamped to `min` and `max`. There are no
//! steps and no factor on the current count, so the decision stays the same while new replicas are still starting.
//!
//! The Kubernetes autoscaler computes the same ratio. The rest differs where its reasons do not apply here:
//!
//! | | Kubernetes | here | why |
//! |---|---|---|---|
//! | sampling | every 15 s, means of the last 15 to 60 s | every second, means of 2 s | agents report every second |
//! | up | at most doubles, or 4 more, in 15 s | straight to the result | containers start within a second |
//! | dead band | 10 % on both sides | 5 % above the target; none below | the scale-down delay does the rest |
//! | down | after 300 s | after `down_after`, 60 s | a premature scale-down is corrected within seconds |
//! | missing metric | as if idle for scaling up, as if at the target for scaling down | the same | |
//! | just started | ignored for 30 s, or 5 minutes for CPU | for the update's `monitor` time | users already set that |
//!
//! **Scaling up** needs two samples whose averaging windows do not overlap. So one busy second changes nothing; and
//! once the earlier sample shows the load starting to rise, the later one covers only the new load: a jump causes one
//! decision, with the right count. **Scaling down** needs every sample of the whole delay to allow it, and goes to the
//! highest count among them.

use std::{collections::VecDeque, time::Duration};

use roster_model::spec::{Autoscale, MILLI, Measure, Thousandths};

use crate::leader::usage::TASK_WINDOW;

/// Interval between samples. Metrics are at most this old.
pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum distance between two samples whose averaging windows do not overlap.
const APART: Duration = TASK_WINDOW.saturating_add(SAMPLE_INTERVAL);
/// Samples further apart than this have a gap between them.
const GAP: Duration = Duration::from_secs(5);
/// How far a replica's load may exceed the target, in percent, before another replica is added.
const BAND: u64 = 5;

/// A service's load at one point in time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Load {
    /// Sum over all counted replicas, in thousandths like the target.
    pub(super) total: u64,
    /// Number of counted replicas: those that have been up long enough and have fresh metrics.
    pub(super) measured: u32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Decision {
    pub(super) to: u32,
    pub(super) why: String,
}

/// The recent samples of one service's load.
#[derive(Clone, Debug, Default)]
pub(super) struct Samples(VecDeque<Sample>);

#[derive(Clone, Copy, Debug)]
struct Sample {
    at: Duration,
    total: u64,
    /// Fewer replicas than this would be overloaded.
    least: u32,
    /// The load needs more replicas than `max` allows.
    is_capped: bool,
    /// More replicas than this would be underused, even if the uncounted ones were at the target load.
    most: u32,
}

impl Samples {
    /// `replicas` is the current desired count; `now` is any monotonic time.
    pub(super) fn decide(
        &mut self,
        autoscale: &Autoscale,
        replicas: u32,
        load: Load,
        now: Duration,
    ) -> Option<Decision> {
        if self.0.back().is_some_and(|last| last.at + GAP < now) {
            self.0.clear();
        }
        let within = |count: u64| {
            let count = u32::try_from(count).unwrap_or(u32::MAX);
            count.min(autoscale.max).max(autoscale.min)
        };
        let target = autoscale.target.max(1);
        let unknown = u64::from(replicas.saturating_sub(load.measured));
        let least = load.total.saturating_mul(100).div_ceil(target.saturating_mul(100 + BAND));
        let look = Sample {
            at: now,
            total: load.total,
            least: within(least),
            is_capped: least > u64::from(autoscale.max),
            most: within(load.total.div_ceil(target).saturating_add(unknown)),
        };
        self.0.push_back(look);
        let kept = autoscale.down_after.max(APART);
        while self.0.get(1).is_some_and(|second| second.at + kept <= now) {
            self.0.pop_front();
        }
        self.up(autoscale, replicas, look).or_else(|| self.down(autoscale, replicas, now))
    }

    fn up(&self, autoscale: &Autoscale, replicas: u32, look: Sample) -> Option<Decision> {
        let earlier = self.0.iter().rev().find(|earlier| earlier.at + APART <= look.at)?;
        if look.least <= replicas || earlier.least <= replicas {
            return None;
        }
        let capped = if look.is_capped { ", and no more replicas are allowed" } else { "" };
        Some(Decision { to: look.least, why: format!("{}{capped}", words(autoscale, look.total, None)) })
    }

    fn down(&self, autoscale: &Autoscale, replicas: u32, now: Duration) -> Option<Decision> {
        let is_whole = self.0.front().is_some_and(|first| first.at + autoscale.down_after <= now);
        let to = self.0.iter().map(|look| look.most).max().filter(|most| is_whole && *most < replicas)?;
        let total = self.0.iter().map(|look| look.total).max()?;
        Some(Decision { to, why: words(autoscale, total, Some(autoscale.down_after)) })
    }
}

/// Formats the reason, such as `410 requests per second, target 50 per replica`.
fn words(autoscale: &Autoscale, total: u64, at_most_for: Option<Duration>) -> String {
    // Fractions of large numbers are noise to the reader.
    let total = if total < 10 * MILLI { total } else { (total + MILLI / 2) / MILLI * MILLI };
    let (total, target) = (Thousandths(total), Thousandths(autoscale.target));
    let (load, percent) = match autoscale.measure {
        Measure::Cpu => (format!("{total} % CPU in total"), " %"),
        Measure::Memory => (format!("{total} % memory in total"), " %"),
        Measure::Pressure => (format!("{total} % CPU pressure in total"), " %"),
        Measure::Requests => (format!("{total} requests per second"), ""),
    };
    match at_most_for {
        None => format!("{load}, target {target}{percent} per replica"),
        Some(time) => format!("at most {load} for {time:?}, target {target}{percent} per replica"),
    }
}

#[cfg(test)]
mod tests;
