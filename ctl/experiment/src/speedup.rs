//! The speed-up and efficiency of more replicas or nodes.

use crate::{
    Best, Experiment, Metric, Scaling,
    grid::{CellRuns, Grid, Series},
    levels::Level,
    number::{capitalized, share, times},
    run_stats::RunStats,
    statistics::{Interval, Ratio, serial_fraction},
    time_unit,
};

/// Ordinary scatter does not explain a higher efficiency.
const MAX_PLAUSIBLE_EFFICIENCY: f64 = 1.2;

/// A step has kept up if it completed this fraction of its requests. The last ones are still in flight at its end.
const MIN_COMPLETED: f64 = 0.95;

/// One cell, relative to the lowest count of its series that has a result.
pub(crate) struct Speedup<'a> {
    pub(crate) place: &'a CellRuns<'a>,
    pub(crate) count: f64,
    pub(crate) speedup: Ratio,
    pub(crate) efficiency: Ratio,
}

impl Scaling {
    pub(crate) fn speedup_name(self) -> &'static str {
        match self {
            Self::Strong => "speed-up",
            Self::Weak => "scaled speed-up",
        }
    }
}

/// The job's times: the first metric if it is a time and lower is better, because a job may time itself, or else
/// `seconds`.
pub(crate) fn run_times<'a>(experiment: &'a Experiment, runs: &'a [RunStats]) -> Grid<'a> {
    let is_time = |metric: &Metric| metric.unit.as_deref().and_then(time_unit::nanoseconds).is_some();
    let declared = experiment.metrics.first().filter(|metric| metric.best == Best::Low && is_time(metric));
    Grid::with_metric(experiment, runs, Some(declared.cloned().unwrap_or_else(Metric::seconds)))
}

/// Empty unless two counts have a result.
pub(crate) fn speedups<'a>(series: &'a Series, scaling: Scaling, best: Best) -> Vec<Speedup<'a>> {
    let measured: Vec<_> = series.measured().collect();
    let [(lowest, baseline), _, ..] = measured[..] else { return Vec::new() };
    let speedups = measured.into_iter().filter_map(|(count, place)| {
        let Ratio { value, interval } = match best {
            Best::High => place.ratio(baseline)?,
            Best::Low => baseline.ratio(place)?,
        };
        let interval = interval.filter(|it| count != lowest && it.high.is_finite());
        let factors = match (scaling, best) {
            (Scaling::Weak, Best::Low) => [count / lowest, 1.0],
            _ => [1.0, lowest / count],
        };
        let [speedup, efficiency] = factors.map(|factor| Ratio {
            value: value * factor,
            interval: interval.map(|it| Interval { low: it.low * factor, high: it.high * factor }),
        });
        Some(Speedup { place, count, speedup, efficiency })
    });
    speedups.collect()
}

/// The result of each series at its highest count.
pub(crate) fn sentences(experiment: &Experiment, runs: &[RunStats]) -> Vec<String> {
    let (grid, scaling) = match (experiment.scaling, Grid::scaling_curve(experiment, runs)) {
        (Some(scaling), _) => (run_times(experiment, runs), scaling),
        (None, Some(grid)) => (grid, Scaling::Strong),
        (None, None) => return Vec::new(),
    };
    let sentence = |series: &Series| {
        let all = speedups(series, scaling, grid.best());
        let (baseline, last) = (grid.axis?.short(all.first()?.count), all.last()?);
        let points: Vec<_> = all.iter().map(|it| (it.count, it.speedup.value)).collect();
        let serial = if experiment.scaling == Some(Scaling::Strong) { serial_fraction(&points) } else { None };
        let serial = serial.map(|serial| format!(" Amdahl's serial fraction is about {:.1} %.", 100.0 * serial));
        let (with, name) = (capitalized(grid.with(series, last.place).trim_start()), scaling.speedup_name());
        let (speedup, efficiency) = (times(last.speedup.value), share(last.efficiency.value));
        let efficiency = match offered_ceiling(last.place) {
            Some(_) => ". The offered rate limits that result, so the efficiency is unknown".to_owned(),
            None => format!(", and the efficiency {efficiency}"),
        };
        Some(format!("{with}, the {name} over {baseline} is {speedup}{efficiency}.{}", serial.unwrap_or_default()))
    };
    let mut sentences: Vec<String> = grid.series.iter().filter_map(sentence).collect();
    if !sentences.is_empty()
        && let Some(Metric { name, unit: None, best: Best::Low, .. }) = experiment.metrics.first()
    {
        sentences.push(format!("The speed-up is that of the run time. If {name} is the job's time, give it a `unit`."));
    }
    sentences
}

/// The offered requests per second, if the cell kept up with them, so that more replicas could not have completed more.
pub(crate) fn offered_ceiling(place: &CellRuns) -> Option<f64> {
    let level = Level::deciding(place);
    let keeps_up = level.steps.iter().all(|step| {
        let seconds = step.peak_seconds();
        let sent: u64 = seconds.iter().map(|second| second.sent).sum();
        step.peak_throughput().is_some_and(|completed| completed * seconds.len() as f64 >= MIN_COMPLETED * sent as f64)
    });
    let offered = level.median(|step| {
        let seconds = step.peak_seconds();
        Some(seconds.iter().map(|second| second.sent).sum::<u64>() as f64 / seconds.len().max(1) as f64)
    });
    offered.filter(|_| place.kind.is_given_load() && !level.is_closed_loop() && keeps_up).map(|median| median.value)
}

pub(crate) fn superlinear_hint(efficiencies: impl IntoIterator<Item = f64>) -> Option<String> {
    let highest = efficiencies.into_iter().reduce(f64::max).filter(|highest| *highest > MAX_PLAUSIBLE_EFFICIENCY)?;
    Some(format!(
        "An efficiency of {} is well above 100 %. The runs with the lowest count were probably disturbed, or short of \
         memory or cache. Check them before you rely on any ratio to them.",
        share(highest)
    ))
}
