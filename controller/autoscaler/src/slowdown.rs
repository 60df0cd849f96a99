//! Tells slower responses from lower demand.
//!
//! Clients that wait for a response send only as fast as they are served, so both lower the request rate. Only lower
//! demand also lowers the requests in flight (Little's law). Demand therefore counts as having fallen only by the
//! factor by which they have.

use std::{collections::VecDeque, fmt};

use roster_model::spec::{MILLI, Thousandths};

use super::{SUSTAINED_SAMPLES, mean};

/// By how many percent the demand may exceed the rate before that counts as a slowdown.
const TOLERANCE: u64 = 10;

/// In thousandths.
#[derive(Clone, Copy, Debug, Default)]
struct Traffic {
    rate: u64,
    in_flight: u64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct SlowdownDetector {
    rates: VecDeque<u64>,
    in_flight: VecDeque<u64>,
    means: Slowdown,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Slowdown {
    /// When the rate last showed the whole demand.
    before: Traffic,
    now: Traffic,
}

impl SlowdownDetector {
    pub(super) fn observe(&mut self, rate: u64, in_flight: u64) {
        let [rate, in_flight] = [(&mut self.rates, rate), (&mut self.in_flight, in_flight)].map(|(recent, value)| {
            recent.push_front(value);
            recent.truncate(SUSTAINED_SAMPLES);
            mean(recent.make_contiguous())
        });
        self.means.now = Traffic { rate, in_flight };
        if rate >= self.means.demand() {
            self.means.before = self.means.now;
        }
    }

    pub(super) fn current(&self) -> Option<Slowdown> {
        (self.means.demand() > self.means.now.rate.saturating_mul(100 + TOLERANCE) / 100).then_some(self.means)
    }
}

impl Slowdown {
    /// The rate that the clients would reach with the earlier response times, up to the earlier rate.
    fn demand(self) -> u64 {
        let Self { before, now } = self;
        if now.in_flight < MILLI {
            0
        } else if now.in_flight >= before.in_flight {
            before.rate
        } else {
            before.rate.saturating_mul(now.in_flight) / before.in_flight
        }
    }

    /// The load to keep replicas for. More than one replica for each request in flight would be idle.
    pub(super) fn load(self, target: u64) -> u64 {
        self.demand().min(target.saturating_mul(self.now.in_flight / MILLI))
    }
}

impl fmt::Display for Slowdown {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [before, now, in_flight] =
            [self.before.rate, self.now.rate, self.now.in_flight].map(|value| Thousandths(value / 100 * 100));
        write!(
            f,
            "responses have become slower: requests per second fell from {before} to {now}, with {in_flight} still in \
             flight. To add replicas in this case, scale on `concurrency`"
        )
    }
}
