//! Report section on the capacity for each number of replicas or nodes, or for each value of the other varied parameters.

use super::page::{Page, Table, number, words};
use crate::{
    Experiment, Kind,
    answer::{between, within},
    grid::{CellRuns, Grid, Scaled, Series},
    number::{capitalized, percent, rate, times},
    plot::{Axis, Mark, Name, Plot, Point, Scale},
    run_stats::RunStats,
    statistics::{Fit, Verdict},
};

/// Number of line segments in the fitted curve.
const CURVE: u32 = 48;
/// The law has three parameters, so it would pass through any three points.
const MIN_FITTED_COUNTS: usize = 4;

pub(super) fn write(page: &mut Page, experiment: &Experiment, grid: &Grid, runs: &[RunStats]) {
    if runs.iter().all(|run| run.kind != Kind::Capacity) {
        return;
    }
    let fits: Vec<Option<Fit>> = grid.series.iter().map(|series| fit(series, experiment.seed)).collect();
    page.heading(2, &grid.axis.map_or_else(|| "Capacity".to_owned(), |axis| format!("Capacity by {}", axis.title())));
    if grid.places().any(|(_, place)| place.capacity().is_some()) {
        page.figure(&[plot(experiment, grid, &fits, false)], &explanation(grid, &fits));
    }
    page.table(&table(grid));
    compared(page, grid);
    let scales =
        grid.series.iter().any(|series| series.places.iter().filter(|place| place.capacity().is_some()).count() > 1);
    if let Some(unit) = grid.axis.filter(|_| scales).map(Scaled::unit) {
        page.heading(2, &format!("Capacity per {unit}"));
        let caption =
            format!("A flat line would mean linear scaling: each added {unit} sustains as much as the first.");
        page.figure(&[plot(experiment, grid, &fits, true)], &caption);
        page.table(&per_unit(grid, unit));
        laws(page, grid, &fits, unit);
    }
}

/// The counts whose capacity is known, with their runs.
fn measured<'a>(series: &'a Series) -> impl DoubleEndedIterator<Item = (f64, &'a CellRuns<'a>)> {
    let is_known =
        |place: &&CellRuns| place.capacity().is_some_and(|median| median.value > 0.0) && !place.is_lower_bound();
    series.places.iter().filter(is_known).filter_map(|place| Some((f64::from(place.count?), place)))
}

fn fit(series: &Series, seed: u64) -> Option<Fit> {
    if measured(series).count() < MIN_FITTED_COUNTS {
        return None;
    }
    let runs =
        measured(series).flat_map(|(count, place)| place.capacities().into_iter().map(move |rate| (count, rate)));
    Fit::new(&runs.collect::<Vec<_>>(), &curve(series), seed)
}

/// The x values of the fitted curve. They span only the counts that have a result, to avoid extrapolating.
fn curve(series: &Series) -> Vec<f64> {
    let (Some((first, _)), Some((last, _))) = (measured(series).next(), measured(series).next_back()) else {
        return Vec::new();
    };
    (0..=CURVE).map(|at| first + (last - first) * f64::from(at) / f64::from(CURVE)).collect()
}

fn plot(experiment: &Experiment, grid: &Grid, fits: &[Option<Fit>], each: bool) -> Plot {
    let share = |replicas: f64| if each { replicas } else { 1.0 };
    let mut bands = Vec::new();
    let mut marks = Vec::new();
    let mut names = Vec::new();
    let mut highest = 0.0_f64;
    for (style, (series, fit)) in grid.series.iter().zip(fits).enumerate() {
        // Offset the series horizontally so that they do not overlap at the same replica count.
        let aside = if grid.axis.is_some() { (style as f64 - (grid.series.len() - 1) as f64 / 2.0) * 7.0 } else { 0.0 };
        let curve = curve(series);
        if let Some(Fit { law, band }) = fit {
            let tops = curve.iter().map(|x| law.at(*x) / share(*x));
            highest =
                tops.chain(band.iter().zip(&curve).map(|(band, x)| band.high / share(*x))).fold(highest, f64::max);
            let places = band.iter().zip(&curve).map(|(band, x)| (*x, band.low / share(*x), band.high / share(*x)));
            bands.push(Mark::Band { style, points: places.collect() });
            let line = curve.iter().map(|x| Some((*x, law.at(*x) / share(*x)))).collect();
            marks.push(Mark::Line { style, points: line });
        }
        let mut end = None;
        for place in &series.places {
            // In a comparison, one of the experiments may not have varied the replica count.
            let Some(x) = (if grid.axis.is_some() { place.count.map(f64::from) } else { Some(style as f64) }) else {
                continue;
            };
            let share = share(x);
            let mut heights = Vec::new();
            for run in place.trusted() {
                let y = run.capacity.unwrap_or(0.0) / share;
                let kind = if run.is_lower_bound() { Point::AtLeast } else { Point::Run };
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
                marks.extend(place.is_lower_bound().then_some(Mark::Point { style, at, kind: Point::AtLeast, aside }));
                end = Some(at);
            }
        }
        if let (Some(at), Some(_), false) = (end, grid.axis, series.name.is_empty()) {
            names.push(Name { style, text: series.name.clone(), at });
        }
    }
    bands.extend(marks);
    let per = grid.axis.filter(|_| each).map(|axis| format!(" per {}", axis.unit())).unwrap_or_default();
    let by = grid.axis.map(|axis| format!(", by {}", axis.title())).unwrap_or_default();
    Plot {
        title: format!("Requests per second{per}{by}; the table below has the values"),
        x: across(experiment, grid),
        y: Axis::counting(format!("Requests per second{per}"), highest),
        marks: bands,
        names,
        low: each,
    }
}

