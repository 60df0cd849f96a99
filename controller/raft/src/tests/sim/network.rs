//! The simulated network: delays, reorders, duplicates and drops messages, and cuts links in one direction.

use std::collections::BTreeMap;

use rand::{RngExt, rngs::StdRng};

/// The network conditions of a run.
#[derive(Clone, Copy, Debug)]
pub(super) struct NetworkConditions {
    pub(super) lost: f64,
    pub(super) twice: f64,
    /// The usual maximum delay, in milliseconds.
    pub(super) delay: u64,
    /// The share of messages that take far longer, so that one sent in one term arrives in another.
    pub(super) astray: f64,
}

impl NetworkConditions {
    pub(super) const FAIR: Self = Self { lost: 0.0, twice: 0.0, delay: 2, astray: 0.0 };

    pub(super) fn draw(rng: &mut StdRng) -> Self {
        let mut pick = |choices: &[f64]| choices[rng.random_range(0..choices.len())];
        Self {
            lost: pick(&[0.0, 0.0, 0.01, 0.05, 0.2]),
            twice: pick(&[0.0, 0.0, 0.02, 0.2]),
            delay: pick(&[1.0, 5.0, 30.0, 150.0]) as u64,
            astray: pick(&[0.0, 0.01, 0.05]),
        }
    }
}

#[derive(Debug)]
pub(super) struct Network {
    pub(super) weather: NetworkConditions,
    /// The cut links, by sender and receiver, and until when.
    cuts: BTreeMap<(u64, u64), u64>,
}

const MAX_LONG_DELAY: u64 = 3_000;

impl Network {
    pub(super) fn new(weather: NetworkConditions) -> Self {
        Self { weather, cuts: BTreeMap::new() }
    }

    pub(super) fn cut(&mut self, from: u64, to: u64, until: u64) {
        let end = self.cuts.entry((from, to)).or_default();
        *end = until.max(*end);
    }

    pub(super) fn heal(&mut self) {
        self.cuts.clear();
    }

    pub(super) fn is_cut(&self, now: u64, from: u64, to: u64) -> bool {
        self.cuts.get(&(from, to)).is_some_and(|until| now < *until)
    }

    /// The arrival times of the copies of a message sent now; empty if it is lost.
    pub(super) fn arrivals(&self, rng: &mut StdRng, now: u64, from: u64, to: u64) -> Vec<u64> {
        let NetworkConditions { lost, twice, delay, astray } = self.weather;
        if self.is_cut(now, from, to) || rng.random_bool(lost) {
            return Vec::new();
        }
        let copies = if rng.random_bool(twice) { 2 } else { 1 };
        let mut arrival = || {
            let longest = if rng.random_bool(astray) { MAX_LONG_DELAY } else { delay };
            now + rng.random_range(0..=longest)
        };
        (0..copies).map(|_| arrival()).collect()
    }
}
