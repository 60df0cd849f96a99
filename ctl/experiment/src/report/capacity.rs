//! Report section on the capacity for each replica count, or for each value of the other varied parameters.

use super::page::{Page, Table, number, words};
use crate::{
    Experiment, Kind,
    answer::{between, within},
    grid::{CellRuns, Grid, Series},
    number::{percent, rate, times},
    plot::{Axis, Mark, Name, Plot, Point, Scale},
    run_stats::RunStats,
    statistics::{Fit, Verdict},
};

/// Number of line segments in the fitted curve.
const CURVE: u32 = 48;

pub(super) fn write(page: &mut Page, experiment: &Experiment, grid: &Grid, runs: &[RunStats]) {
    if runs.iter().all(|run| run.kind != Kind::Capacity) {
        return;
    }
    let fits: Vec<Option<Fit>> = grid.series.iter().map(|series| fit(series, experiment.seed)).collect();
    page.heading(
        2,
        &match grid.service {
            Some(service) => format!("Capacity by replicas of {service}"),
            None => "Capacity".to_owned(),
        },
    );
    page.figure(&[plot(grid, &fits, false)], &explanation(runs, &fits));
    page.table(&table(grid));
    compared(page, grid);
    if grid.service.is_some() {
        page.heading(2, "Capacity per replica");
        page.figure(
            &[plot(grid, &fits, true)],
            "A flat line would mean linear scaling: each added replica sustains as much as the first.",
        );
        page.table(&per_replica(grid));
        laws(page, grid, &fits);
    }
}

fn fit(series: &Series, seed: u64) -> Option<Fit> {
    let points: Vec<(f64, f64)> = series
        .places
        .iter()
        .flat_map(|place| {
            place.capacities().into_iter().filter_map(|carried| Some((f64::from(place.replicas?), carried)))
        })
        .collect();
    Fit::new(&points, &curve(series), seed)
}

/// The x values of the fitted curve. They span only the measured replica counts, to avoid extrapolating.
fn curve(series: &Series) -> Vec<f64> {
    let counts = || series.places.iter().filter_map(|place| place.replicas).map(f64::from);
    let (Some(first), Some(last)) = (counts().next(), counts().next_back()) else { return Vec::new() };
    (0..=CURVE).map(|at| first + (last - first) * f64::from(at) / f64::from(CURVE)).collect()
}

fn plot(grid: &Grid, fits: &[Option<Fit>], each: bool) -> Plot {
    let share = |replicas: f64| if each { replicas } else { 1.0 };
    let mut bands = Vec::new();
    let mut marks = Vec::new();
    let mut names = Vec::new();
    let mut highest = 0.0_f64;
    for (style, (series, fit)) in grid.series.iter().zip(fits).enumerate() {
        // Offset the series horizontally so that they do not overlap at the same replica count.
        let aside =
            if grid.service.is_some() { (style as f64 - (grid.series.len() - 1) as f64 / 2.0) * 7.0 } else { 0.0 };
        let curve = curve(series);
        if let Some(Fit { law, band }) = fit {
            let places = band.iter().zip(&curve).map(|(band, x)| (*x, band.low / share(*x), band.high / share(*x)));
            bands.push(Mark::Band { style, points: places.collect() });
            let line = curve.iter().map(|x| Some((*x, law.at(*x) / share(*x)))).collect();
            marks.push(Mark::Line { style, points: line });
        }
        let mut end = None;
        for place in &series.places {
            // In a comparison, one of the experiments may not have varied the replica count.
            let Some(x) = (if grid.service.is_some() { place.replicas.map(f64::from) } else { Some(style as f64) })
            else {
                continue;
            };
            let share = share(x);
            let mut heights = Vec::new();
            for run in place.runs.iter().filter(|run| run.kind == Kind::Capacity) {
                let y = run.capacity.unwrap_or(0.0) / share;
                let kind = if run.doubts.is_empty() { Point::Run } else { Point::Doubtful };
                // Spread out runs with equal capacity so that each stays visible.
                let alike = heights.iter().filter(|height| **height == y).count();
                heights.push(y);
                marks.push(Mark::Point { style, at: (x, y), kind, aside: aside - 9.0 - 5.0 * alike as f64 });
            }
            highest = heights.into_iter().fold(highest, f64::max);
            if let Some(median) = place.capacity() {
                let interval = median.interval.map(|within| (within.low / share, within.high / share));
                highest = interval.map_or(highest, |(_, high)| highest.max(high));
                let at = (x, median.value / share);
                marks.push(Mark::Point { style, at, kind: Point::Median(interval), aside });
                end = Some(at);
            }
        }
        if let (Some(at), Some(_), false) = (end, grid.service, series.name.is_empty()) {
            names.push(Name { style, text: series.name.clone(), at });
        }
    }
    bands.extend(marks);
    let (scale, ticks) = Scale::from_zero(highest);
    let what = if each { "Requests per second per replica" } else { "Requests per second" };
    Plot {
        title: match grid.service {
            Some(service) => format!("{what}, by replicas of {service}; the table below has the values"),
            None => format!("{what}; the table below has the values"),
        },
        x: across(grid),
        y: Axis { name: what.to_owned(), scale, ticks: ticks.into_iter().map(|tick| (tick, rate(tick))).collect() },
        marks: bands,
        names,
        low: each,
    }
}

