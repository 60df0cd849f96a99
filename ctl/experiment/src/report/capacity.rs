//! Report section on the capacity or a metric, for each value on the axis and of the other varied parameters.

use super::page::{Page, Table, number, words};
use crate::{
    Best, Experiment, Kind, Metric, Scaling,
    answer::{between, within},
    grid::{CellRuns, Grid, Scaled, Series},
    levels::Level,
    number::{capitalized, percent, rate, significant, times},
    plot::{Axis, Mark, Name, Plot, Point, Scale},
    run_stats::RunStats,
    speedup::{Speedup, offered_ceiling, speedups, superlinear_hint},
    statistics::{Difference, Fit, Ratio},
};

/// Number of line segments in the fitted curve.
const CURVE: u32 = 48;
/// The law has three parameters, so it would pass through any three points.
const MIN_FITTED_COUNTS: usize = 4;
/// A fit is shown only if it is within this fraction of every median.
const MAX_FIT_ERROR: f64 = 0.05;
/// The ideal line ends at this multiple of the highest median, so that the measured curve stays readable.
const MAX_IDEAL_HEIGHT: f64 = 2.5;

/// `is_main`: whether this is the experiment's main result, which is taken for a throughput if higher is better.
pub(super) fn write(page: &mut Page, experiment: &Experiment, grid: &Grid, is_main: bool) {
    if !grid.is_measured() {
        return;
    }
    let is_throughput = is_main && grid.best() == Best::High && experiment.scaling.is_none();
    let unit = grid.axis.and_then(Scaled::unit).filter(|_| is_throughput);
    let fits: Vec<_> = grid.series.iter().map(|series| unit.and_then(|_| fit(series, experiment.seed))).collect();
    page.heading(2, &grid.axis.map_or_else(|| subject(grid), |axis| format!("{} by {}", subject(grid), axis.title())));
    let is_scaling_curve = is_main && grid.axis.and_then(Scaled::unit).is_some();
    let scaling = is_scaling_curve.then(|| experiment.scaling.unwrap_or(Scaling::Strong));
    if grid.places().any(|(_, place)| place.median().is_some()) {
        let ideal = scaling.map(|scaling| speedup_marks(grid, scaling)).unwrap_or_default();
        let caption = explanation(grid, &fits, !ideal.is_empty());
        page.figure(
            &[Plot { low: !is_main || grid.places().count() == 1, ..plot(experiment, grid, &fits, ideal, false) }],
            &caption,
        );
    }
    page.table(&table(grid, scaling));
    compared(page, grid);
    let has_efficiency = |place: &&CellRuns| place.median().is_some() && offered_ceiling(place).is_none();
    let scales = grid.series.iter().any(|series| series.places.iter().filter(has_efficiency).count() > 1);
    if let Some(unit) = unit.filter(|_| scales) {
        page.heading(2, &format!("{} per {unit}", subject(grid)));
        let caption =
            format!("A flat line would mean linear scaling: each added {unit} sustains as much as the first.");
        page.figure(&[plot(experiment, grid, &fits, Vec::new(), true)], &caption);
        per_unit(page, grid, unit);
        laws(page, grid, &fits, unit);
    }
}

fn subject(grid: &Grid) -> String {
    grid.metric.as_ref().map_or_else(|| "Capacity".to_owned(), Metric::title)
}

fn fit(series: &Series, seed: u64) -> Option<Fit> {
    // Below saturation, the throughput is the offered rate, which says nothing about contention.
    let has_idle_replicas = |(_, place): (f64, &CellRuns)| {
        matches!(place.kind, Kind::Rates | Kind::Stages) && !Level::deciding(place).is_overloaded()
    };
    if series.measured().count() < MIN_FITTED_COUNTS || series.measured().any(has_idle_replicas) {
        return None;
    }
    let runs = series.measured().flat_map(|(count, place)| place.values().into_iter().map(move |rate| (count, rate)));
    let curve = curve(series);
    let fit = Fit::new(&runs.collect::<Vec<_>>(), &curve, seed)?;
    let medians: Vec<(f64, f64)> =
        series.measured().filter_map(|(count, place)| Some((count, place.median()?.value))).collect();
    let is_close = medians.iter().all(|(count, median)| (fit.law.at(*count) / median - 1.0).abs() <= MAX_FIT_ERROR);
    let has_false_peak =
        medians.is_sorted_by_key(|(_, median)| *median) && !curve.is_sorted_by_key(|count| fit.law.at(*count));
    (is_close && !has_false_peak).then_some(fit)
}

