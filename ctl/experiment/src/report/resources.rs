//! Report section on the bottleneck, and on what each service and node used at the highest load.

use std::collections::{BTreeMap, BTreeSet};

use super::page::{Page, Table, number, words};
use crate::{
    NodeUsage, ReplicaUsage, Usage,
    bottleneck::{self, limiting_steps},
    grid::{CellRuns, Grid},
    number::{bytes, rate, share},
    statistics::median,
};

pub(super) fn write(page: &mut Page, grid: &Grid) {
    let sentences = bottleneck::sentences(grid);
    if sentences.is_empty() {
        return;
    }
    page.heading(2, "Bottleneck");
    // The top of the report has the last one.
    if sentences.len() > 1 {
        page.text(&sentences.join(" "));
    }
    let steps = grid.places().flat_map(|(_, place)| &place.runs).flat_map(|run| limiting_steps(run));
    for caveat in bottleneck::ignored(grid).into_iter().chain(bottleneck::unmeasured(steps)) {
        page.text(&format!("{caveat}."));
    }
    page.special(
        "quiet",
        "For each service, its busiest replica at the highest load of a run, as the median of the runs. replicas.csv and \
         nodes.csv have every replica and node in every step.",
    );
    let (mut services, mut nodes) = (Vec::new(), Vec::new());
    for (series, place) in grid.places() {
        let name = grid.name(series, place);
        services.extend(service_rows(place).into_iter().map(|row| [vec![name.clone()], row].concat()));
        nodes.extend(node_rows(place).into_iter().map(|row| [vec![name.clone()], row].concat()));
    }
    let figures = ["CPUs", "Of its CPU limit", "Throttled", "Memory", "Disk/s", "Network/s"].map(number);
    let columns =
        [words("Configuration"), words("Service")].into_iter().chain(figures).chain([words("Ran on")]).collect();
    page.table(&Table { caption: "Usage by service".to_owned(), columns, rows: services });
    page.folded("Usage by node", |page| {
        let figures = ["CPUs busy", "By the experiment", "Memory", "Disk busy", "Of its link speed"].map(number);
        let columns = [words("Configuration"), words("Node")].into_iter().chain(figures).collect();
        page.table(&Table { caption: "Usage by node".to_owned(), columns, rows: nodes });
    });
}

/// For each name, and each run, the entries of that name in the run's limiting steps.
fn by_name<'a, T>(
    place: &'a CellRuns,
    entries: fn(&Usage) -> &[T],
    name: fn(&T) -> &str,
) -> BTreeMap<&'a str, BTreeMap<u32, Vec<&'a T>>> {
    let mut all: BTreeMap<_, BTreeMap<_, Vec<_>>> = BTreeMap::new();
    for run in &place.runs {
        for entry in limiting_steps(run).flat_map(|step| entries(&step.usage)) {
            all.entry(name(entry)).or_default().entry(run.number).or_default().push(entry);
        }
    }
    all
}

/// The median over the runs of each run's highest value.
fn typical<T>(runs: &BTreeMap<u32, Vec<&T>>, value: fn(&T) -> Option<f64>, format: fn(f64) -> String) -> String {
    let highest = runs.values().filter_map(|entries| entries.iter().filter_map(|it| value(it)).max_by(f64::total_cmp));
    median(&highest.collect::<Vec<_>>()).map_or_else(|| "–".to_owned(), |median| format(median.value))
}

fn service_rows(place: &CellRuns) -> Vec<Vec<String>> {
    let services = by_name::<ReplicaUsage>(place, |usage| &usage.replicas, |replica| &replica.service);
    let row = |(service, runs): (&str, BTreeMap<u32, Vec<&ReplicaUsage>>)| {
        let nodes: BTreeSet<&str> = runs.values().flatten().map(|replica| replica.node.as_str()).collect();
        vec![
            service.to_owned(),
            typical(&runs, |it| Some(it.cpus), rate),
            typical(&runs, |it| Some((it.cpus / it.cpu_limit?).min(1.0)), share),
            typical(&runs, |it| it.throttled, share),
            typical(&runs, |it| Some(it.memory? as f64), bytes),
            typical(&runs, |it| it.disk_rate, bytes),
            typical(&runs, |it| it.network_rate, bytes),
            Vec::from_iter(nodes).join(", "),
        ]
    };
    services.into_iter().map(row).collect()
}

fn node_rows(place: &CellRuns) -> Vec<Vec<String>> {
    let nodes = by_name::<NodeUsage>(place, |usage| &usage.nodes, |node| &node.name);
    let row = |(node, runs): (&str, BTreeMap<u32, Vec<&NodeUsage>>)| {
        vec![
            node.to_owned(),
            typical(&runs, |it| Some(it.busy), share),
            typical(&runs, |it| Some(it.own), share),
            typical(&runs, |it| Some(it.memory as f64), bytes),
            typical(&runs, |it| it.disk_busy, share),
            typical(&runs, |it| it.network_busy, share),
        ]
    };
    nodes.into_iter().map(row).collect()
}
