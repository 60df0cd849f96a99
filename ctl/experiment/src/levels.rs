//! The results of one cell at one load, over all its valid runs.

use std::collections::BTreeSet;

use crate::{
    grid::CellRuns,
    number::{counted, significant, time},
    record::Kind,
    run_stats::{RunStats, StepStats},
    statistics::{Median, median},
};

#[derive(Debug)]
pub(crate) struct Level<'a> {
    /// The offered rate, or the number of users.
    pub(crate) load: f64,
    pub(crate) steps: Vec<&'a StepStats>,
}

/// The cell's constant loads, in ascending order.
pub(crate) fn levels<'a>(place: &CellRuns<'a>) -> Vec<Level<'a>> {
    let runs = place
        .runs
        .iter()
        .filter(|run| matches!(run.kind, Kind::Capacity | Kind::Rates | Kind::Users) && run.doubts.is_empty());
    let mut steps: Vec<&StepStats> = runs.flat_map(|run| &run.steps).collect();
    steps.sort_by(|a, b| load(a).total_cmp(&load(b)));
    steps.chunk_by(|a, b| load(a) == load(b)).map(|steps| Level::new(steps.to_vec())).collect()
}

pub(crate) fn load(step: &StepStats) -> f64 {
    step.users.map_or(step.rate, f64::from)
}

impl<'a> Level<'a> {
    pub(crate) fn new(steps: Vec<&'a StepStats>) -> Self {
        Self { load: steps.first().map_or(0.0, |step| load(step)), steps }
    }

    /// The steps in which the cell's searches measured their capacities.
    pub(crate) fn deciding(place: &'a CellRuns) -> Self {
        Self::new(place.trusted().filter_map(RunStats::deciding_step).collect())
    }

    pub(crate) fn is_closed_loop(&self) -> bool {
        self.steps.iter().any(|step| step.users.is_some())
    }

    /// `30 requests per second`, `8 users`
    pub(crate) fn name(&self) -> String {
        if self.is_closed_loop() {
            counted(self.load as u64, "user")
        } else {
            format!("{} requests per second", significant(self.load))
        }
    }

    pub(crate) fn median(&self, value: impl Fn(&StepStats) -> Option<f64>) -> Option<Median> {
        median(&self.steps.iter().filter_map(|step| value(step)).collect::<Vec<_>>())
    }

    pub(crate) fn offered(&self) -> Option<f64> {
        Some(self.median(|step| Some(step.rate))?.value)
    }

    pub(crate) fn throughput(&self) -> Option<Median> {
        self.median(|step| step.throughput)
    }

    /// In microseconds. `index` is that of the percentile.
    pub(crate) fn latency(&self, index: usize) -> Option<Median> {
        self.median(|step| Some(step.requests.latency[index]? as f64))
    }

    /// `12.3 ms`, or `over 2 s` if the percentile is a timeout.
    pub(crate) fn latency_text(&self, index: usize) -> Option<String> {
        let micros = self.latency(index)?.value;
        let timeout = self.steps.first()?.timeout.map(|timeout| timeout as f64).filter(|timeout| micros >= *timeout);
        Some(timeout.map_or_else(|| time(micros), |timeout| format!("over {}", time(timeout))))
    }

    /// The range of a service's ready replicas: `3`, `3 to 7 of 9`.
    pub(crate) fn replicas_text(&self, service: &str) -> Option<String> {
        let counts: Vec<_> = self.steps.iter().map(|step| step.counts(service)).collect();
        let ready: BTreeSet<&u32> = counts.iter().flat_map(|[ready, _]| ready).collect();
        let (fewest, most) = ready.first().zip(ready.last())?;
        let range = if fewest == most { most.to_string() } else { format!("{fewest} to {most}") };
        Some(match counts.iter().flat_map(|[_, wanted]| wanted).max() {
            Some(wanted) if wanted > most => format!("{range} of {wanted}"),
            _ => range,
        })
    }

    /// In at least half of the steps.
    pub(crate) fn is_overloaded(&self) -> bool {
        2 * self.steps.iter().filter(|step| step.overloaded).count() >= self.steps.len()
    }

    pub(crate) fn failed_fraction(&self) -> f64 {
        let total = |count: fn(&StepStats) -> u64| self.steps.iter().map(|step| count(step)).sum::<u64>() as f64;
        total(|step| step.requests.failed()) / total(|step| step.requests.sent).max(1.0)
    }

    /// `25 %`
    pub(crate) fn failed_percent(&self) -> Option<String> {
        (!self.steps.is_empty()).then(|| format!("{} %", significant(100.0 * self.failed_fraction())))
    }

    /// `25 % failed`, or `None` without failures.
    pub(crate) fn failure_label(&self) -> Option<String> {
        self.failed_percent().filter(|_| self.failed_fraction() > 0.0).map(|percent| format!("{percent} failed"))
    }

    /// `25 % of the requests failed (timeout)`, or `None` without failures.
    pub(crate) fn failures(&self) -> Option<String> {
        let reasons: BTreeSet<&str> =
            self.steps.iter().flat_map(|step| step.requests.errors.keys()).map(String::as_str).collect();
        let percent = self.failed_percent().filter(|_| !reasons.is_empty())?;
        Some(format!("{percent} of the requests failed ({})", Vec::from_iter(reasons).join(", ")))
    }
}
