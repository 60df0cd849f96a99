//! Finds the highest rate that meets a limit. Does no I/O: the caller measures.
//!
//! The rate rises step by step until the limit is missed twice at the same rate, because a single miss may be noise.
//! The range between the last passing rate and that one is then bisected, until the result is too low by less than a
//! factor of [`RESOLUTION`].

/// Factor by which the rate rises from one step to the next.
const UP: f64 = 1.15;
/// Factor by which the rate falls while no rate has met the limit.
const DOWN: f64 = 0.6;
/// The search stops once the ratio of the lowest failing rate to the highest passing one is below this.
const RESOLUTION: f64 = 1.06;
const MISSES: u32 = 2;
/// Lowest rate to try, in requests per second.
const MIN_RATE: f64 = 1.0;

/// Rate factor of the coarse ramp-up before the search, which also serves as warm-up.
const RAMP_FACTOR: f64 = 1.5;

/// State of the search. All rates are in requests per second.
#[derive(Clone, Debug, PartialEq)]
pub struct Search {
    rate: f64,
    misses: u32,
    held: Option<f64>,
    missed: Option<f64>,
}

impl Search {
    pub fn from(first: f64) -> Self {
        Self { rate: first.max(MIN_RATE), misses: 0, held: None, missed: None }
    }

    /// The next rate to measure, or `None` when the search is finished.
    pub fn rate(&self) -> Option<f64> {
        let is_narrow = self.held.zip(self.missed).is_some_and(|(held, missed)| missed / held < RESOLUTION);
        let is_hopeless = self.held.is_none() && self.missed.is_some_and(|missed| missed <= MIN_RATE);
        (!is_narrow && !is_hopeless).then_some(self.rate)
    }

    /// Records whether the limit was met at the current rate.
    pub fn measured(&mut self, held: bool) {
        if held {
            self.held = Some(self.rate);
        } else {
            self.misses += 1;
            if self.misses < MISSES {
                return;
            }
            self.missed = Some(self.rate);
        }
        self.misses = 0;
        self.rate = match (self.held, self.missed) {
            (Some(held), Some(missed)) => (held * missed).sqrt(),
            (Some(held), None) => held * UP,
            (None, Some(missed)) => (missed * DOWN).max(MIN_RATE),
            (None, None) => self.rate,
        };
    }

    /// The highest rate that met the limit.
    pub fn found(&self) -> Option<f64> {
        self.held
    }
}

/// The rates of the coarse ramp-up, starting at `first`. The search starts slightly below the last one that met the
/// limit.
pub fn ramp_rates(first: f64) -> impl Iterator<Item = f64> {
    std::iter::successors(Some(first.max(MIN_RATE)), |rate| Some(rate * RAMP_FACTOR))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a search in which `holds` decides each step. Returns the rates tried and the result.
    fn searched(first: f64, mut holds: impl FnMut(f64) -> bool) -> (Vec<f64>, Option<f64>) {
        let mut search = Search::from(first);
        let mut rates = Vec::new();
        while let Some(rate) = search.rate() {
            assert!(rates.len() < 100, "it ends: {rates:?}");
            rates.push(rate);
            search.measured(holds(rate));
        }
        (rates, search.found())
    }

    #[test]
    fn the_limit_is_found_from_below_and_from_above() {
        for limit in [3.0, 80.0, 1000.0, 45_678.0] {
            for first in [0.5, 0.9, 1.0, 1.1, 4.0] {
                let (rates, found) = searched(limit * first, |rate| rate <= limit);
                let found = found.expect("it is above the lowest");
                assert!(found <= limit && found * RESOLUTION > limit, "{found} of {limit} by {rates:?}");
                assert!(rates.len() <= 14, "{rates:?}");
            }
        }
    }

    #[test]
    fn one_miss_by_chance_changes_nothing() {
        let mut first = true;
        let (_, found) = searched(500.0, |rate| !(rate > 600.0 && std::mem::take(&mut first)) && rate <= 1000.0);
        assert!(found.is_some_and(|found| found * RESOLUTION > 1000.0), "{found:?}");
    }

    #[test]
    fn what_never_holds_has_no_capacity() {
        let (rates, found) = searched(50.0, |_| false);
        assert_eq!((found, rates.last()), (None, Some(&MIN_RATE)));
    }
}
