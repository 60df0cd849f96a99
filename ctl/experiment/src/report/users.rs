//! Report section on the throughput and latency with each number of closed-loop users.

use std::collections::BTreeMap;

use super::{
    latency::{index, reported, typical},
    page::{Page, Table, number, words},
};
use crate::{
    Experiment, Kind,
    grid::{CellRuns, Grid},
    number::{percent, rate, time},
    plot::{Axis, Mark, Name, Plot, Point},
    run_stats::{StepStats, percentiles},
    statistics::median,
};

/// A cell's name, and the steps of its valid runs by their number of users.
type Curve<'a> = (String, BTreeMap<u32, Vec<&'a StepStats>>);

pub(super) fn write(page: &mut Page, experiment: &Experiment, grid: &Grid) {
    let curves = grid.places().map(|(series, place)| (grid.name(series, place), by_users(place)));
    let curves: Vec<Curve> = curves.filter(|(_, steps)| !steps.is_empty()).collect();
    if curves.is_empty() {
        return;
    }
    page.heading(2, "Throughput and latency by users");
    let percentile = reported(experiment);
    let latency = |steps: &[&StepStats]| typical(steps, index(experiment, percentile));
    let plots = [
        plot(&curves, "Responses per second", throughput, |name, values| {
            Axis::counting(name, values.into_iter().fold(0.0, f64::max))
        }),
        plot(&curves, &format!("p{percentile} latency"), latency, |name, values| {
            Axis::latency(name, values.into_iter())
        }),
    ];
    page.figure(
        &plots.into_iter().flatten().collect::<Vec<_>>(),
        "The medians of the runs. The load is closed loop: a user waits for each response, so a slow service gets fewer requests.",
    );
    page.table(&table(experiment, &curves));
}

fn by_users<'a>(place: &CellRuns<'a>) -> BTreeMap<u32, Vec<&'a StepStats>> {
    let mut all: BTreeMap<u32, Vec<&StepStats>> = BTreeMap::new();
    for step in
        place.runs.iter().filter(|run| run.kind == Kind::Users && run.doubts.is_empty()).flat_map(|run| &run.steps)
    {
        all.entry(step.users.unwrap_or_default()).or_default().push(step);
    }
    all
}

fn throughput(steps: &[&StepStats]) -> Option<f64> {
    Some(median(&steps.iter().map(|step| step.rate).collect::<Vec<_>>())?.value)
}

/// `None` if no step has a value.
fn plot(
    curves: &[Curve],
    what: &str,
    value: impl Fn(&[&StepStats]) -> Option<f64>,
    axis: fn(&str, Vec<f64>) -> Axis,
) -> Option<Plot> {
    let (mut marks, mut names, mut all) = (Vec::new(), Vec::new(), Vec::new());
    for (style, (name, steps)) in curves.iter().enumerate() {
        let points: Vec<(f64, f64)> =
            steps.iter().filter_map(|(users, steps)| Some((f64::from(*users), value(steps)?))).collect();
        marks.push(Mark::Line { style, points: points.iter().copied().map(Some).collect() });
        marks.extend(points.iter().map(|at| Mark::Point { style, at: *at, kind: Point::Median(None), aside: 0.0 }));
        names.extend(points.last().filter(|_| curves.len() > 1).map(|at| Name { style, text: name.clone(), at: *at }));
        all.extend(points);
    }
    Some(Plot {
        title: format!("{what} by users; the table below has the values"),
        x: Axis::counting("Users", all.iter().map(|at| at.0).max_by(f64::total_cmp)?),
        y: axis(what, all.iter().map(|at| at.1).collect()),
        marks,
        names,
        low: true,
    })
}

fn table(experiment: &Experiment, curves: &[Curve]) -> Table {
    let percentiles = percentiles(experiment);
    let mut columns = vec![words("Configuration"), number("Users"), number("Responses per second")];
    columns.extend(percentiles.iter().map(|percentile| number(format!("p{percentile}"))));
    columns.push(number("Errors"));
    let mut rows = Vec::new();
    for (name, by_users) in curves {
        for (users, steps) in by_users {
            let mut row = vec![name.clone(), users.to_string(), throughput(steps).map(rate).unwrap_or_default()];
            row.extend((0..percentiles.len()).map(|at| typical(steps, at).map_or_else(|| "–".to_owned(), time)));
            let (sent, failed) =
                steps.iter().fold((0, 0), |sum, step| (sum.0 + step.requests.sent, sum.1 + step.requests.failed()));
            row.push(format!("{} %", percent(failed as f64 / sent.max(1) as f64)));
            rows.push(row);
        }
    }
    Table { caption: "Medians over the runs".to_owned(), columns, rows }
}
