//! Report section on the latency at each rate.

use std::collections::BTreeMap;

use super::page::{Page, Table, number, words};
use crate::{
    Experiment, Kind,
    grid::{CellRuns, Grid},
    number::{rate, time},
    plot::{Axis, Mark, Name, Plot, Point},
    run_stats::{StepStats, percentiles},
    statistics::median,
};

/// One line of a plot: all runs of one cell.
struct Curve<'a> {
    name: String,
    place: &'a CellRuns<'a>,
}

pub(super) fn write(page: &mut Page, experiment: &Experiment, grid: &Grid) {
    if grid.places().all(|(_, place)| steps(place).next().is_none()) {
        return;
    }
    let reported = reported(experiment);
    page.heading(2, "Latency by rate");
    let caption = format!(
        "The median of the runs' p{reported}, measured from the time at which each request should have been sent. A point is \
         missing where there were too few requests to estimate it."
    );
    if grid.axis.is_none() {
        // Each series has one cell, so all lines fit into one plot.
        let curves: Vec<Curve> =
            grid.places().map(|(series, place)| Curve { name: series.name.clone(), place }).collect();
        page.figure(&[plot(experiment, &curves, "")], &caption);
        return fold(page, experiment, grid);
    }
    for series in &grid.series {
        if !series.name.is_empty() {
            page.heading(3, &format!("With {}", series.name));
        }
        let count = |place: &CellRuns| grid.axis.zip(place.count).map(|(axis, at)| axis.short(at)).unwrap_or_default();
        let curves: Vec<Curve> = series.places.iter().map(|place| Curve { name: count(place), place }).collect();
        page.figure(&[plot(experiment, &curves, &series.name)], &caption);
    }
    fold(page, experiment, grid);
}

/// The percentile to plot: the first one in the limit, or p99.
pub(super) fn reported(experiment: &Experiment) -> f64 {
    let limited = experiment.limit.iter().flat_map(|limit| &limit.latency).next();
    limited.map_or(99.0, |bound| bound.percentile)
}

pub(super) fn index(experiment: &Experiment, percentile: f64) -> usize {
    percentiles(experiment)
        .iter()
        .position(|other| *other == percentile)
        .expect("every percentile of the limit is computed")
}

/// The steps of the cell's valid runs at constant rates.
fn steps<'a>(place: &'a CellRuns<'a>) -> impl Iterator<Item = &'a StepStats> {
    place
        .runs
        .iter()
        .filter(|run| matches!(run.kind, Kind::Capacity | Kind::Rates) && run.doubts.is_empty())
        .flat_map(|run| &run.steps)
}

/// The steps of all runs, grouped by ascending rate.
fn by_rate<'a>(place: &'a CellRuns<'a>) -> Vec<(f64, Vec<&'a StepStats>)> {
    // Positive floats sort in the same order as their bit patterns.
    let mut all: BTreeMap<u64, Vec<&StepStats>> = BTreeMap::new();
    for step in steps(place) {
        all.entry(step.rate.to_bits()).or_default().push(step);
    }
    all.into_iter().map(|(rate, steps)| (f64::from_bits(rate), steps)).collect()
}

pub(super) fn typical(steps: &[&StepStats], percentile: usize) -> Option<f64> {
    let times: Vec<f64> =
        steps.iter().filter_map(|step| step.requests.latency[percentile]).map(|at| at as f64).collect();
    Some(median(&times)?.value)
}

fn plot(experiment: &Experiment, curves: &[Curve], whose: &str) -> Plot {
    let percentile = reported(experiment);
    let at = index(experiment, percentile);
    let limit = experiment.limit.iter().flat_map(|limit| &limit.latency).next().map(|bound| bound.micros as f64);
    let mut marks = Vec::new();
    let mut names = Vec::new();
    let mut heights: Vec<f64> = limit.into_iter().collect();
    let mut fastest = 0.0_f64;
    for (style, curve) in curves.iter().enumerate() {
        let points: Vec<(f64, f64)> =
            by_rate(curve.place).into_iter().filter_map(|(rate, steps)| Some((rate, typical(&steps, at)?))).collect();
        let Some(end) = points.last().copied() else { continue };
        heights.extend(points.iter().map(|(_, y)| *y));
        fastest = fastest.max(end.0);
        marks.push(Mark::Line { style, points: points.iter().copied().map(Some).collect() });
        marks.extend(points.into_iter().map(|at| Mark::Point { style, at, kind: Point::Median(None), aside: 0.0 }));
        if !curve.name.is_empty() {
            names.push(Name { style, text: curve.name.clone(), at: end });
        }
    }
    marks.extend(limit.map(|y| Mark::Level { y, text: format!("limit {}", time(y)) }));
    let with = if whose.is_empty() { String::new() } else { format!(" with {whose}") };
    Plot {
        title: format!("p{percentile} latency by rate{with}; the table below has the values"),
        x: Axis::counting("Requests per second", fastest),
        y: Axis::latency(format!("p{percentile} latency"), heights.into_iter()),
        marks,
        names,
        low: false,
    }
}

fn fold(page: &mut Page, experiment: &Experiment, grid: &Grid) {
    page.folded("All rates as a table", |page| {
        page.table(&table(experiment, grid));
    });
}

fn table(experiment: &Experiment, grid: &Grid) -> Table {
    let percentiles = percentiles(experiment);
    let mut columns = vec![words("Configuration"), number("Requests per second")];
    columns.extend(percentiles.iter().map(|percentile| number(format!("p{percentile}"))));
    columns.extend([number("Errors"), number("Steps")]);
    let mut rows = Vec::new();
    for (series, place) in grid.places() {
        for (at, steps) in by_rate(place) {
            let mut row = vec![grid.name(series, place), rate(at)];
            row.extend((0..percentiles.len()).map(|at| typical(&steps, at).map_or_else(|| "–".to_owned(), time)));
            let sum = |count: fn(&StepStats) -> u64| steps.iter().map(|step| count(step)).sum::<u64>() as f64;
            let (sent, failed) = (sum(|step| step.requests.sent), sum(|step| step.requests.failed()));
            row.push(format!("{} %", crate::number::percent(failed / sent.max(1.0))));
            row.push(steps.len().to_string());
            rows.push(row);
        }
    }
    Table { caption: "Medians over the runs".to_owned(), columns, rows }
}
