//! The load steps of a run.

use std::time::{Duration, Instant};

use roster_client::ConnectOptions;
use roster_compose::experiment::PlannedFault;
use roster_experiment::{Event, Experiment, Limit, Pace, Search, Step, ramp_rates};

use super::{
    faults,
    generators::{Generators, Measured},
    progress::Progress,
};
use crate::error::Error;

/// The first rate of the coarse search, and how long each of its rates is tried.
const FIRST_RATE: f64 = 20.0;
const PROBE_DURATION: Duration = Duration::from_millis(500);
/// The search begins slightly below the result of the coarse search.
const SEARCH_START_FACTOR: f64 = 0.9;
/// The fraction of that result used for the rest of the warm-up: busy, but not overloaded.
const WARM_UP_FACTOR: f64 = 0.7;
/// A step is extended by up to this factor to get enough requests for the limit's percentile.
const MAX_STEP_FACTOR: u32 = 6;

pub(super) struct Measuring<'a> {
    pub(super) generators: Generators,
    pub(super) experiment: &'a Experiment,
    pub(super) pace: Pace,
    /// The run's number.
    pub(super) number: u32,
    pub(super) progress: &'a Progress,
}

#[derive(Default)]
pub(super) struct Findings {
    pub(super) steps: Vec<Step>,
    pub(super) capacity: Option<f64>,
    pub(super) events: Vec<Event>,
    pub(super) doubts: Vec<String>,
}

impl Findings {
    /// Records a step. Returns false if the limit was missed.
    fn add(&mut self, measured: Measured, limit: Option<&Limit>) -> bool {
        let Measured { rate, begun, seconds, late, busy, limited } = measured;
        let held = limit.map(|limit| limit.is_kept(&seconds));
        self.steps.push(Step { rate, begun, seconds, held, late, busy });
        if self.doubts.is_empty() {
            self.doubts.extend(limited);
        }
        held.unwrap_or(true)
    }
}

impl Measuring<'_> {
    /// Finds the highest rate that meets the limit. The warm-up is discarded, but determines the starting rate.
    pub(super) async fn capacity(&mut self) -> Result<Findings, Error> {
        let Some(limit) = &self.experiment.limit else { return Ok(Findings::default()) };
        let begun = Instant::now();
        let mut near = FIRST_RATE;
        for rate in ramp_rates(FIRST_RATE) {
            self.progress.now(&format!("warming up: {rate:.0} requests per second"));
            let measured = self.generators.send(rate, PROBE_DURATION, self.seed(0)).await?;
            if measured.limited.is_some() || !limit.is_kept(&measured.seconds) {
                break;
            }
            near = rate;
        }
        self.warm_up(near * WARM_UP_FACTOR, begun).await?;
        let mut found = Findings::default();
        let mut search = Search::from(near * SEARCH_START_FACTOR);
        while let Some(rate) = search.rate().filter(|_| found.doubts.is_empty()) {
            let needed = Duration::from_secs_f64(limit.needed() as f64 / rate);
            let length = needed.clamp(self.pace.step, self.pace.step * MAX_STEP_FACTOR);
            let measured = self.step(rate, length, found.steps.len()).await?;
            search.measured(found.add(measured, Some(limit)));
        }
        found.capacity = search.found();
        Ok(found)
    }

    /// Measures at the rates given in the experiment file.
    pub(super) async fn rates(&mut self, rates: &[f64]) -> Result<Findings, Error> {
        let mut found = Findings::default();
        self.warm_up(rates.first().copied().unwrap_or(FIRST_RATE), Instant::now()).await?;
        for (index, rate) in rates.iter().enumerate() {
            let measured = self.step(*rate, self.pace.step, index).await?;
            found.add(measured, self.experiment.limit.as_ref());
        }
        Ok(found)
    }

    /// Measures at one rate until all faults have ended, plus the recovery time.
    pub(super) async fn with_faults(
        &mut self,
        rate: Option<f64>,
        planned: &[PlannedFault],
        stack: &str,
        options: &ConnectOptions,
    ) -> Result<Findings, Error> {
        let mut found = Findings::default();
        let Some(rate) = rate else {
            found.doubts.push("its throughput without faults is not known".to_owned());
            return Ok(found);
        };
        self.warm_up(rate, Instant::now()).await?;
        let last = planned.iter().map(|fault| fault.at + fault.lasts).max().unwrap_or_default();
        let length = last.max(self.pace.faulted) + self.pace.recovery;
        let inflicted = faults::inject(planned, stack, options);
        let (measured, events) = tokio::try_join!(self.step(rate, length, 0), inflicted)?;
        // With faults, the limit may be missed.
        found.add(measured, None);
        found.events = events;
        Ok(found)
    }

    async fn step(&self, rate: f64, length: Duration, index: usize) -> Result<Measured, Error> {
        self.progress.now(&format!("step {}: {rate:.0} requests per second", index + 1));
        self.generators.send(rate, length, self.seed(index + 1)).await
    }

    /// Runs the rest of the warm-up that started at `begun`.
    async fn warm_up(&self, rate: f64, begun: Instant) -> Result<(), Error> {
        let left = self.pace.warm_up.saturating_sub(begun.elapsed());
        if left > PROBE_DURATION {
            self.progress.now(&format!("warming up: {rate:.0} requests per second"));
            self.generators.send(rate, left, self.seed(0)).await?;
        }
        Ok(())
    }

    /// The seed for the intervals between requests: different for each step, but the same when the run is repeated.
    fn seed(&self, step: usize) -> u64 {
        self.experiment.seed.wrapping_add(u64::from(self.number) << 32).wrapping_add((step as u64) << 16)
    }
}
