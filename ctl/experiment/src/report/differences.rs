//! Report section on how the compared experiments differ in setup.

use std::collections::BTreeMap;

use serde_json::Value;

use super::page::{Page, Table, words};
use crate::{Experiment, Run, limits, redaction};

/// Maximum number of rows: more would bury the important ones.
const MAX_ROWS: usize = 40;

pub(super) fn write(page: &mut Page, experiments: &[(Experiment, Vec<Run>)], names: &[String]) {
    let all: Vec<&Experiment> = experiments.iter().map(|(experiment, _)| experiment).collect();
    let mut rows = Vec::new();
    let mut row = |what: &str, values: Vec<String>| {
        if values.iter().any(|value| *value != values[0]) {
            rows.push(std::iter::once(what.to_owned()).chain(values).collect());
        }
    };
    let of = |value: fn(&Experiment) -> String| all.iter().map(|experiment| value(experiment)).collect::<Vec<_>>();
    row("URL", of(|experiment| redaction::text(&experiment.url)));
    row("Limit", of(|experiment| experiment.limit.as_ref().map(limits::describe).unwrap_or_default()));
    row("Repetitions", of(|experiment| experiment.repetitions.to_string()));
    row("Experiment file", own_lines(&of(|experiment| experiment.file.clone())));
    row("Compose file", own_lines(&of(|experiment| experiment.spec.clone())));
    // Neither the stacks nor their digests are shown, because they may reveal passwords.
    let inputs = all.iter().map(|experiment| match &experiment.inputs {
        inputs if inputs.is_empty() => "not recorded",
        inputs if *inputs == all[0].inputs || all[0].inputs.is_empty() => "see stacks/",
        _ => "different: see stacks/",
    });
    row("Resolved inputs", inputs.map(str::to_owned).collect());
    let environments: Vec<BTreeMap<String, String>> = all
        .iter()
        .map(|experiment| {
            let mut leaves = BTreeMap::new();
            flatten(String::new(), &experiment.environment, &mut leaves);
            let images = experiment.images().into_iter();
            leaves.extend(images.map(|(name, ids)| (format!("Image {name}"), Vec::from_iter(ids).join(", "))));
            leaves
        })
        .collect();
    let mut leaves: Vec<&String> = environments.iter().flat_map(BTreeMap::keys).collect();
    leaves.sort_unstable();
    leaves.dedup();
    for leaf in leaves {
        row(leaf, environments.iter().map(|leaves| leaves.get(leaf).cloned().unwrap_or_default()).collect());
    }
    if rows.is_empty() {
        page.special("quiet", "Their files, limits and environments are the same.");
        return;
    }
    page.heading(2, "Differences in setup");
    let more = rows.len().saturating_sub(MAX_ROWS);
    rows.truncate(MAX_ROWS);
    let columns = std::iter::once(words("What")).chain(names.iter().map(words)).collect();
    page.table(&Table { caption: "Differences other than the results".to_owned(), columns, rows });
    if more > 0 {
        page.text(&format!("{more} more are in each directory's environment.json."));
    }
}

/// Returns, for each text, the lines that are missing from at least one other text.
fn own_lines(texts: &[String]) -> Vec<String> {
    let everywhere = |line: &&str| texts.iter().all(|text| text.lines().any(|other| other.trim() == *line));
    let own = |text: &String| {
        text.lines().map(str::trim).filter(|line| !everywhere(line)).map(redaction::line).collect::<Vec<_>>().join("; ")
    };
    texts.iter().map(own).collect()
}

fn flatten(path: String, value: &Value, leaves: &mut BTreeMap<String, String>) {
    let below = |name: &str| if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") };
    match value {
        Value::Object(fields) => fields.iter().for_each(|(name, value)| flatten(below(name), value, leaves)),
        Value::Array(items) => {
            for (at, value) in items.iter().enumerate() {
                // Key the items by name, because hosts may be listed in a different order.
                let name = value.get("name").and_then(Value::as_str).map_or_else(|| at.to_string(), str::to_owned);
                flatten(below(&name), value, leaves);
            }
        }
        Value::String(text) => drop(leaves.insert(path, text.clone())),
        _ => drop(leaves.insert(path, value.to_string())),
    }
}