/// The ideal line of the first series and, if there is no other, the speed-up at each count.
fn speedup_marks(grid: &Grid, scaling: Scaling) -> Vec<Mark> {
    let Some(series) = grid.series.first() else { return Vec::new() };
    let speedups = speedups(series, scaling, grid.best());
    let position = |cell: &Speedup| Some((cell.count, cell.place.median()?.value));
    let first = speedups.first().filter(|first| offered_ceiling(first.place).is_none());
    let Some((lowest, baseline)) = first.and_then(position) else { return Vec::new() };
    let ideal = |count: f64| match (grid.best(), scaling) {
        (Best::High, _) => (count, baseline * count / lowest),
        (Best::Low, Scaling::Strong) => (count, baseline * lowest / count),
        (Best::Low, Scaling::Weak) => (count, baseline),
    };
    let highest = speedups.iter().filter_map(position).map(|(_, median)| median).fold(0.0, f64::max);
    let top = ceiling(grid).unwrap_or(MAX_IDEAL_HEIGHT * highest).max(baseline);
    let points = curve(series).into_iter().map(ideal).filter(|(_, value)| *value <= top);
    let mut marks = vec![Mark::Ideal { points: points.collect() }];
    if grid.series.len() == 1 {
        for cell in &speedups[1..] {
            marks.extend(position(cell).map(|at| Mark::Label { at, text: format!("{}×", times(cell.speedup.value)) }));
        }
    }
    marks
}

/// The offered load, if it caps the throughput of any cell.
fn ceiling(grid: &Grid) -> Option<f64> {
    grid.places().filter_map(|(_, place)| offered_ceiling(place)).reduce(f64::max)
}

/// The x values of the fitted curve. They span only the counts that have a result, to avoid extrapolating.
fn curve(series: &Series) -> Vec<f64> {
    let (Some((first, _)), Some((last, _))) = (series.measured().next(), series.measured().next_back()) else {
        return Vec::new();
    };
    (0..=CURVE).map(|at| first + (last - first) * f64::from(at) / f64::from(CURVE)).collect()
}

