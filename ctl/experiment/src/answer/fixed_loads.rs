//! The answer of an experiment with fixed rates or numbers of users.

use crate::{
    grid::Grid,
    levels::{Level, levels},
    limits,
    number::{counted, rate},
    record::Experiment,
    run_stats::percentiles,
};

/// A level, with the words that name its cell: ` with web × 2`.
type Named<'a> = (Level<'a>, String);

pub(super) fn answer(experiment: &Experiment, grid: &Grid) -> Vec<String> {
    let named = |(series, place)| levels(place).into_iter().map(move |level| (level, grid.with(series, place)));
    let mut all: Vec<Named> = grid.places().flat_map(named).collect();
    all.sort_by(|a, b| a.0.load.total_cmp(&b.0.load));
    let Some(highest) = all.chunk_by(|a, b| a.0.load == b.0.load).next_back() else {
        return vec!["No run is valid: see the excluded runs in the report.".to_owned()];
    };
    let mut headline = match &experiment.limit {
        Some(limit) => verdict(&limits::describe(limit), &all),
        None if highest[0].0.is_closed_loop() => best_throughput(experiment, highest),
        None => latency_range(experiment, highest),
    };
    let worst = all.iter().max_by(|a, b| a.0.failed_fraction().total_cmp(&b.0.failed_fraction()));
    headline
        .extend(worst.and_then(|(level, with)| Some(format!(" At {}{with}, {}.", level.name(), level.failures()?))));
    let overload = all.iter().find(|(level, _)| level.is_overloaded()).and_then(|(level, with)| {
        let completed = rate(level.throughput()?.value);
        Some(format!(
            "At {}{with}, the stack is overloaded: it completes {completed} of them, and latency keeps growing.",
            level.name()
        ))
    });
    [headline].into_iter().chain(overload).collect()
}

fn verdict(limit: &str, all: &[Named]) -> String {
    let steps = || all.iter().flat_map(|named| named.0.steps.iter().map(move |step| (named, step)));
    let (count, missed) = (steps().count(), Vec::from_iter(steps().filter(|(_, step)| step.held == Some(false))));
    let late = match missed.iter().filter(|(_, step)| step.inconclusive).count() {
        0 => String::new(),
        count => format!(" In {count} of them, the generator's lateness may be the cause."),
    };
    match missed.first() {
        None => format!("Yes: all {count} steps met {limit}."),
        Some(((level, with), _)) => {
            format!("No: {} of {count} steps missed {limit}, the lowest at {}{with}.{late}", missed.len(), level.name())
        }
    }
}

/// Uses the highest percentile up to p99 for which every cell has enough requests.
fn latency_range(experiment: &Experiment, cells: &[Named]) -> String {
    let load = cells[0].0.name();
    let describe = |(index, percentile): (usize, f64)| {
        let cell = |(level, with): &Named| Some((level.latency(index)?.value, level.latency_text(index)? + with));
        let mut times: Vec<(f64, String)> = cells.iter().map(cell).collect::<Option<_>>()?;
        times.sort_by(|a, b| a.0.total_cmp(&b.0));
        let worst = times[1..].last().map(|(_, worst)| format!(" and {worst}")).unwrap_or_default();
        Some(format!("At {load}, p{percentile} latency is {}{worst}.", times[0].1))
    };
    let mut candidates =
        percentiles(experiment).into_iter().enumerate().rev().filter(|(_, percentile)| *percentile <= 99.0);
    candidates
        .find_map(describe)
        .unwrap_or_else(|| format!("At {load} there were too few responses to estimate latency."))
}

fn best_throughput(experiment: &Experiment, cells: &[Named]) -> String {
    let throughput = |level: &Level| level.throughput().map_or(0.0, |median| median.value);
    let (level, with) = cells.iter().max_by(|a, b| throughput(&a.0).total_cmp(&throughput(&b.0))).unwrap_or(&cells[0]);
    let median = percentiles(experiment).iter().position(|percentile| *percentile == 50.0);
    let latency =
        median.and_then(|index| level.latency_text(index)).map(|time| format!(", at a median latency of {time}"));
    let (users, get) = (counted(level.load as u64, "user"), if level.load == 1.0 { "gets" } else { "get" });
    format!("{users} {get} {} responses per second{with}{}.", rate(throughput(level)), latency.unwrap_or_default())
}
