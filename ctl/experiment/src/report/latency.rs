//! Report section on the latency and throughput at each rate or number of users.

use super::page::{Page, Table, number, words};
use crate::{
    answer::between,
    grid::Grid,
    levels::{Level, levels},
    number::{significant, time},
    plot::{Axis, Mark, Name, Plot, Point, Scale},
    record::Experiment,
    run_stats::percentiles,
    statistics::Median,
};

const OPEN_LOOP: &str = "Latency is measured from the time at which a request should have been sent.";
const CLOSED_LOOP: &str = "A user waits for each response, so a slow service gets fewer requests.";

/// One line of a plot: a cell's name and its levels.
type Curve<'a> = (String, Vec<Level<'a>>);

/// The plots of several cells.
struct Figure<'a> {
    experiment: &'a Experiment,
    curves: Vec<Curve<'a>>,
    /// ` with shop:2`, if each series has its own figure.
    with: String,
    is_closed_loop: bool,
}

pub(super) fn write(page: &mut Page, experiment: &Experiment, grid: &Grid) {
    let table = table(experiment, grid, true);
    if table.rows.is_empty() {
        return;
    }
    let is_closed_loop = is_closed_loop(grid);
    page.heading(2, if is_closed_loop { "Throughput and latency by users" } else { "Latency by rate" });
    let caption = format!(
        "The medians of the runs, for the percentiles that they have enough requests for. {} A request that timed out counts \
         with its timeout.",
        if is_closed_loop { CLOSED_LOOP } else { OPEN_LOOP }
    );
    // Without an axis, each series has one cell, so all fit into one figure.
    for group in grid.series.chunks(if grid.axis.is_some() { 1 } else { grid.series.len() }) {
        let mut figure = Figure { experiment, curves: Vec::new(), with: String::new(), is_closed_loop };
        if group.len() < grid.series.len() {
            page.heading(3, &format!("With {}", group[0].name));
            figure.with = format!(" with {}", group[0].name);
        }
        for series in group {
            let name =
                |count| grid.axis.zip(count).map_or_else(|| series.name.clone(), |(axis, count)| axis.short(count));
            figure.curves.extend(series.places.iter().map(|place| (name(place.count), levels(place))));
        }
        page.figure(&figure.plots(), &caption);
    }
    if grid.is_measured() {
        page.folded("All rates as a table", |page| _ = page.table(&table));
    } else {
        page.table(&table);
    }
}

fn is_closed_loop(grid: &Grid) -> bool {
    grid.places().any(|(_, place)| levels(place).iter().any(Level::is_closed_loop))
}

/// The percentile of most interest: the first one in the limit, or p99.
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

