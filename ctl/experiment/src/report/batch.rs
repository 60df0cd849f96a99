//! Report section on the strong or weak scaling of a batch job.

use super::{
    capacity::across,
    page::{Page, Table, number, words},
};
use crate::{
    Experiment, Scaling,
    answer::within,
    grid::Grid,
    number::{capitalized, share, times},
    plot::{Axis, Mark, Name, Plot, Point},
    run_stats::RunStats,
    speedup::{run_times, speedups, superlinear_hint},
};

pub(super) fn write(page: &mut Page, experiment: &Experiment, runs: &[RunStats]) {
    let Some(scaling) = experiment.scaling else { return };
    let grid = run_times(experiment, runs);
    let table = table(&grid, scaling);
    page.heading(2, &table.caption);
    if table.rows.is_empty() {
        page.text("A speed-up needs results for at least two counts.");
        return;
    }
    let ratio = if scaling == Scaling::Strong { "speed-up" } else { "efficiency" };
    let caption = format!("The {ratio} is the median time at the lowest count, divided by that at each count.");
    page.figure(&[false, true].map(|is_efficiency| plot(experiment, &grid, scaling, is_efficiency)), &caption);
    page.table(&table);
    if let Some(hint) = hint(&grid, scaling) {
        page.special("note", &hint);
    }
}

pub(super) fn hint(grid: &Grid, scaling: Scaling) -> Option<String> {
    superlinear_hint(
        grid.series.iter().flat_map(|series| speedups(series, scaling, grid.best())).map(|it| it.efficiency.value),
    )
}

pub(super) fn table(grid: &Grid, scaling: Scaling) -> Table {
    let speedup = capitalized(scaling.speedup_name());
    let columns = vec![words("Configuration"), number(grid.title()), number(speedup), number("Efficiency")];
    let rows = grid.series.iter().flat_map(|series| {
        speedups(series, scaling, grid.best()).into_iter().map(move |it| {
            let time = it.place.median_text().unwrap_or_default();
            let speedup = times(it.speedup.value) + &within(&it.speedup);
            vec![grid.name(series, it.place), time, speedup, share(it.efficiency.value)]
        })
    });
    let caption = if scaling == Scaling::Strong { "Strong scaling" } else { "Weak scaling" };
    Table { caption: caption.to_owned(), columns, rows: rows.collect() }
}

fn plot(experiment: &Experiment, grid: &Grid, scaling: Scaling, is_efficiency: bool) -> Plot {
    let (mut marks, mut names, mut extent, mut ranges) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for (style, series) in grid.series.iter().enumerate() {
        let mut points = Vec::new();
        for it in speedups(series, scaling, grid.best()) {
            let (ratio, factor) = if is_efficiency { (it.efficiency, 100.0) } else { (it.speedup, 1.0) };
            let at = (it.count, ratio.value * factor);
            let interval = ratio.interval.map(|within| (within.low * factor, within.high * factor));
            extent.push(interval.map_or(at.1, |(_, high)| high));
            marks.push(Mark::Point { style, at, kind: Point::Median(interval), aside: 0.0 });
            points.push(at);
        }
        let [from, .., end] = points[..] else { continue };
        let to = (end.0, if is_efficiency { from.1 } else { end.0 / from.0 });
        if !ranges.contains(&(from, to)) {
            ranges.push((from, to));
            extent.push(to.1);
            marks.insert(0, Mark::Ideal { points: vec![from, to] });
        }
        marks.insert(0, Mark::Line { style, points: points.into_iter().map(Some).collect() });
        names.extend((!series.name.is_empty()).then(|| Name { style, text: series.name.clone(), at: end }));
    }
    let name = if is_efficiency { "Efficiency (%)".to_owned() } else { capitalized(scaling.speedup_name()) };
    let title = format!("{name}; the table below has the values");
    Plot { title, x: across(experiment, grid), y: Axis::spanning(name, &extent), marks, names, low: is_efficiency }
}
