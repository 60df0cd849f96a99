//! The experiment's question and its answer, as sentences for the report.

use crate::{
    Experiment, Kind, Limit,
    grid::{CellRuns, Grid, Series},
    number::{percent, rate, time, times},
    run_stats::{RunStats, StepStats, percentiles},
    statistics::{Median, Ratio, Verdict, median},
};

/// `p99 under 50 ms and at most 0.1 % errors`
pub(crate) fn limit(limit: &Limit) -> String {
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

pub(crate) fn question(experiment: &Experiment, runs: &[RunStats]) -> String {
    let varied: Vec<String> = experiment
        .vary
        .iter()
        .map(|varied| {
            let of = if varied.is_replicas { format!("replicas of {}", varied.name) } else { varied.name.clone() };
            format!("{of}: {}", varied.values.join(", "))
        })
        .collect();
    let asked = match (&experiment.limit, runs.iter().any(|run| run.kind == Kind::Rates)) {
        _ if experiment.url.is_empty() => "What does the experiment's own generator measure?".to_owned(),
        (Some(kept), false) => {
            format!("How many requests per second does {} sustain with {}?", experiment.url, limit(kept))
        }
        (Some(kept), true) => format!("Does {} meet {} at the requested rates?", experiment.url, limit(kept)),
        (None, _) => format!("What is the latency of {} at the requested rates?", experiment.url),
    };
    if varied.is_empty() { asked } else { format!("{asked} Varied: {}.", varied.join("; ")) }
}

/// The result in one to three sentences.
pub(crate) fn answer(experiment: &Experiment, runs: &[RunStats]) -> Vec<String> {
    if runs.is_empty() {
        return vec!["Nothing was measured yet.".to_owned()];
    }
    let grid = Grid::new(experiment, runs);
    if runs.iter().any(|run| run.kind == Kind::Capacity) {
        capacity(experiment, &grid)
    } else if runs.iter().any(|run| run.kind == Kind::Rates) {
        rates(experiment, &grid)
    } else if runs.iter().any(|run| run.kind == Kind::Own) {
        vec!["See the generator's output for the results.".to_owned()]
    } else {
        vec!["Only fault runs were measured: see their timelines.".to_owned()]
    }
}

/// A sentence on how many runs are missing, or `None` if the experiment is complete.
pub(crate) fn missing(experiment: &Experiment, runs: &[RunStats]) -> Option<String> {
    let cells: usize = experiment.vary.iter().map(|varied| varied.values.len()).product();
    let wanted = cells * experiment.repetitions as usize;
    let mut done: Vec<_> =
        runs.iter().filter(|run| run.kind != Kind::Faults).map(|run| (&run.cell, run.repetition)).collect();
    done.sort_unstable();
    done.dedup();
    let missing = wanted.saturating_sub(done.len());
    let are = if missing == 1 { "is" } else { "are" };
    (missing > 0).then(|| {
        format!("The experiment is not finished: {missing} of {wanted} runs {are} missing. Run the same command to resume it.")
    })
}

/// The median's confidence interval as ` (2,250 to 2,380)`, or an empty string.
pub(crate) fn between(median: &Median) -> String {
    median.interval.map(|within| format!(" ({} to {})", rate(within.low), rate(within.high))).unwrap_or_default()
}

fn capacity(experiment: &Experiment, grid: &Grid) -> Vec<String> {
    let known = grid.places().filter_map(|(series, place)| Some((series, place, place.capacity()?)));
    let Some((series, best, most)) = known.max_by(|a, b| a.2.value.total_cmp(&b.2.value)) else {
        return vec!["No run is valid: see the excluded runs in the report.".to_owned()];
    };
    let kept = experiment.limit.as_ref().map(limit).unwrap_or_default();
    if most.value <= 0.0 {
        return vec![format!("Not even the lowest rate met {kept}.")];
    }
    let carries = format!("{} requests per second{} with {kept}", rate(most.value), between(&most));
    let mut sentences =
        vec![format!("{} {carries}{}.", subject(grid, series, best), versus_baseline(grid, series, best))];
    let mut more = series.places.iter().filter(|place| place.replicas > best.replicas && place.capacity().is_some());
    if let (Some(replicas), Some(_)) = (best.replicas, more.next()) {
        sentences.push(format!("Scaling beyond {replicas} did not increase throughput."));
    }
    // Compare only if there are exactly two series: among more, one would always look best by chance. The table lists
    // them all.
    if let ([first, second], true) = (&grid.series[..], grid.service.is_some()) {
        let other = if std::ptr::eq(first, series) { second } else { first };
        if let Some(alike) = other.places.iter().find(|place| place.replicas == best.replicas)
            && let Some(ratio) = best.ratio(alike)
        {
            sentences.push(match ratio.verdict() {
                Verdict::CannotTell => format!("The runs do not show whether that is more than with {}.", other.name),
                _ => format!("That is {} times as much as with {}{}.", times(ratio.value), other.name, within(&ratio)),
            });
        }
    }
    sentences
}

/// `4 replicas of web sustain`, `With shop:2, the stack sustains`
fn subject(grid: &Grid, series: &Series, place: &CellRuns) -> String {
    let with = if series.name.is_empty() { String::new() } else { format!("With {}, ", series.name) };
    match (grid.service, place.replicas) {
        (Some(service), Some(1)) => format!("{with}1 replica of {service} sustains"),
        (Some(service), Some(replicas)) => format!("{with}{replicas} replicas of {service} sustain"),
        _ if with.is_empty() => "The stack sustains".to_owned(),
        _ => format!("{with}the stack sustains"),
    }
}

/// A clause that compares the best cell with the lowest replica count, or with the only other series.
fn versus_baseline(grid: &Grid, series: &Series, best: &CellRuns) -> String {
    let other = match grid.service {
        Some(_) => series.places.first().filter(|first| first.replicas != best.replicas).map(|first| {
            let replicas = first.replicas.unwrap_or_default();
            (first, format!("{replicas} {}", if replicas == 1 { "does" } else { "do" }))
        }),
        None => match &grid.series[..] {
            [first, second] => {
                let other = if std::ptr::eq(first, series) { second } else { first };
                other.places.first().map(|place| (place, format!("with {}", other.name)))
            }
            _ => None,
        },
    };
    let Some((other, name)) = other else { return String::new() };
    let Some(ratio) = best.ratio(other) else { return String::new() };
    let times = times(ratio.value);
    match (ratio.verdict(), ratio.interval) {
        (Verdict::CannotTell, Some(_)) => format!("; the runs do not show whether that is more than {name}"),
        // Too few runs for a confidence interval.
        (Verdict::CannotTell, None) => format!(", about {times} times as much as {name}"),
        _ => format!(", {times} times as much as {name}"),
    }
}

/// The ratio's confidence interval as ` (1.1 to 1.3)`, or an empty string.
pub(crate) fn within(ratio: &Ratio) -> String {
    ratio.interval.map(|within| format!(" ({} to {})", times(within.low), times(within.high))).unwrap_or_default()
}

/// A step of a valid run, with the series and cell that it belongs to.
type CellStep<'a> = (&'a Series<'a>, &'a CellRuns<'a>, &'a StepStats);