impl Figure<'_> {
    fn levels(&self) -> impl Iterator<Item = &Level<'_>> {
        self.curves.iter().flat_map(|(_, levels)| levels)
    }

    /// The limit's percentile or else the highest that every point has, the median, and the throughput.
    fn plots(&self) -> Vec<Plot> {
        let (wanted, median) = (index(self.experiment, reported(self.experiment)), index(self.experiment, 50.0));
        let is_supported = |index: &usize| match self.experiment.limit {
            Some(_) => self.levels().any(|level| level.latency(*index).is_some()),
            None => self.levels().all(|level| level.latency(*index).is_some()),
        };
        let tail = (0..=wanted).rev().find(is_supported).filter(|tail| *tail != median);
        let mut plots: Vec<Plot> = tail.into_iter().chain([median]).filter_map(|index| self.latency(index)).collect();
        let name = "Responses per second";
        if let Some(throughput) = self.plot(name, |level| level.throughput(), |values| Axis::spanning(name, &values)) {
            plots.insert(if self.is_closed_loop { 0 } else { plots.len() }, throughput);
        }
        plots
    }

    fn latency(&self, index: usize) -> Option<Plot> {
        let percentile = percentiles(self.experiment)[index];
        let bound =
            self.experiment.limit.iter().flat_map(|limit| &limit.latency).find(|bound| bound.percentile == percentile);
        let (name, limit) = (format!("p{percentile} latency"), bound.map(|bound| bound.micros as f64));
        let mut plot = self.plot(
            &name,
            |level| level.latency(index),
            |values| Axis::latency(&name, values.into_iter().chain(limit)),
        )?;
        plot.marks.extend(limit.map(|y| Mark::Level { y, text: format!("limit {}", time(y)) }));
        Some(plot)
    }

    /// `None` if no level has a value.
    fn plot(
        &self,
        what: &str,
        value: impl Fn(&Level) -> Option<Median>,
        axis: impl Fn(Vec<f64>) -> Axis,
    ) -> Option<Plot> {
        // With a single load, the cells stand side by side.
        let has_one_load = self.levels().zip(self.levels().skip(1)).all(|(a, b)| a.load == b.load);
        let (mut marks, mut names, mut heights) = (Vec::new(), Vec::new(), Vec::new());
        for (style, (name, levels)) in self.curves.iter().enumerate() {
            let known: Vec<(&Level, Median)> = levels.iter().filter_map(|level| Some((level, value(level)?))).collect();
            let position = |(level, median): &(&Level, Median)| {
                (if has_one_load { style as f64 } else { level.load }, median.value)
            };
            marks.push(Mark::Line { style, points: known.iter().map(position).map(Some).collect() });
            for point @ (_, median) in &known {
                let interval = median.interval.map(|interval| (interval.low, interval.high));
                heights.extend(interval.map_or([median.value; 2], Into::into));
                marks.push(Mark::Point { style, at: position(point), kind: Point::Median(interval), aside: 0.0 });
            }
            names.extend(known.last().filter(|_| !name.is_empty() && !has_one_load).map(|end| Name {
                style,
                text: name.clone(),
                at: position(end),
            }));
            // The labels of neighbouring points would overlap.
            let worst = known.iter().max_by(|a, b| a.0.failed_fraction().total_cmp(&b.0.failed_fraction()));
            let failed = worst.and_then(|point| Some((point, point.0.failure_label()?)));
            let overloaded =
                known.iter().find(|(level, _)| level.is_overloaded()).map(|point| (point, "overloaded".to_owned()));
            marks.extend(failed.or(overloaded).map(|(point, text)| Mark::Note { at: position(point), text }));
        }
        let (by, across) =
            if self.is_closed_loop { ("users", "Users") } else { ("rate", "Offered requests per second") };
        let title = format!("{what} by {by}{}; the table below has the values", self.with);
        let x = if has_one_load {
            let ticks = self.curves.iter().enumerate().map(|(index, (name, _))| (index as f64, name.clone())).collect();
            Axis { name: format!("At {}", self.levels().next()?.name()), scale: Scale::Slots(self.curves.len()), ticks }
        } else {
            Axis::counting(across, self.levels().map(|level| level.load).fold(0.0, f64::max))
        };
        (!heights.is_empty()).then(|| Plot { title, x, y: axis(heights), marks, names, low: true })
    }
}

/// A percentile for which no step has enough requests gets no column.
pub(super) fn table(experiment: &Experiment, grid: &Grid, with_intervals: bool) -> Table {
    let named = |(series, place)| levels(place).into_iter().map(move |level| (grid.name(series, place), level));
    let levels: Vec<(String, Level)> = grid.places().flat_map(named).collect();
    let is_known = |(index, _): &(usize, f64)| levels.iter().any(|(_, level)| level.latency(*index).is_some());
    let percentiles: Vec<(usize, f64)> = percentiles(experiment).into_iter().enumerate().filter(is_known).collect();
    let mut columns = vec![words("Configuration")];
    columns.extend(
        [if is_closed_loop(grid) { "Users" } else { "Offered/s" }, "Completed/s", "Failed", "Mean"].map(number),
    );
    columns.extend(percentiles.iter().map(|(_, percentile)| number(format!("p{percentile}"))).chain([words("Note")]));
    let row = |(name, level): &(String, Level)| {
        let shown = |median: Median| Median { interval: median.interval.filter(|_| with_intervals), ..median };
        let throughput = level.throughput().map(shown).map(|median| significant(median.value) + &between(&median));
        let mean = level.median(|step| step.requests.mean).map(shown).map(|median| match median.interval {
            Some(interval) => format!("{} ({} to {})", time(median.value), time(interval.low), time(interval.high)),
            None => time(median.value),
        });
        let latencies = percentiles.iter().map(|(index, _)| level.latency_text(*index));
        let values = [throughput, level.failed_percent(), mean].into_iter().chain(latencies);
        let mut row = vec![name.clone(), significant(level.load)];
        row.extend(values.map(|value| value.unwrap_or_else(|| "–".to_owned())));
        row.push(if level.is_overloaded() { "overloaded" } else { "" }.to_owned());
        row
    };
    Table { caption: "Medians over the runs".to_owned(), columns, rows: levels.iter().map(row).collect() }
}