fn plot(experiment: &Experiment, grid: &Grid, fits: &[Option<Fit>], mut marks: Vec<Mark>, each: bool) -> Plot {
    let share = |replicas: f64| if each { replicas } else { 1.0 };
    let mut lines = Vec::new();
    let mut names = Vec::new();
    let mut extent = Vec::new();
    if let Some(Mark::Ideal { points }) = marks.first() {
        extent.extend(points.iter().map(|(_, value)| *value));
    }
    for (style, (series, fit)) in grid.series.iter().zip(fits).enumerate() {
        // Offset the series horizontally so that they do not overlap at the same replica count.
        let aside = if grid.axis.is_some() { (style as f64 - (grid.series.len() - 1) as f64 / 2.0) * 7.0 } else { 0.0 };
        let curve = curve(series);
        if let Some(Fit { law, band }) = fit {
            let tops = curve.iter().map(|x| law.at(*x) / share(*x));
            extent.extend(tops.chain(band.iter().zip(&curve).map(|(band, x)| band.high / share(*x))));
            let places = band.iter().zip(&curve).map(|(band, x)| (*x, band.low / share(*x), band.high / share(*x)));
            lines.extend((!band.is_empty()).then(|| Mark::Band { style, points: places.collect() }));
            let line = curve.iter().map(|x| (*x, law.at(*x) / share(*x))).collect();
            lines.push(Mark::Fit { style, points: line });
        }
        let mut medians = Vec::new();
        for place in series.places.iter().filter(|place| !each || offered_ceiling(place).is_none()) {
            // In a comparison, one of the experiments may not have varied the replica count.
            let Some(x) = (if grid.axis.is_some() { place.count } else { Some(style as f64) }) else {
                continue;
            };
            let Some(share) = Some(share(x)).filter(|share| *share > 0.0) else { continue };
            let mut heights = Vec::new();
            for run in place.trusted() {
                let Some(y) = place.value(run).map(|value| value / share) else { continue };
                let kind = if run.is_lower_bound() { Point::AtLeast } else { Point::Run };
                // Spread out runs with equal values so that each stays visible.
                let alike = heights.iter().filter(|height| **height == y).count();
                heights.push(y);
                marks.push(Mark::Point { style, at: (x, y), kind, aside: aside - 9.0 - 5.0 * alike as f64 });
            }
            extent.extend(heights);
            if let Some(median) = place.median() {
                let interval = median.interval.map(|within| (within.low / share, within.high / share));
                extent.extend(interval.map(|(_, high)| high));
                let at = (x, median.value / share);
                marks.push(Mark::Point { style, at, kind: Point::Median(interval), aside });
                marks.extend(place.is_lower_bound().then_some(Mark::Point { style, at, kind: Point::AtLeast, aside }));
                marks.extend(Level::deciding(place).failure_label().map(|text| Mark::Note { at, text }));
                medians.push(at);
            }
        }
        if grid.axis.is_some() && medians.len() > 1 {
            lines.push(Mark::Line { style, points: medians.iter().copied().map(Some).collect() });
        }
        if let (Some(at), Some(_), false) = (medians.last().copied(), grid.axis, series.name.is_empty()) {
            names.push(Name { style, text: series.name.clone(), at });
        }
    }
    for y in grid.metric.iter().filter(|_| !each).flat_map(|metric| [metric.min, metric.max]).flatten() {
        extent.push(y);
        marks.push(Mark::Level { y, text: format!("limit {}", significant(y)) });
    }
    if let Some(y) = ceiling(grid).filter(|_| !each) {
        extent.push(y);
        marks.push(Mark::Level { y, text: "offered load".to_owned() });
    }
    lines.extend(marks);
    let per = grid.axis.filter(|_| each).and_then(Scaled::unit).map(|unit| format!(" per {unit}")).unwrap_or_default();
    let by = grid.axis.map(|axis| format!(", by {}", axis.title())).unwrap_or_default();
    Plot {
        title: format!("{}{per}{by}; the table below has the values", grid.title()),
        x: across(experiment, grid),
        y: Axis::spanning(grid.title() + &per, &extent),
        marks: lines,
        names,
        low: each,
    }
}

pub(super) fn across(experiment: &Experiment, grid: &Grid) -> Axis {
    let Some(axis) = grid.axis else {
        let ticks = grid.series.iter().enumerate().map(|(at, series)| (at as f64, series.name.clone()));
        let varied = experiment.vary.iter().filter(|varied| varied.values.len() > 1);
        let name = varied.map(|varied| varied.name.as_str()).collect::<Vec<_>>().join(", ");
        return Axis { name, scale: Scale::Slots(grid.series.len()), ticks: ticks.collect() };
    };
    let counts = axis.counts();
    let most = counts.last().copied().unwrap_or(1.0);
    // The marks of single runs are left of their median.
    let from = match counts.first() {
        Some(0.0) => -0.06 * most,
        // From zero, values such as 8080 and 8081 would be one point.
        Some(&least) if least > 0.8 * most && least < most => least - 0.2 * (most - least),
        _ => 0.0,
    };
    Axis {
        name: capitalized(&axis.title()),
        scale: Scale::Linear { from, to: most + 0.03 * (most - from) },
        ticks: counts.into_iter().map(|count| (count, axis.label(count))).collect(),
    }
}