fn rates(experiment: &Experiment, grid: &Grid) -> Vec<String> {
    let steps: Vec<CellStep> = grid
        .places()
        .flat_map(|(series, place)| place.runs.iter().map(move |run| (series, place, run)))
        .filter(|(_, _, run)| run.kind == Kind::Rates && run.doubts.is_empty())
        .flat_map(|(series, place, run)| run.steps.iter().map(move |step| (series, place, step)))
        .collect();
    vec![match (&experiment.limit, steps.is_empty()) {
        (_, true) => "No run is valid: see the excluded runs in the report.".to_owned(),
        (Some(kept), _) => held(&limit(kept), grid, &steps),
        (None, _) => slowest(experiment, grid, &steps),
    }]
}

fn held(limit: &str, grid: &Grid, steps: &[CellStep]) -> String {
    let all = steps.len();
    let missed: Vec<&CellStep> = steps.iter().filter(|(_, _, step)| step.held == Some(false)).collect();
    match missed.iter().min_by(|a, b| a.2.rate.total_cmp(&b.2.rate)) {
        None => format!("Yes: all {all} steps met {limit}."),
        Some((series, place, step)) => format!(
            "No: {} of {all} steps missed {limit}, the lowest at {} requests per second{}.",
            missed.len(),
            rate(step.rate),
            grid.with(series, place)
        ),
    }
}

/// Describes the p99 latency at the highest rate, which is the most informative one.
fn slowest(experiment: &Experiment, grid: &Grid, steps: &[CellStep]) -> String {
    let highest = steps.iter().map(|(_, _, step)| step.rate).fold(0.0, f64::max);
    let reported = percentiles(experiment).iter().position(|percentile| *percentile == 99.0);
    let mut times: Vec<(f64, String)> = grid
        .places()
        .filter_map(|(series, place)| {
            let same = steps.iter().filter(|(_, of, step)| std::ptr::eq(*of, place) && step.rate == highest);
            let times: Vec<f64> =
                same.filter_map(|(_, _, step)| step.requests.latency[reported?]).map(|at| at as f64).collect();
            Some((median(&times)?.value, grid.with(series, place)))
        })
        .collect();
    times.sort_by(|a, b| a.0.total_cmp(&b.0));
    let rate = rate(highest);
    match &times[..] {
        [] => format!("At {rate} requests per second there were too few requests to estimate p99 latency."),
        [(only, with)] => format!("At {rate} requests per second{with}, p99 latency is {}.", time(*only)),
        [(best, with), .., (worst, without)] => format!(
            "At {rate} requests per second, p99 latency is {}{with} and {}{without}.",
            time(*best),
            time(*worst)
        ),
    }
}
