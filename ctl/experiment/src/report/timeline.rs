//! Report section with a per-second timeline of each fault run.

use jiff::Timestamp;

use super::{
    latency,
    page::{Page, Table, number, words},
};
use crate::{
    Experiment, Kind,
    grid::Grid,
    number::{count, rate, time},
    plot::{Axis, Mark, Name, Plot, Scale},
    run_stats::{Requests, RunStats, percentiles},
};

/// Fraction of the seconds that may have too few requests for a percentile before a lower percentile is shown instead.
const MAX_MISSING_FRACTION: f64 = 0.2;

pub(super) fn write(page: &mut Page, experiment: &Experiment, grid: &Grid) {
    let faulted = || {
        let places = grid.places();
        places.flat_map(|(series, place)| place.runs.iter().map(move |run| (series, place, *run)))
    };
    let mut runs: Vec<_> = faulted().filter(|(_, _, run)| run.kind == Kind::Faults).collect();
    if runs.is_empty() {
        return;
    }
    runs.sort_by_key(|(_, _, run)| run.number);
    page.heading(2, "Fault runs");
    for (series, place, run) in runs {
        page.heading(3, &format!("Run {}: {}", run.number, grid.name(series, place)));
        one(page, experiment, run);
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

fn since(beginning: Timestamp, at: Timestamp) -> f64 {
    at.duration_since(beginning).as_secs_f64()
}

fn one(page: &mut Page, experiment: &Experiment, run: &RunStats) {
    let seconds = seconds(run);
    let (Some(first), Some((last, _))) = (run.steps.first(), seconds.last()) else {
        page.text("Nothing was measured.");
        return;
    };
    let events: Vec<(f64, &str)> =
        run.events.iter().map(|event| (since(first.begun, event.at), event.text.as_str())).collect();
    let scale = Scale::Linear { from: 0.0, to: last + 1.0 };
    let (_, ticks) = Scale::from_zero(last + 1.0);
    let axis = |named: bool| Axis {
        name: if named { "Seconds".to_owned() } else { String::new() },
        scale,
        ticks: ticks.iter().filter(|tick| **tick <= last + 1.0).map(|tick| (*tick, rate(*tick))).collect(),
    };
    // Events outside the measured period do not fit in the plots; the table still lists them.
    let moments = |named: bool| -> Vec<Mark> {
        let numbered = events.iter().enumerate().filter(|(_, (x, _))| (0.0..=last + 1.0).contains(x));
        let text = |at: usize| if named { (at + 1).to_string() } else { String::new() };
        numbered.map(|(at, (x, _))| Mark::Moment { x: *x, text: text(at) }).collect()
    };
    let percentile = percentile(experiment, &seconds);
    page.figure(
        &[
            requests(&seconds, axis(false), moments(true), run.number),
            latencies(experiment, percentile, &seconds, axis(true), moments(false), run.number),
        ],
        "The dashed lines mark the numbered events below.",
    );
    if !events.is_empty() {
        let rows = events.iter().enumerate();
        let rows = rows.map(|(at, (x, text))| vec![(at + 1).to_string(), format!("{x:.1}"), (*text).to_owned()]);
        let columns = vec![number("Event"), number("Second"), words("What happened")];
        page.table(&Table { caption: format!("Events of run {}", run.number), columns, rows: rows.collect() });
    }
    let caption = format!("Run {}, second by second", run.number);
    page.folded(&caption, |page| {
        page.table(&table(experiment, percentile, &seconds, caption.clone()));
    });
}

/// Index of the percentile to show: the limit's, or the highest lower one for which most seconds have enough requests.
fn percentile(experiment: &Experiment, seconds: &[(f64, &Requests)]) -> usize {
    let lacking = |at: usize| seconds.iter().filter(|(_, second)| second.latency[at].is_none()).count() as f64;
    let wanted = latency::index(experiment, latency::reported(experiment));
    (0..=wanted).rev().find(|at| lacking(*at) <= MAX_MISSING_FRACTION * seconds.len() as f64).unwrap_or(0)
}

fn requests(seconds: &[(f64, &Requests)], x: Axis, mut marks: Vec<Mark>, run: u32) -> Plot {
    let good = |second: &Requests| second.sent.saturating_sub(second.failed());
    let counts: [(&str, Vec<u64>); 2] = [
        ("succeeded", seconds.iter().map(|(_, second)| good(second)).collect()),
        ("failed", seconds.iter().map(|(_, second)| second.failed()).collect()),
    ];
    let mut names = Vec::new();
    let mut most = 0.0;
    for (style, (text, counts)) in counts.into_iter().enumerate() {
        let points: Vec<(f64, f64)> =
            seconds.iter().zip(counts).map(|((at, _), count)| (at + 0.5, count as f64)).collect();
        most = points.iter().map(|at| at.1).fold(most, f64::max);
        names.extend(points.last().map(|at| Name { style, text: text.to_owned(), at: *at }));
        marks.push(Mark::Line { style, points: points.into_iter().map(Some).collect() });
    }
    let (scale, ticks) = Scale::from_zero(most);
    Plot {
        title: format!("Successful and failed requests in each second of run {run}; the table below has the values"),
        x,
        y: Axis {
            name: "Requests per second".to_owned(),
            scale,
            ticks: ticks.into_iter().map(|tick| (tick, rate(tick))).collect(),
        },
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
    let (scale, ticks) = Scale::logarithmic(points.iter().flatten().map(|at| at.1));
    let end = points.iter().flatten().next_back().copied();
    marks.push(Mark::Line { style: 3, points });
    Plot {
        title: format!("{name} latency in each second of run {run}; the table below has the values"),
        x,
        y: Axis {
            name: format!("{name} latency"),
            scale,
            ticks: ticks.into_iter().map(|tick| (tick, time(tick))).collect(),
        },
        marks,
        // Pad the label to about the width of those in the plot above, so that the time axes align.
        names: end.map(|at| Name { style: 3, text: format!("{name:<8}"), at }).into_iter().collect(),
        low: true,
    }
}

fn table(experiment: &Experiment, percentile: usize, seconds: &[(f64, &Requests)], caption: String) -> Table {
    let name = format!("p{}", percentiles(experiment)[percentile]);
    let columns = vec![number("Second"), number("Sent"), number("Failed"), number(name), words("Why they failed")];
    let row = |(at, second): &(f64, &Requests)| {
        let latency = second.latency[percentile].map_or_else(|| "–".to_owned(), |micros| time(micros as f64));
        vec![format!("{at:.0}"), count(second.sent), count(second.failed()), latency, second.reasons()]
    };
    Table { caption, columns, rows: seconds.iter().map(row).collect() }
}