fn across(experiment: &Experiment, grid: &Grid) -> Axis {
    let Some(axis) = grid.axis else {
        let ticks = grid.series.iter().enumerate().map(|(at, series)| (at as f64, series.name.clone()));
        return Axis { name: String::new(), scale: Scale::Slots(grid.series.len()), ticks: ticks.collect() };
    };
    let counts = axis.counts(experiment);
    let most = counts.last().copied().unwrap_or(1);
    Axis {
        name: capitalized(&axis.title()),
        scale: Scale::Linear { from: 0.0, to: f64::from(most) * 1.03 },
        ticks: counts.into_iter().map(|count| (f64::from(count), count.to_string())).collect(),
    }
}

/// Explains the marks that the plot has, and no others.
fn explanation(grid: &Grid, fits: &[Option<Fit>]) -> String {
    let mut text =
        "Each faint mark is the highest rate at which a run met the limit, each solid one the median of its runs."
            .to_owned();
    let medians = grid.places().filter_map(|(_, place)| place.capacity());
    if let Some(confidence) = medians.filter(|it| it.interval.is_some()).map(|it| it.confidence).min_by(f64::total_cmp)
    {
        text.push_str(&format!(
            " A bar is the median's confidence interval, at {} % or more; because rates rise in steps, it extends to the next step.",
            (confidence * 100.0).floor()
        ));
    }
    if grid.places().any(|(_, place)| place.trusted().any(RunStats::is_lower_bound)) {
        text.push_str(
            " An arrow is a lower bound: at higher rates, the generator's lateness may have caused the misses.",
        );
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
    let replicas = grid.axis.map(|axis| number(format!("{}s", capitalized(axis.unit()))));
    let named: Vec<_> = series.into_iter().chain(replicas).collect();
    if named.is_empty() { vec![words("Subject")] } else { named }
}

fn names(grid: &Grid, series: &Series, place: &CellRuns) -> Vec<String> {
    let with = grid.series.iter().any(|series| !series.name.is_empty()).then(|| series.name.clone());
    let replicas = grid.axis.map(|_| place.count.map(|count| count.to_string()).unwrap_or_default());
    let names: Vec<_> = with.into_iter().chain(replicas).collect();
    if names.is_empty() { vec!["The stack".to_owned()] } else { names }
}

fn table(grid: &Grid) -> Table {
    let mut columns = named(grid);
    let has_intervals = grid.places().any(|(_, place)| place.capacity().is_some_and(|it| it.interval.is_some()));
    columns.push(number("Requests per second"));
    columns.extend(has_intervals.then(|| number("Confidence interval")));
    columns.extend([number("Valid runs"), number("Excluded")]);
    let row = |(series, place): (&Series, &CellRuns)| {
        let all = place.runs.iter().filter(|run| run.kind == Kind::Capacity).count();
        let trusted = place.capacities().len();
        let interval = place.capacity().map(|median| between(&median)).unwrap_or_default();
        let mut row = names(grid, series, place);
        row.push(place.capacity_text().unwrap_or_else(|| "–".to_owned()));
        row.extend(has_intervals.then(|| interval.trim_matches([' ', '(', ')']).to_owned()));
        row.extend([trusted.to_string(), (all - trusted).to_string()]);
        row
    };
    Table { caption: "Capacity".to_owned(), columns, rows: grid.places().map(row).collect() }
}

fn per_unit(grid: &Grid, unit: &str) -> Table {
    let mut columns = named(grid);
    columns.extend([number(format!("Requests per second per {unit}")), number("Efficiency")]);
    let mut rows = Vec::new();
    for series in &grid.series {
        let each = |place: &CellRuns| {
            Some(place.capacity().filter(|_| !place.is_lower_bound())?.value / f64::from(place.count?))
        };
        let first = series.places.iter().find_map(each);
        for place in &series.places {
            let mut row = names(grid, series, place);
            let share = each(place).zip(first).filter(|(_, first)| *first > 0.0);
            row.push(each(place).map_or_else(|| "–".to_owned(), rate));
            row.push(share.map_or_else(|| "–".to_owned(), |(each, first)| format!("{:.0} %", 100.0 * each / first)));
            rows.push(row);
        }
    }
    Table { caption: format!("Capacity per {unit}"), columns, rows }
}

/// Compares each value of a parameter with its first value, at the same replica count and with all else equal.
fn compared(page: &mut Page, grid: &Grid) {
    let mut columns = named(grid);
    columns.extend([words("Compared with"), number("Ratio"), number("Interval"), words("Throughput is")]);
    let mut rows = Vec::new();
    for (_, series, first) in grid.pairs() {
        for place in &series.places {
            let Some(base) = first.places.iter().find(|base| base.count == place.count) else { continue };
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

fn laws(page: &mut Page, grid: &Grid, fits: &[Option<Fit>], unit: &str) {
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
        page.text(&format!(
            "N {unit}s sustain λN / (1 + σ(N−1) + κN(N−1)). The fit describes the measured range; do not extrapolate."
        ));
        let columns = vec![
            words("With"),
            number(format!("λ: throughput of one {unit}")),
            number("σ: contention"),
            number("κ: coherency"),
        ];
        page.table(&Table { caption: "Coefficients".to_owned(), columns, rows });
    });
}
