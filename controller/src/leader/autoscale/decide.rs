//! How many replicas does a service's load ask for? Pure: figures and moments are arguments.
//!
//! The number is the whole load by what one replica is to bear, rounded up, within `min` and `max`. Nothing else follows
//! from a figure: no steps, and no factor on the present number, so that a decision while replicas still start is the
//! same as before.
//!
//! Kubernetes' autoscaler computes the same ratio, and the rest differs where its reasons do not hold here:
//!
//! | | Kubernetes | here | why |
//! |---|---|---|---|
//! | looks | every 15 s, at means of the last 15 to 60 s | every second, at means of 2 s | agents tell every second |
//! | up | at most doubles, or 4 more, in 15 s | to the number at once | containers start within a second |
//! | dead band | 10 % to both sides | 5 % above the target; none below | the wait before going down does the rest |
//! | down | after 300 s | after `down_after`, 60 s | what was too early is made good within seconds |
//! | without a figure | as if idle before going up, as if at the target before going down | the same | |
//! | just started | does not count for 30 s, or 5 minutes for cpu | for as long as an update is monitored | people set that already |
//!
//! **Up** needs two looks so far apart that the means have nothing in common. So one busy second changes nothing; and once
//! the earlier look shows that the load began to rise, the later one is all of the new load: a jump gives one decision, for
//! the right number. **Down** needs that all looks of the whole while allow it, and goes to the highest of their numbers.

use std::{collections::VecDeque, time::Duration};

use roster_model::spec::{Autoscale, MILLI, Measure, Thousandths};

use super::super::figures::TASK_WINDOW;

/// Between two looks. Figures are as old as that at most.
pub(super) const EVERY: Duration = Duration::from_secs(1);
/// So far apart are two looks whose means have nothing in common.
const APART: Duration = TASK_WINDOW.saturating_add(EVERY);
/// Looks that are further apart than this have missed something.
const GAP: Duration = Duration::from_secs(5);
/// In percent of the target, that a replica may bear before there is another one.
const BAND: u64 = 5;

/// Of a service at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Load {
    /// Of all replicas that count, in thousandths as the target.
    pub(super) total: u64,
    /// How many count: those that have been up for long enough, and whose figures are fresh.
    pub(super) measured: u32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Decision {
    pub(super) to: u32,
    pub(super) why: String,
}

/// What was seen of one service's load in the last while.
#[derive(Clone, Debug, Default)]
pub(super) struct Looks(VecDeque<Look>);

#[derive(Clone, Copy, Debug)]
struct Look {
    at: Duration,
    total: u64,
    /// Fewer would bear too much.
    least: u32,
    /// Even more would be needed than there may be.
    is_capped: bool,
    /// More would have too little to do, even if those that do not count bore all that they should.
    most: u32,
}

impl Looks {
    /// `replicas` are wanted now; `now` is any time that only grows.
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
        let look = Look {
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

    fn up(&self, autoscale: &Autoscale, replicas: u32, look: Look) -> Option<Decision> {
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

/// `410 requests a second, 50 wanted for each`
fn words(autoscale: &Autoscale, total: u64, at_most_for: Option<Duration>) -> String {
    // Of large numbers nobody wants to read fractions.
    let total = if total < 10 * MILLI { total } else { (total + MILLI / 2) / MILLI * MILLI };
    let (total, target) = (Thousandths(total), Thousandths(autoscale.target));
    let (load, percent) = match autoscale.measure {
        Measure::Cpu => (format!("{total} % cpu in all"), " %"),
        Measure::Memory => (format!("{total} % memory in all"), " %"),
        Measure::Pressure => (format!("{total} % cpu pressure in all"), " %"),
        Measure::Requests => (format!("{total} requests a second"), ""),
    };
    match at_most_for {
        None => format!("{load}, {target}{percent} wanted for each"),
        Some(time) => format!("for {time:?} at most {load}, {target}{percent} wanted for each"),
    }
}

#[cfg(test)]
mod tests;
