//! Report section on the fault runs: a summary of each fault, and the run's timeline.

use super::{
    page::{Page, Table, number, words},
    stages, timeline,
};
use crate::{
    Experiment, Kind,
    grid::Grid,
    number::{count, counted, time},
    outage::{self, Outage},
    run_stats::RunStats,
};

pub(super) fn write(page: &mut Page, experiment: &Experiment, grid: &Grid) {
    timeline::write_all(page, experiment, grid, |run| run.kind == Kind::Faults, "Fault runs", summary);
    timeline::write_all(page, experiment, grid, |run| run.kind == Kind::CustomFaults, "Fault runs", actions);
}

/// A custom load reports no single requests, so only the times of its faults are known.
fn actions(page: &mut Page, run: &RunStats) {
    let begun = run.steps.first().map_or(run.begun, |step| step.begun);
    let rows = run.faults.iter().map(|it| vec![it.text.clone(), format!("{:.1}", timeline::since(begun, it.at))]);
    let columns = vec![words("Action"), number("Second")];
    page.table(&Table { caption: format!("Actions of run {}", run.number), columns, rows: rows.collect() });
    recoveries(page, run);
}

fn or_dash(text: Option<String>) -> String {
    text.unwrap_or_else(|| "–".to_owned())
}

/// `kill web.1`
pub(super) fn name(outage: &Outage) -> String {
    outage.faults.iter().map(|fault| fault.text.as_str()).collect::<Vec<_>>().join(" and ")
}

/// `12 requests failed within 340 ms`
pub(super) fn effect(outage: &Outage) -> String {
    match (outage.failed, length(outage)) {
        (0, _) => "no request failed".to_owned(),
        (failed, Some(length)) => format!("{} failed within {length}", counted(failed, "request")),
        (failed, None) => format!("{} failed", counted(failed, "request")),
    }
}

/// A single failure has no length.
fn length(outage: &Outage) -> Option<String> {
    outage.span.map(|(first, last)| last - first).filter(|seconds| *seconds > 0.0).map(|seconds| time(seconds * 1e6))
}

fn summary(page: &mut Page, run: &RunStats) {
    stages::summary(page, run);
    let outages = outage::of(run);
    if outages.is_empty() {
        return;
    }
    let row = |outage: &Outage| {
        vec![name(outage), format!("{:.0}", outage.at), count(outage.failed), or_dash(length(outage))]
    };
    let columns = vec![words("Fault"), number("Second"), number("Failed requests"), number("Outage")];
    page.table(&Table {
        caption: format!("Faults of run {}", run.number),
        columns,
        rows: outages.iter().map(row).collect(),
    });
    recoveries(page, run);
}

fn recoveries(page: &mut Page, run: &RunStats) {
    let incidents =
        || run.faults.iter().flat_map(|fault| fault.incidents.iter().map(move |incident| (fault, incident)));
    let Some((_, first)) = incidents().next() else { return };
    let phases = first.phases.iter().map(|(phase, _)| number(phase));
    let columns =
        [words("Fault"), words("Replica")].into_iter().chain(phases).chain([number("until it was up")]).collect();
    let rows = incidents().map(|(fault, incident)| {
        let durations = incident.phases.iter().map(|(_, micros)| *micros).chain([incident.total]);
        let durations = durations.map(|micros| or_dash(micros.map(|micros| time(micros as f64))));
        [fault.text.clone(), incident.replica.clone()].into_iter().chain(durations).collect()
    });
    page.table(&Table { caption: format!("Recoveries in run {}", run.number), columns, rows: rows.collect() });
}