/// Explains the marks that the plot has, and no others.
fn explanation(grid: &Grid, fits: &[Option<Fit>], has_ideal: bool) -> String {
    let (run, steps) = match grid.places().next().map(|(_, place)| place.kind) {
        Some(Kind::Rates | Kind::Users) => ("one run at its highest load", ""),
        Some(Kind::Stages) => ("one run in its highest stage", ""),
        Some(Kind::Own) => ("one run", ""),
        _ => (
            "the highest throughput that a run sustained within the limit",
            "; because rates rise in steps, it extends to the next step",
        ),
    };
    let mut text = format!("Each faint mark is {run}, each solid one the median of its runs.");
    let medians = grid.places().filter_map(|(_, place)| place.median());
    if let Some(confidence) = medians.filter(|it| it.interval.is_some()).map(|it| it.confidence).min_by(f64::total_cmp)
    {
        text.push_str(&format!(
            " A bar is the median's confidence interval, at {} % or more{steps}.",
            (confidence * 100.0).floor()
        ));
    }
    if grid.places().any(|(_, place)| place.trusted().any(RunStats::is_lower_bound)) {
        text.push_str(
            " An arrow is a lower bound: at higher rates, the generator's lateness may have caused the misses.",
        );
    }
    match &grid.series[..] {
        [_] if has_ideal => {
            text.push_str(" The dotted line is ideal scaling, and the labels are the measured speed-ups.")
        }
        [first, ..] if has_ideal => text.push_str(&format!(" The dotted line is ideal scaling with {}.", first.name)),
        _ => {}
    }
    if ceiling(grid).is_some() {
        text.push_str(" The offered load is the measured one, because arrivals are random. Counts that reach it have no efficiency.");
    }
    if fits.iter().flatten().next().is_some() {
        text.push_str(" The dashed line is the Universal Scalability Law fitted to the runs");
        let banded = fits.iter().flatten().any(|fit| !fit.band.is_empty());
        text.push_str(if banded { "; the band is its bootstrap confidence band." } else { "." });
    }
    text
}

/// The columns that identify a cell.
fn named(grid: &Grid) -> Vec<super::page::Column> {
    let series = grid.series.iter().any(|series| !series.name.is_empty()).then(|| words("With"));
    let replicas = grid.axis.map(|axis| number(axis.column()));
    let named: Vec<_> = series.into_iter().chain(replicas).collect();
    if named.is_empty() { vec![words("Subject")] } else { named }
}

fn names(grid: &Grid, series: &Series, place: &CellRuns) -> Vec<String> {
    let with = grid.series.iter().any(|series| !series.name.is_empty()).then(|| series.name.clone());
    let replicas = grid.axis.map(|axis| place.count.map(|count| axis.label(count)).unwrap_or_default());
    let names: Vec<_> = with.into_iter().chain(replicas).collect();
    if names.is_empty() { vec!["The stack".to_owned()] } else { names }
}

fn table(grid: &Grid, scaling: Option<Scaling>) -> Table {
    let mut columns = named(grid);
    let has_intervals = grid.places().any(|(_, place)| place.median().is_some_and(|it| it.interval.is_some()));
    columns.push(number(grid.title()));
    columns.extend(has_intervals.then(|| number("Confidence interval")));
    columns.extend(scaling.map(|scaling| number(capitalized(scaling.speedup_name()))));
    let has_requests = grid.metric.is_none();
    columns.extend(["Offered", "Failed"].map(number).into_iter().filter(|_| has_requests));
    columns.extend([number("Valid runs"), number("Excluded")]);
    let row = |(series, place): (&Series, &CellRuns)| {
        let excluded = place.runs.iter().filter(|run| run.kind == place.kind && !run.doubts.is_empty()).count();
        let trusted = place.values().len();
        let interval = place.median().map(|median| between(&median)).unwrap_or_default();
        let mut row = names(grid, series, place);
        row.push(place.median_text().unwrap_or_else(|| "–".to_owned()));
        row.extend(has_intervals.then(|| interval.trim_matches([' ', '(', ')']).to_owned()));
        if let Some(scaling) = scaling {
            let cell = speedups(series, scaling, grid.best()).into_iter().find(|cell| Some(cell.count) == place.count);
            row.push(cell.map_or_else(|| "–".to_owned(), |cell| times(cell.speedup.value)));
        }
        if has_requests {
            let level = Level::deciding(place);
            row.extend(
                [level.offered().map(rate), level.failed_percent()].map(|text| text.unwrap_or_else(|| "–".to_owned())),
            );
        }
        row.extend([trusted.to_string(), excluded.to_string()]);
        row
    };
    Table { caption: subject(grid), columns, rows: grid.places().map(row).collect() }
}

