//! Keeps credentials out of reports, which are made to be shared.

use roster_util::credentials::{self, HIDDEN, is_credential};

use crate::{record::Experiment, run_stats::RunStats};

/// Hiding a shorter value would garble numbers and words.
const MIN_LENGTH: usize = 4;
/// The keys of the input files whose values a comparison may show.
const PLAIN_KEYS: [&str; 12] = [
    "image",
    "cpus",
    "memory",
    "mem_limit",
    "replicas",
    "rate",
    "users",
    "think",
    "limit",
    "repetitions",
    "step",
    "warm_up",
];

/// A line of an input file, without whatever could be a credential.
pub(crate) fn line(line: &str) -> String {
    match line.trim_start_matches("- ").split_once([':', '=']) {
        Some((key, _)) if PLAIN_KEYS.contains(&key) && !is_credential(line) => line.to_owned(),
        Some((key, _)) if key.chars().all(|c| c.is_ascii_alphabetic() || "_-".contains(c)) => {
            format!("{key}: {HIDDEN}")
        }
        _ => HIDDEN.to_owned(),
    }
}

/// The text without the credentials that it labels as such.
pub(crate) fn text(text: &str) -> String {
    hide(text, &Vec::from_iter(inline_credentials(text)))
}

/// Hides the inputs' credentials where a run repeats them: in a load's output, and in the commands of `exec` actions.
pub(crate) fn hide_credentials(experiment: &Experiment, runs: &mut [RunStats]) {
    let files = experiment.inputs.iter().map(|input| &input.stack).chain([&experiment.spec, &experiment.file]);
    let lines = files.flat_map(|file| file.lines());
    let mut values: Vec<&str> =
        lines.flat_map(|line| inline_credentials(line).chain(assigned_credential(line))).collect();
    values.retain(|value| value.len() >= MIN_LENGTH);
    // A value may contain a shorter one.
    values.sort_by_key(|value| (std::cmp::Reverse(value.len()), *value));
    values.dedup();
    for run in runs {
        let actions = run
            .events
            .iter_mut()
            .map(|event| &mut event.text)
            .chain(run.faults.iter_mut().map(|fault| &mut fault.text));
        for text in actions.chain(run.output.as_mut().map(|output| &mut output.text)).chain(&mut run.doubts) {
            *text = self::text(&hide(text, &values));
        }
    }
}

fn hide(text: &str, values: &[&str]) -> String {
    values.iter().fold(text.to_owned(), |text, value| text.replace(value, HIDDEN))
}

fn assigned_credential(line: &str) -> Option<&str> {
    let (name, value) = line.split_once([':', '='])?;
    is_credential(name).then(|| value.trim_matches([' ', '"', '\'']))
}

fn inline_credentials(text: &str) -> impl Iterator<Item = &str> {
    credentials::labelled(text).filter(|value| value.len() >= MIN_LENGTH)
}
