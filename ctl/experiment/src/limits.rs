//! Which cells missed a limit, and why: a metric's `min` or `max`, or the built-in generator's latency or errors.

use crate::{
    Experiment, Limit, Run,
    grid::{CellRuns, Grid},
    number::{percent, rate, time},
    run_stats::{RunStats, StepStats, figures, percentiles},
};

/// The number of combinations whose median, without faults, misses a metric's `min` or `max`.
pub fn missed_combinations(experiment: &Experiment, runs: &[Run]) -> usize {
    checks(experiment, &figures(experiment, runs)).iter().filter(|check| !check.missed.is_empty()).count()
}

/// `p99 under 50 ms and at most 0.1 % errors`
pub(crate) fn describe(limit: &Limit) -> String {
    let mut parts: Vec<String> = limit
        .latency
        .iter()
        .map(|bound| format!("p{} under {}", bound.percentile, time(bound.micros as f64)))
        .collect();
    parts.push(match limit.errors {
        0.0 => "no errors".to_owned(),
        errors => format!("at most {} % errors", percent(errors)),
    });
    parts.join(" and ")
}

/// How one cell did against the limits of all metrics.
pub(crate) struct Check {
    pub(crate) name: String,
    pub(crate) has_result: bool,
    /// `latency is above 50 ms`
    pub(crate) missed: Vec<String>,
}

/// Empty if no metric has a limit.
pub(crate) fn checks(experiment: &Experiment, runs: &[RunStats]) -> Vec<Check> {
    let mut checks = Vec::new();
    for metric in experiment.metrics.iter().filter(|metric| metric.min.or(metric.max).is_some()) {
        let grid = Grid::with_metric(experiment, runs, Some(metric.clone()));
        for (index, (series, place)) in grid.places().enumerate() {
            let median = place.median().map(|median| median.value);
            if index == checks.len() {
                checks.push(Check { name: grid.name(series, place), has_result: median.is_some(), missed: Vec::new() });
            }
            let below = metric.min.filter(|min| median.is_some_and(|it| it < *min)).map(|min| ("below", min));
            let above = metric.max.filter(|max| median.is_some_and(|it| it > *max)).map(|max| ("above", max));
            let describe = |(side, limit)| format!("{} is {side} {}", metric.name, metric.quantity(limit));
            checks[index].missed.extend(below.or(above).map(describe));
        }
    }
    checks
}

/// Why a run missed the built-in generator's limit, in its lowest missed step above the capacity.
pub(crate) struct Miss {
    pub(crate) run: u32,
    pub(crate) rate: String,
    /// `12 % of the requests failed (status 503: 40)`
    pub(crate) errors: Option<String>,
    /// `p99 was 80 ms`
    pub(crate) latency: Option<String>,
}

pub(crate) fn misses(experiment: &Experiment, place: &CellRuns) -> Vec<Miss> {
    let miss = |run: &&RunStats| {
        let limit = experiment.limit.as_ref()?;
        let is_missed = |step: &&StepStats| step.held == Some(false) && Some(step.rate) > run.passed_rate;
        let step =
            run.steps.iter().filter(is_missed).min_by(|a, b| a.users.cmp(&b.users).then(a.rate.total_cmp(&b.rate)))?;
        let failed = step.requests.failed() as f64 / step.requests.sent.max(1) as f64;
        let errors = (failed > limit.errors || failed == 1.0)
            .then(|| format!("{} % of the requests failed ({})", percent(failed), step.requests.reasons()));
        let latency = limit.latency.iter().find_map(|bound| {
            let micros =
                step.requests.latency[percentiles(experiment).iter().position(|it| *it == bound.percentile)?]?;
            (micros > bound.micros).then(|| format!("p{} was {}", bound.percentile, time(micros as f64)))
        });
        let latency = latency.or_else(|| step.overloaded.then(|| "kept growing: overloaded".to_owned()));
        // A step may have too few requests to report the percentile that missed the limit.
        let latency = latency.or_else(|| errors.is_none().then(|| "too high".to_owned()));
        Some(Miss { run: run.number, rate: rate(step.rate), errors, latency })
    };
    place.runs.iter().filter(|run| run.doubts.is_empty()).filter_map(miss).collect()
}

/// Names the first cell in which errors missed the limit, because readers would otherwise assume latency.
pub(crate) fn errors_sentence(experiment: &Experiment, grid: &Grid) -> Option<String> {
    grid.places().find_map(|(series, place)| {
        let (rate, errors) = misses(experiment, place).into_iter().find_map(|miss| Some((miss.rate, miss.errors?)))?;
        Some(format!(
            "The error rate exceeded the limit{}: at {rate} requests per second, {errors}.",
            grid.with(series, place)
        ))
    })
}
