//! Report section on the latency and throughput at each rate or number of users.

use std::collections::BTreeSet;

use super::{
    capacity::across,
    page::{Page, Table, number, words},
};
use crate::{
    answer::between,
    grid::{Grid, Scaled, Series},
    levels::{Level, levels},
    number::{significant, time},
    plot::{Axis, Mark, Name, Plot, Point, Scale},
    record::Experiment,
    run_stats::percentiles,
    statistics::Median,
    steady_state::{advised_seconds, step_text},
};

const OPEN_LOOP: &str = "Latency is measured from the time at which a request should have been sent.";
const CLOSED_LOOP: &str = "A user waits for each response, so a slow service gets fewer requests.";
const HOW_RUNS_ARE_COMBINED: &str =
    "The table has the medians of the runs, but “Failed” counts the requests of all runs.";

/// One line of a plot: its name, and its levels with their horizontal positions.
type Curve<'a> = (String, Vec<(f64, Level<'a>)>);

/// The plots of several cells.
struct Figure<'a> {
    experiment: &'a Experiment,
    curves: Vec<Curve<'a>>,
    x: Axis,
    /// The end of the plots' titles: `rate with shop:2`.
    by: String,
    /// Whether the report's scaling curve already shows these throughputs.
    has_scaling_curve: bool,
    /// Whether single runs get marks. They show the spread where the runs are too few for an interval.
    shows_runs: bool,
    is_closed_loop: bool,
}

pub(super) fn write(page: &mut Page, experiment: &Experiment, grid: &Grid) {
    let table = table(experiment, grid, true);
    if table.rows.is_empty() {
        return;
    }
    let is_closed_loop = is_closed_loop(grid);
    let mut caption = format!(
        "The medians of the runs, for the percentiles that they have enough requests for. {} A request that timed out counts \
         with its timeout.",
        if is_closed_loop { CLOSED_LOOP } else { OPEN_LOOP }
    );
    if grid.places().any(|(_, place)| levels(place).iter().any(Level::is_overloaded)) {
        caption.push_str(" At a hollow mark, the stack was overloaded.");
    }
    let has_one_load = grid.places().all(|(_, place)| levels(place).len() <= 1);
    let axis = grid.axis.filter(|axis| has_one_load || axis.unit().is_some());
    if let Some(axis) = axis {
        let load = if grid.is_measured() { "its own capacity" } else { "its highest load" };
        page.heading(2, &format!("Latency by {}", axis.title()));
        let caption = format!("Each configuration is at {load}, and each faint mark is one run. {caption}");
        page.figure(&Figure::by_axis(experiment, grid, axis).plots(), &caption);
    }
    if axis.is_none() && table.rows.len() == 1 {
        page.heading(2, "Throughput and latency").text(if is_closed_loop { CLOSED_LOOP } else { OPEN_LOOP });
    } else if axis.is_none() || !has_one_load {
        page.heading(2, if is_closed_loop { "Throughput and latency by users" } else { "Latency by rate" });
        // Without an axis, each series has one cell, so all fit into one figure.
        for group in grid.series.chunks(if grid.axis.is_some() { 1 } else { grid.series.len() }) {
            let mut figure = Figure::by_load(experiment, grid, group);
            if group.len() < grid.series.len() {
                page.heading(3, &format!("With {}", group[0].name));
                figure.by += &format!(" with {}", group[0].name);
            }
            page.figure(&figure.plots(), &caption);
        }
    }
    let write_table = |page: &mut Page| _ = page.table(&table).special("quiet", HOW_RUNS_ARE_COMBINED);
    if grid.is_measured() { _ = page.folded("All rates as a table", write_table) } else { write_table(page) }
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

impl<'a> Figure<'a> {
    /// One line for each series. A cell is shown at its capacity, or else at its highest load.
    fn by_axis(experiment: &'a Experiment, grid: &'a Grid<'a>, axis: Scaled) -> Self {
        let level = |place| if grid.is_measured() { Some(Level::deciding(place)) } else { levels(place).pop() };
        let curves = grid.series.iter().map(|series| {
            let points = series.places.iter().filter_map(|place| place.count.zip(level(place)));
            let points = points.filter(|(_, level)| !level.steps.is_empty());
            (series.name.clone(), points.collect())
        });
        Self {
            experiment,
            curves: curves.collect(),
            x: across(experiment, grid),
            by: axis.title(),
            has_scaling_curve: axis.unit().is_some(),
            shows_runs: true,
            is_closed_loop: is_closed_loop(grid),
        }
    }

    /// One line for each cell. With a single load, the cells stand side by side.
    fn by_load(experiment: &'a Experiment, grid: &Grid, group: &[Series<'a>]) -> Self {
        let mut curves: Vec<Curve> = Vec::new();
        for series in group {
            for place in &series.places {
                let name =
                    grid.axis.zip(place.count).map_or_else(|| series.name.clone(), |(axis, count)| axis.short(count));
                curves.push((name, levels(place).into_iter().map(|level| (level.load, level)).collect()));
            }
        }
        let is_closed_loop = is_closed_loop(grid);
        let (by, name) = if is_closed_loop { ("users", "Users") } else { ("rate", "Offered requests per second") };
        let points = || curves.iter().flat_map(|(_, points)| points);
        let mut x = Axis::counting(name, points().map(|(load, _)| *load).fold(0.0, f64::max));
        if let Some((first, level)) = points().next()
            && points().all(|(load, _)| load == first)
        {
            x = Axis { name: format!("At {}", level.name()), scale: Scale::Slots(curves.len()), ticks: Vec::new() };
            for (slot, (name, points)) in curves.iter_mut().enumerate() {
                x.ticks.push((slot as f64, std::mem::take(name)));
                points.iter_mut().for_each(|(position, _)| *position = slot as f64);
            }
        }
        Self { experiment, curves, x, by: by.to_owned(), has_scaling_curve: false, shows_runs: false, is_closed_loop }
    }

    fn levels(&self) -> impl Iterator<Item = &Level<'_>> {
        self.curves.iter().flat_map(|(_, points)| points).map(|(_, level)| level)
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
        if !self.has_scaling_curve
            && let Some(throughput) =
                self.plot(name, |level| level.throughput(), |values| Axis::spanning(name, &values))
        {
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
        let (mut marks, mut names, mut heights) = (Vec::new(), Vec::new(), Vec::new());
        for (style, (name, points)) in self.curves.iter().enumerate() {
            let mut known = Vec::new();
            for (x, level) in points {
                let Some(median) = value(level) else { continue };
                let at = (*x, median.value);
                let interval = median.interval.map(|interval| (interval.low, interval.high));
                heights.extend(interval.map_or([median.value; 2], Into::into));
                for step in level.steps.iter().filter(|_| self.shows_runs) {
                    let Some(run) = value(&Level::new(vec![step])) else { continue };
                    heights.push(run.value);
                    marks.push(Mark::Point { style, at: (*x, run.value), kind: Point::Run, aside: -9.0 });
                }
                marks.push(Mark::Point { style, at, kind: Point::Median(interval), aside: 0.0 });
                if level.is_overloaded() {
                    marks.push(Mark::Point { style, at, kind: Point::Overloaded, aside: 0.0 });
                }
                known.push((at, level));
            }
            marks.insert(0, Mark::Line { style, points: known.iter().map(|(at, _)| Some(*at)).collect() });
            if !name.is_empty() {
                names.extend(known.last().map(|(at, _)| Name { style, text: name.clone(), at: *at }));
            }
            // The labels of neighbouring points would overlap.
            if let Some((at, worst)) =
                known.iter().max_by(|a, b| a.1.failed_fraction().total_cmp(&b.1.failed_fraction()))
            {
                marks.extend(worst.failure_label().map(|text| Mark::Note { at: *at, text }));
            }
        }
        let title = format!("{what} by {}; the table below has the values", self.by);
        (!heights.is_empty()).then(|| Plot { title, x: self.x.clone(), y: axis(heights), marks, names, low: true })
    }
}

