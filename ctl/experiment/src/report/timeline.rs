//! A run's timeline: its requests, latency, metrics and replicas in each second, with the cluster's events.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;

use super::{
    latency,
    page::{Page, Table, number, words},
};
use crate::{
    Experiment,
    grid::Grid,
    number::{count, time},
    plot::{Axis, Mark, Name, Plot},
    run_stats::{Requests, RunStats, StepStats, percentiles},
};

/// Fraction of the seconds that may have too few requests for a percentile before a lower percentile is shown instead.
const MAX_MISSING_FRACTION: f64 = 0.2;

/// A section with the summary and the timeline of each selected run, in execution order.
pub(super) fn write_all(
    page: &mut Page,
    experiment: &Experiment,
    grid: &Grid,
    is_selected: fn(&RunStats) -> bool,
    heading: &str,
    summary: fn(&mut Page, &RunStats),
) {
    let mut runs = Vec::new();
    for (series, place) in grid.places() {
        let selected = place.runs.iter().filter(|run| is_selected(run));
        runs.extend(selected.map(|run| (format!("Run {}{}", run.number, grid.with(series, place)), *run)));
    }
    runs.sort_by_key(|(_, run)| run.number);
    if !runs.is_empty() {
        page.heading(2, heading);
    }
    // Repetitions mostly look alike, so each cell shows only its first run with the most failed requests.
    let shown = |cell: &Vec<String>| {
        let valid = runs.iter().map(|(_, run)| run).filter(|run| run.cell == *cell && run.doubts.is_empty());
        valid.rev().max_by_key(|run| run.requests().1).map(|run| run.number)
    };
    for (title, run) in &runs {
        let fill = |page: &mut Page| write(page, experiment, run, summary);
        if !run.doubts.is_empty() {
            page.folded(&format!("{title} (excluded)"), fill);
        } else if shown(&run.cell) == Some(run.number) {
            fill(page.heading(3, title));
        } else {
            page.folded(title, fill);
        }
    }
}

/// The run's seconds, each with its offset from the start of the measurement.
fn seconds(run: &RunStats) -> Vec<(f64, &Requests)> {
    let Some(first) = run.steps.first() else { return Vec::new() };
    let of = run.steps.iter().flat_map(|step| {
        let begun = since(first.begun, step.begun);
        step.seconds.iter().enumerate().map(move |(at, second)| (begun + at as f64, second))
    });
    of.collect()
}

pub(super) fn since(beginning: Timestamp, at: Timestamp) -> f64 {
    at.duration_since(beginning).as_secs_f64()
}

fn write(page: &mut Page, experiment: &Experiment, run: &RunStats, summary: fn(&mut Page, &RunStats)) {
    let seconds = seconds(run);
    let Some(first) = run.steps.first() else {
        page.text("Nothing was measured.");
        return;
    };
    // A custom load has replica counts, but no requests.
    let counted = first.replicas.values().map(Vec::len).fold(1, usize::max);
    let end = seconds.last().map_or(counted as f64, |(last, _)| 1.0 + last);
    let events: Vec<(f64, &str)> =
        run.events.iter().map(|event| (since(first.begun, event.at), event.text.as_str())).collect();
    let axis = Axis::seconds(end);
    // Events outside the measured period do not fit in the plots; the table still lists them.
    let moments = |named: bool| -> Vec<Mark> {
        let numbered = events.iter().enumerate().filter(|(_, (x, _))| (0.0..=end).contains(x));
        let text = |at: usize| if named { (at + 1).to_string() } else { String::new() };
        numbered.map(|(at, (x, event))| Mark::Moment { x: *x, text: text(at), event: (*event).to_owned() }).collect()
    };
    let percentile = percentile(experiment, &seconds);
    let mut plots = Vec::from_iter(users(first, axis.clone(), run.number));
    plots.push(requests(&seconds, axis.clone(), moments(true), run.number));
    plots.extend(service_metrics(run, &axis, &moments(seconds.is_empty())));
    plots.extend(replicas(run, axis.clone(), moments(seconds.is_empty())));
    plots.push(latencies(experiment, percentile, &seconds, axis, moments(false), run.number));
    let wanted = latency::reported(experiment);
    let caption = [
        (!events.is_empty()).then(|| "The dashed lines mark the numbered events below.".to_owned()),
        (percentiles(experiment)[percentile] != wanted)
            .then(|| format!("One second has too few requests to estimate p{wanted}.")),
    ];
    let caption = &caption.into_iter().flatten().collect::<Vec<_>>().join(" ");
    plots.retain(|plot| !plot.names.is_empty());
    if !plots.is_empty() {
        page.figure(&plots, caption);
    }
    summary(page, run);
    if !events.is_empty() {
        let rows = events.iter().enumerate();
        let rows = rows.map(|(at, (x, text))| vec![(at + 1).to_string(), format!("{x:.1}"), (*text).to_owned()]);
        let columns = vec![number("Event"), number("Second"), words("What happened")];
        page.table(&Table { caption: format!("Events of run {}", run.number), columns, rows: rows.collect() });
    }
    if seconds.is_empty() {
        return;
    }
    let caption = format!("Run {}, second by second", run.number);
    page.folded(&caption, |page| {
        page.table(&table(experiment, run, percentile, &seconds, caption.clone()));
    });
}

