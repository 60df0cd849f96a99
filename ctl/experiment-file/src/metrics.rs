//! The `metrics` key: patterns that find numbers in the output of a custom load.

use regex::Regex;
use roster_compose::reader::{Context, Entry, Keys, Node, quoted};
use roster_experiment::{Best, Metric, SECONDS};

use crate::{
    number::{self, NotANumber},
    values::{needed, optional},
};

const METRIC: Keys = Keys { name: "a metric", known: &["match", "unit", "best", "min", "max"], hints: &[] };
/// Every line of the output is matched against every pattern.
const MAX_METRICS: usize = 50;
const MAX_NAME: usize = 40;
/// The columns of `runs.csv` other than the declared metrics and the varied values.
const COLUMNS: &[&str] = &[
    "run",
    "repetition",
    "kind",
    "begun",
    "capacity",
    "steps",
    "sent",
    "errors",
    "doubts",
    "valid",
    "exit_code",
    "replica_seconds",
    SECONDS,
];

#[derive(Clone, Debug)]
pub struct Pattern {
    pub metric: Metric,
    /// Has exactly one capture group.
    regex: Regex,
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        self.metric == other.metric && self.regex.as_str() == other.regex.as_str()
    }
}

impl Pattern {
    /// The value of the last match in one line of output, in the metric's unit. It is always finite.
    pub fn value(&self, line: &str) -> Option<Result<f64, NotANumber>> {
        let line = line.trim_end_matches(['\r', '\n']);
        // Most lines do not match, and this check allocates nothing.
        if !self.regex.is_match(line) {
            return None;
        }
        let found = self.regex.captures_iter(line).filter_map(|captures| captures.get(1)).last()?;
        Some(number::parse(found.as_str(), self.metric.unit.as_deref()))
    }
}

pub(crate) fn read(context: &mut Context<'_>, node: &Node, vary: &[(String, Vec<String>)]) -> Vec<Pattern> {
    let entries = context.mapping(node, "`metrics`").unwrap_or_default();
    if let Some(entry) = entries.get(MAX_METRICS) {
        context.error(entry.key_span, "there are too many metrics").help(format!("write at most {MAX_METRICS}"));
    }
    let read = entries.iter().take(MAX_METRICS).filter_map(|entry| {
        context.parsed(entry.key_span, &entry.key, "metrics", "name", check_name(&entry.key, vary))?;
        pattern(context, entry)
    });
    read.collect()
}

/// A metric's name is a CSV header and a part of file names.
fn check_name(name: &str, vary: &[(String, Vec<String>)]) -> Result<(), String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-');
    if name.len() > MAX_NAME || !name.starts_with(|c: char| c.is_ascii_alphabetic()) || !name.chars().all(is_allowed) {
        Err(format!("write up to {MAX_NAME} letters, digits, `_` and `-`, beginning with a letter"))
    } else if COLUMNS.contains(&name) {
        Err(format!("runs.csv already has this column: choose another name, like `load_{name}`"))
    } else if vary.iter().any(|(varied, _)| varied == name) {
        Err("`vary` already has this name: choose another one".to_owned())
    } else {
        Ok(())
    }
}

fn pattern(context: &mut Context<'_>, Entry { key: name, key_span, value }: &Entry) -> Option<Pattern> {
    let fields = METRIC.fields(context, value)?;
    let unit = fields.get("unit").and_then(|node| context.word(node, "unit"));
    let best =
        fields.get("best").and_then(|node| context.choice(node, "best", &[("high", Best::High), ("low", Best::Low)]));
    if fields.get("best").is_none() && unit.and_then(number::nanoseconds).is_some() {
        let message = format!("{} is a time, but higher values count as better", quoted(name));
        context.warning(*key_span, message).help("add `best: low`, or `best: high` if that is intended");
    }
    let bound =
        |text: &str| number::parse(text, unit).map_err(|_| "write it in the metric's unit, like 50 or 0.5".to_owned());
    let [min, max] = ["min", "max"].map(|key| optional(context, &fields, key, "number", bound));
    if min.zip(max).is_some_and(|(min, max)| min > max) {
        context
            .error(*key_span, format!("`min` of {} is above its `max`", quoted(name)))
            .help("swap them, or remove one");
    }
    needed(context, &fields, value, "match", "give a regular expression: `match: 'tps = ([0-9.]+)'`")?;
    let regex = optional(context, &fields, "match", "pattern", compile)?;
    let (unit, best) = (unit.map(str::to_owned), best.unwrap_or(Best::High));
    Some(Pattern { metric: Metric { name: name.clone(), unit, best, min, max }, regex })
}

fn compile(text: &str) -> Result<Regex, String> {
    let regex = Regex::new(text).map_err(|error| {
        // The lines before the last one repeat the pattern.
        let error = error.to_string();
        let reason = error.lines().next_back().unwrap_or_default().trim_start_matches("error: ");
        format!("correct the regular expression: {reason}")
    })?;
    match regex.captures_len() - 1 {
        0 => Err("put parentheses around the number, as in 'tps = ([0-9.]+)'".to_owned()),
        1 => Ok(regex),
        _ => Err(r"capture only the number: write other groups as (?:...), and parentheses as \( and \)".to_owned()),
    }
}