fn across(grid: &Grid) -> Axis {
    let Some(service) = grid.service else {
        let ticks = grid.series.iter().enumerate().map(|(at, series)| (at as f64, series.name.clone()));
        return Axis { name: String::new(), scale: Scale::Slots(grid.series.len()), ticks: ticks.collect() };
    };
    let mut counts: Vec<u32> = grid.places().filter_map(|(_, place)| place.replicas).collect();
    counts.sort_unstable();
    counts.dedup();
    let most = counts.last().copied().unwrap_or(1);
    Axis {
        name: format!("Replicas of {service}"),
        scale: Scale::Linear { from: 0.0, to: f64::from(most) * 1.03 },
        ticks: counts.into_iter().map(|count| (f64::from(count), count.to_string())).collect(),
    }
}

fn explanation(runs: &[RunStats], fits: &[Option<Fit>]) -> String {
    let mut text =
        "Each faint mark is the highest rate at which a run met the limit, each solid one the median of its runs. \
                    The true median lies within the bar with at least 94 % confidence; because rates rise in steps, the bar \
                    extends to the next step."
            .to_owned();
    if runs.iter().any(|run| run.kind == Kind::Capacity && !run.doubts.is_empty()) {
        text.push_str(" Hollow marks are excluded runs, which no statistic uses.");
    }
    if fits.iter().flatten().next().is_some() {
        text.push_str(" The line is the Universal Scalability Law fitted to the runs");
        let banded = fits.iter().flatten().any(|fit| !fit.band.is_empty());
        text.push_str(if banded { "; the band is its bootstrap confidence band." } else { "." });
    }
    text
}

/// The columns that identify a cell.
fn named(grid: &Grid) -> Vec<super::page::Column> {
    let series = grid.series.iter().any(|series| !series.name.is_empty()).then(|| words("With"));
    let replicas = grid.service.map(|_| number("Replicas"));
    let named: Vec<_> = series.into_iter().chain(replicas).collect();
    if named.is_empty() { vec![words("Subject")] } else { named }
}

fn names(grid: &Grid, series: &Series, place: &CellRuns) -> Vec<String> {
    let with = grid.series.iter().any(|series| !series.name.is_empty()).then(|| series.name.clone());
    let replicas = grid.service.map(|_| place.replicas.map(|count| count.to_string()).unwrap_or_default());
    let names: Vec<_> = with.into_iter().chain(replicas).collect();
    if names.is_empty() { vec!["The stack".to_owned()] } else { names }
}