/// Index of the percentile to show: the limit's, or the highest lower one for which most seconds have enough requests.
fn percentile(experiment: &Experiment, seconds: &[(f64, &Requests)]) -> usize {
    let lacking = |at: usize| seconds.iter().filter(|(_, second)| second.latency[at].is_none()).count() as f64;
    let wanted = latency::index(experiment, latency::reported(experiment));
    (0..=wanted).rev().find(|at| lacking(*at) <= MAX_MISSING_FRACTION * seconds.len() as f64).unwrap_or(0)
}

/// `None` unless the stages give numbers of users.
fn users(step: &StepStats, x: Axis, run: u32) -> Option<Plot> {
    let y = Axis::counting("Users", step.users?.into());
    let (mut points, mut start) = (Vec::new(), 0.0);
    for stage in &step.stages {
        points.extend([Some((start, stage.from)), Some((start + stage.seconds, stage.to))]);
        start += stage.seconds;
    }
    let names = vec![Name { style: 2, text: "users".to_owned(), at: (start, step.stages.last()?.to) }];
    let title = format!("Users in each second of run {run}; the table below has the values");
    Some(Plot { title, x, y, marks: vec![Mark::Line { style: 2, points }], names, low: true })
}

fn requests(seconds: &[(f64, &Requests)], x: Axis, mut marks: Vec<Mark>, run: u32) -> Plot {
    let per_second = |count: fn(&Requests) -> Option<u64>| {
        seconds.iter().map(|(_, second)| count(second)).collect::<Option<Vec<_>>>()
    };
    let counts = [
        (7, "sent", per_second(|second| Some(second.sent))),
        (0, "completed", per_second(|second| second.completed)),
        (1, "failed", per_second(|second| Some(second.failed()))),
    ];
    let mut names = Vec::new();
    let mut most = 0.0;
    for (style, text, counts) in counts {
        let Some(counts) = counts else { continue };
        let points: Vec<(f64, f64)> =
            seconds.iter().zip(counts).map(|((at, _), count)| (at + 0.5, count as f64)).collect();
        most = points.iter().map(|at| at.1).fold(most, f64::max);
        names.extend(points.last().map(|at| Name { style, text: text.to_owned(), at: *at }));
        marks.push(Mark::Line { style, points: points.into_iter().map(Some).collect() });
    }
    Plot {
        title: format!("Successful and failed requests in each second of run {run}; the table below has the values"),
        x,
        y: Axis::counting("Requests per second", most),
        marks,
        names,
        low: true,
    }
}

fn latencies(
    experiment: &Experiment,
    percentile: usize,
    seconds: &[(f64, &Requests)],
    x: Axis,
    mut marks: Vec<Mark>,
    run: u32,
) -> Plot {
    let points: Vec<Option<(f64, f64)>> =
        seconds.iter().map(|(at, second)| Some((at + 0.5, second.latency[percentile]? as f64))).collect();
    let name = format!("p{}", percentiles(experiment)[percentile]);
    let y = Axis::latency(format!("{name} latency"), points.iter().flatten().map(|at| at.1));
    let end = points.iter().flatten().next_back().copied();
    marks.push(Mark::Line { style: 3, points });
    Plot {
        title: format!("{name} latency in each second of run {run}; the table below has the values"),
        x,
        y,
        marks,
        names: end.map(|at| Name { style: 3, text: name, at }).into_iter().collect(),
        low: true,
    }
}

/// A line with gaps.
type Points = Vec<Option<(f64, f64)>>;