fn per_unit(page: &mut Page, grid: &Grid, unit: &str) {
    let mut efficiencies = Vec::new();
    let mut columns = named(grid);
    columns.extend([number(format!("{} per {unit}", grid.title())), number("Efficiency")]);
    let mut rows = Vec::new();
    for series in &grid.series {
        let each = |place: &CellRuns| {
            let median = place.median().filter(|_| !place.is_lower_bound() && offered_ceiling(place).is_none())?;
            Some(median.value / place.count.filter(|count| *count > 0.0)?)
        };
        let first = series.places.iter().find_map(each);
        for place in &series.places {
            let mut row = names(grid, series, place);
            let share = each(place).zip(first).filter(|(_, first)| *first > 0.0);
            row.push(each(place).map_or_else(|| "–".to_owned(), significant));
            efficiencies.extend(share.map(|(each, first)| each / first));
            row.push(share.map_or_else(|| "–".to_owned(), |(each, first)| format!("{:.0} %", 100.0 * each / first)));
            rows.push(row);
        }
    }
    page.table(&Table { caption: format!("{} per {unit}", subject(grid)), columns, rows });
    if let Some(hint) = superlinear_hint(efficiencies) {
        page.special("note", &hint);
    }
}

/// Compares each value of a variable with its first value, at the same replica count and with all else equal.
fn compared(page: &mut Page, grid: &Grid) {
    let mut columns = named(grid);
    let verdict = if grid.metric.is_some() { "Result is" } else { "Throughput is" };
    columns.extend([words("Compared with"), number("Ratio"), number("Interval"), words(verdict)]);
    let mut rows = Vec::new();
    let mut compare = |series: &Series, place: &CellRuns, base: &CellRuns, name: String| {
        let row = |ratio| [names(grid, series, place), vec![name], ratio_cells(grid, &ratio).into()].concat();
        rows.extend(place.ratio(base).map(row));
    };
    if grid.axis.is_some_and(|axis| axis.unit().is_none()) {
        for (series, place) in grid.places().filter(|(series, place)| place.count != series.places[0].count) {
            compare(series, place, &series.places[0], grid.name(series, &series.places[0]));
        }
    }
    for (_, series, first) in grid.pairs() {
        for place in &series.places {
            let Some(base) = first.places.iter().find(|base| base.count == place.count) else { continue };
            compare(series, place, base, first.name.clone());
        }
    }
    page.section(3, &Table { caption: "Comparison".to_owned(), columns, rows });
}

/// The ratio, its confidence interval and the verdict.
pub(super) fn ratio_cells(grid: &Grid, ratio: &Ratio) -> [String; 3] {
    let verdict = match (ratio.verdict(), grid.metric.as_ref().map(|metric| metric.best)) {
        (Difference::More, None) => "more",
        (Difference::Less, None) => "less",
        (Difference::More, Some(Best::High)) | (Difference::Less, Some(Best::Low)) => "better",
        (Difference::More | Difference::Less, Some(_)) => "worse",
        (Difference::CannotTell, _) if ratio.interval.is_some() => "inconclusive",
        (Difference::CannotTell, _) => "inconclusive: too few runs",
    };
    [times(ratio.value), within(ratio).trim_matches([' ', '(', ')']).to_owned(), verdict.to_owned()]
}

fn laws(page: &mut Page, grid: &Grid, fits: &[Option<Fit>], unit: &str) {
    let fitted = grid.series.iter().zip(fits).filter_map(|(series, fit)| Some((series, fit.as_ref()?.law)));
    let rows: Vec<Vec<String>> = fitted
        .map(|(series, law)| {
            let name = if series.name.is_empty() { "All runs".to_owned() } else { series.name.clone() };
            vec![
                name,
                significant(law.one),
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
