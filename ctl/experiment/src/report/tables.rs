//! The report's sections that are a single table. One that does not apply to the experiment has no rows.

use std::collections::BTreeMap;

use super::{
    capacity::ratio_cells,
    page::{Table, number, words},
};
use crate::{Experiment, Kind, grid::Grid, limits, number::rate, run_stats::RunStats, statistics::median};

/// Whether each cell met the `min` and `max` of the metrics.
pub(super) fn metric_limits(experiment: &Experiment, runs: &[RunStats]) -> Table {
    let row = |check: limits::Check| {
        let result = if check.missed.is_empty() { "passed" } else { "missed" };
        vec![check.name, if check.has_result { result } else { "no result" }.to_owned(), check.missed.join("; ")]
    };
    let rows = limits::checks(experiment, runs).into_iter().map(row).collect();
    Table { caption: "Limits".to_owned(), columns: ["Configuration", "Limits", "Reason"].map(words).into(), rows }
}

/// Whether latency or errors missed the built-in generator's limit.
pub(super) fn misses(experiment: &Experiment, grid: &Grid) -> Table {
    let mut rows = Vec::new();
    for (series, place) in grid.places() {
        let mut misses = limits::misses(experiment, place);
        // One run stands for all repetitions with the same cause.
        misses.sort_by_key(|miss| (miss.latency.is_some(), miss.errors.is_some()));
        misses.dedup_by_key(|miss| (miss.latency.is_some(), miss.errors.is_some()));
        for miss in misses {
            let [latency, errors] = [miss.latency, miss.errors].map(|text| text.unwrap_or_else(|| "–".to_owned()));
            rows.push(vec![grid.name(series, place), miss.run.to_string(), miss.rate, latency, errors]);
        }
    }
    let mut columns = vec![words("Configuration"), number("First in run"), number("Requests per second")];
    columns.extend(["Latency", "Errors"].map(words));
    Table { caption: "What missed the limit".to_owned(), columns, rows }
}

pub(super) fn metrics_with_faults(experiment: &Experiment, runs: &[RunStats]) -> Table {
    let mut rows = Vec::new();
    for grid in Grid::per_metric(experiment, runs).filter(|_| runs.iter().any(|run| run.kind == Kind::CustomFaults)) {
        for (series, place) in grid.places() {
            let faulted = place.with_faults();
            let mut row = vec![grid.name(series, place), grid.title()];
            row.extend([place, &faulted].map(|it| it.median_text().unwrap_or_else(|| "no result".to_owned())));
            row.extend(faulted.ratio(place).map(|ratio| ratio_cells(&grid, &ratio)).unwrap_or_default());
            rows.push(row);
        }
    }
    let mut columns = vec![words("Configuration"), words("Metric")];
    columns.extend(["Without faults", "With faults", "Ratio", "Interval"].map(number));
    columns.push(words("Result is"));
    Table { caption: "With and without faults".to_owned(), columns, rows }
}

/// Each service's cost: the sum of its replicas over the seconds of a run, as the median of the valid runs.
pub(super) fn replica_seconds(grid: &Grid) -> Table {
    let mut rows = Vec::new();
    for (series, place) in grid.places() {
        let mut sums: BTreeMap<(&str, &String), Vec<f64>> = BTreeMap::new();
        // Searches differ in length, so their costs cannot be compared.
        for run in place.runs.iter().filter(|run| run.doubts.is_empty() && run.kind != Kind::Capacity) {
            let faults = if matches!(run.kind, Kind::Faults | Kind::CustomFaults) { ", with faults" } else { "" };
            let mut totals: BTreeMap<&String, f64> = BTreeMap::new();
            for (service, counts) in run.steps.iter().flat_map(|step| &step.replicas) {
                // A second without a sample counts like the one before it.
                let Some(mut last) = counts.iter().flatten().next().copied() else { continue };
                for count in counts {
                    last = count.unwrap_or(last);
                    *totals.entry(service).or_default() += f64::from(last);
                }
            }
            for (service, total) in totals {
                sums.entry((faults, service)).or_default().push(total);
            }
        }
        for ((faults, service), sums) in sums {
            let sum = median(&sums).map(|median| median.value).filter(|sum| *sum > 0.0);
            rows.extend(sum.map(|sum| vec![grid.name(series, place) + faults, service.clone(), rate(sum)]));
        }
    }
    let columns = vec![words("Configuration"), words("Service"), number("Replica-seconds")];
    Table { caption: "Cost per run".to_owned(), columns, rows }
}