fn table(grid: &Grid) -> Table {
    let mut columns = named(grid);
    columns.extend([number("Requests per second"), number("Interval"), number("Runs"), number("Excluded")]);
    let row = |(series, place): (&Series, &CellRuns)| {
        let all = place.runs.iter().filter(|run| run.kind == Kind::Capacity).count();
        let trusted = place.capacities().len();
        let median = place.capacity();
        let mut row = names(grid, series, place);
        row.extend([
            median.map_or_else(|| "–".to_owned(), |median| rate(median.value)),
            median.map(|median| between(&median)).unwrap_or_default().trim_matches([' ', '(', ')']).to_owned(),
            all.to_string(),
            (all - trusted).to_string(),
        ]);
        row
    };
    Table { caption: "Capacity".to_owned(), columns, rows: grid.places().map(row).collect() }
}

fn per_replica(grid: &Grid) -> Table {
    let mut columns = named(grid);
    columns.extend([number("Requests per second per replica"), number("Efficiency")]);
    let mut rows = Vec::new();
    for series in &grid.series {
        let each = |place: &CellRuns| Some(place.capacity()?.value / f64::from(place.replicas?));
        let first = series.places.iter().find_map(each);
        for place in &series.places {
            let mut row = names(grid, series, place);
            let share = each(place).zip(first).filter(|(_, first)| *first > 0.0);
            row.push(each(place).map_or_else(|| "–".to_owned(), rate));
            row.push(share.map_or_else(|| "–".to_owned(), |(each, first)| format!("{:.0} %", 100.0 * each / first)));
            rows.push(row);
        }
    }
    Table { caption: "Capacity per replica".to_owned(), columns, rows }
}

/// Compares each value of a parameter with its first value, at the same replica count and with all else equal.
fn compared(page: &mut Page, grid: &Grid) {
    let mut columns = named(grid);
    columns.extend([words("Compared with"), number("Ratio"), number("Interval"), words("Throughput is")]);
    let mut rows = Vec::new();
    for (_, series, first) in grid.pairs() {
        for place in &series.places {
            let Some(base) = first.places.iter().find(|base| base.replicas == place.replicas) else { continue };
            let Some(ratio) = place.ratio(base) else { continue };
            let verdict = match (ratio.verdict(), ratio.interval) {
                (Verdict::More, _) => "more",
                (Verdict::Less, _) => "less",
                (Verdict::CannotTell, Some(_)) => "inconclusive",
                (Verdict::CannotTell, None) => "inconclusive: too few runs",
            };
            let mut row = names(grid, series, place);
            let interval = within(&ratio).trim_matches([' ', '(', ')']).to_owned();
            row.extend([first.name.clone(), times(ratio.value), interval, verdict.to_owned()]);
            rows.push(row);
        }
    }
    if !rows.is_empty() {
        page.heading(3, "Comparison");
        page.table(&Table { caption: "Ratios of the medians".to_owned(), columns, rows });
    }
}

fn laws(page: &mut Page, grid: &Grid, fits: &[Option<Fit>]) {
    let fitted = grid.series.iter().zip(fits).filter_map(|(series, fit)| Some((series, fit.as_ref()?.law)));
    let rows: Vec<Vec<String>> = fitted
        .map(|(series, law)| {
            let name = if series.name.is_empty() { "All runs".to_owned() } else { series.name.clone() };
            vec![
                name,
                rate(law.one),
                format!("{} %", percent(law.contention)),
                format!("{:.3} %", 100.0 * law.coherency),
            ]
        })
        .collect();
    if rows.is_empty() {
        return;
    }
    page.folded("Universal Scalability Law fit", |page| {
        page.text(
            "N replicas sustain λN / (1 + σ(N−1) + κN(N−1)). The fit describes the measured range; do not extrapolate to more \
             replicas.",
        );
        let columns = vec![
            words("With"),
            number("λ: throughput of one replica"),
            number("σ: contention"),
            number("κ: coherency"),
        ];
        page.table(&Table { caption: "Coefficients".to_owned(), columns, rows });
    });
}