/// Appends the values of a step's seconds. Each holds for its whole second.
fn extend_line(line: &mut Points, run: &RunStats, step: &StepStats, values: impl Iterator<Item = Option<f64>>) {
    let start = since(run.steps[0].begun, step.begun);
    if !line.is_empty() {
        line.push(None);
    }
    for (second, value) in values.enumerate() {
        line.extend([0.0, 1.0].map(|edge| Some((start + second as f64 + edge, value?))));
    }
}

/// One plot for each metric, because their units differ.
fn service_metrics(run: &RunStats, x: &Axis, events: &[Mark]) -> Vec<Plot> {
    let mut lines: BTreeMap<(&str, &str), Points> = BTreeMap::new();
    for step in &run.steps {
        for metric in &step.service_metrics {
            extend_line(
                lines.entry((&metric.service, &metric.name)).or_default(),
                run,
                step,
                metric.values.iter().copied(),
            );
        }
    }
    let mut plots = Vec::new();
    for ((service, name), points) in lines {
        let Some(&at) = points.iter().flatten().next_back() else { continue };
        plots.push(Plot {
            title: format!("{name} of {service} in each second of run {}; metrics.csv has the values", run.number),
            x: x.clone(),
            y: Axis::spanning(name, &Vec::from_iter(points.iter().flatten().map(|point| point.1))),
            marks: [events, &[Mark::Line { style: 2, points }]].concat(),
            names: vec![Name { style: 2, text: service.to_owned(), at }],
            low: true,
        });
    }
    plots
}

/// The services whose ready or wanted replicas changed, within a step or between two.
fn scaled_services(run: &RunStats) -> BTreeSet<&String> {
    let mut services = BTreeSet::from_iter(run.steps.iter().flat_map(|step| step.replicas.keys()));
    services.retain(|service| {
        let counts = Vec::from_iter(run.steps.iter().flat_map(|step| step.counts(service).concat()));
        counts.iter().min() != counts.iter().max()
    });
    services
}

/// `None` if no service changed its number of replicas.
fn replicas(run: &RunStats, x: Axis, mut marks: Vec<Mark>) -> Option<Plot> {
    let (mut names, mut most) = (Vec::new(), None);
    for (style, service) in (4..).zip(scaled_services(run)) {
        let (mut wanted, mut ready) = (Points::new(), Points::new());
        for step in &run.steps {
            for (line, counts) in [(&mut wanted, &step.wanted), (&mut ready, &step.replicas)] {
                let Some(counts) = counts.get(service) else { continue };
                extend_line(line, run, step, counts.iter().map(|count| count.map(f64::from)));
                most = most.max(counts.iter().flatten().max().copied());
            }
        }
        for (style, state, points) in [(7, "wanted", wanted), (style, "ready", ready)] {
            let Some(&at) = points.iter().flatten().next_back() else { continue };
            names.push(Name { style, text: format!("{service} {state}"), at });
            marks.push(Mark::Line { style, points });
        }
    }
    let mut y = Axis::counting("Replicas", f64::from(most?));
    y.ticks.retain(|(tick, _)| tick.fract() == 0.0);
    let title = format!("Replicas in each second of run {}; counts.csv has the values", run.number);
    Some(Plot { title, x, y, marks, names, low: true })
}

fn table(
    experiment: &Experiment,
    run: &RunStats,
    percentile: usize,
    seconds: &[(f64, &Requests)],
    caption: String,
) -> Table {
    let name = format!("p{}", percentiles(experiment)[percentile]);
    let mut columns = vec![number("Second"), number("Sent"), number("Completed"), number("Failed"), number(name)];
    let scaled = scaled_services(run);
    columns.extend(scaled.iter().map(|service| number(format!("Replicas of {service}"))));
    columns.push(words("Why they failed"));
    let row = |((at, second), (step, index)): (&(f64, &Requests), (&StepStats, usize))| {
        let latency = second.latency[percentile].map_or_else(|| "–".to_owned(), |micros| time(micros as f64));
        let mut row = vec![
            format!("{at:.0}"),
            count(second.sent),
            second.completed.map_or_else(|| "–".to_owned(), count),
            count(second.failed()),
            latency,
        ];
        let replicas = scaled.iter().map(|service| *step.replicas.get(*service)?.get(index)?);
        row.extend(replicas.map(|count| count.map_or_else(|| "–".to_owned(), |count| count.to_string())));
        row.push(second.reasons());
        row
    };
    let positions = run.steps.iter().flat_map(|step| (0..step.seconds.len()).map(move |index| (step, index)));
    Table { caption, columns, rows: seconds.iter().zip(positions).map(row).collect() }
}