/// The services whose replicas differ between or within the steps, other than as `vary` says.
fn changing_services<'a>(experiment: &Experiment, levels: &[(String, Level<'a>)]) -> BTreeSet<&'a String> {
    let steps = || levels.iter().flat_map(|(_, level)| level.steps.iter().copied());
    let mut services: BTreeSet<&String> = steps().flat_map(|step| step.replicas.keys()).collect();
    services.retain(|service| {
        if experiment.vary.iter().any(|varied| varied.scaled_service() == Some(service.as_str())) {
            return steps().any(|step| !step.is_steady(service));
        }
        steps().flat_map(|step| step.counts(service).concat()).collect::<BTreeSet<u32>>().len() > 1
    });
    services
}

/// A percentile for which no step has enough requests gets no column.
pub(super) fn table(experiment: &Experiment, grid: &Grid, with_intervals: bool) -> Table {
    let (mut named, mut notes) = (Vec::new(), Vec::new());
    for (series, place) in grid.places() {
        for level in levels(place) {
            notes.push(match advised_seconds(place, &level) {
                Some(seconds) => format!("too short: needs step {}", step_text(seconds)),
                None if level.is_overloaded() => "overloaded".to_owned(),
                None => String::new(),
            });
            named.push((grid.name(series, place), level));
        }
    }
    let levels = named;
    let is_known = |(index, _): &(usize, f64)| levels.iter().any(|(_, level)| level.latency(*index).is_some());
    let percentiles: Vec<(usize, f64)> = percentiles(experiment).into_iter().enumerate().filter(is_known).collect();
    let mut columns = vec![words("Configuration")];
    columns.extend(
        [if is_closed_loop(grid) { "Users" } else { "Offered/s" }, "Completed/s", "Failed", "Mean"].map(number),
    );
    columns.extend(percentiles.iter().map(|(_, percentile)| number(format!("p{percentile}"))));
    let services = changing_services(experiment, &levels);
    columns.extend(services.iter().map(|service| number(format!("Replicas of {service}"))).chain([words("Note")]));
    let row = |((name, level), note): (&(String, Level), String)| {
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
        row.extend(services.iter().map(|service| level.replicas_text(service).unwrap_or_else(|| "–".to_owned())));
        row.push(note);
        row
    };
    Table { caption: "Medians over the runs".to_owned(), columns, rows: levels.iter().zip(notes).map(row).collect() }
}
