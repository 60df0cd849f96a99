//! What keeps an experiment from continuing the results of an earlier one.

use std::collections::BTreeSet;

use crate::record::{Experiment, Input, Varied};

/// The keys of the experiment file that only say which runs there are.
const SCHEDULE_KEYS: [&str; 2] = ["vary:", "repetitions:"];

pub(super) fn stack_file(index: usize) -> String {
    format!("stacks/{}.yaml", index + 1)
}

/// Names the settings that differ. Added repetitions and values do not count, because the earlier runs still apply.
pub(super) fn differences(before: &Experiment, now: &Experiment) -> Vec<String> {
    let is_extended = |(before, now): (&Varied, &Varied)| {
        *now == Varied { values: now.values.clone(), replicas_of: now.replicas_of.clone(), ..before.clone() }
            && before.values.iter().all(|value| now.values.contains(value))
    };
    let all = [
        ("the name", before.name == now.name),
        ("the experiment file", run_settings(&before.file).eq(run_settings(&now.file))),
        ("the Compose file", before.spec == now.spec),
        (
            "the varied parameters",
            before.vary.len() == now.vary.len() && before.vary.iter().zip(&now.vary).all(is_extended),
        ),
        ("the limit", before.limit == now.limit),
        ("the number of repetitions", before.repetitions <= now.repetitions),
        ("--quick", before.quick == now.quick),
        ("the seed", before.seed == now.seed),
    ];
    let mut differs: Vec<String> = all.iter().filter(|(_, same)| !same).map(|(what, _)| (*what).to_owned()).collect();
    let current = |input: &Input| now.inputs.iter().find(|other| other.cell == input.cell);
    let changed_images =
        before.inputs.iter().filter_map(|input| Some((input, current(input)?))).flat_map(|(before, now)| {
            before.images.iter().filter(|(name, id)| now.images.get(*name).is_some_and(|now| now != *id))
        });
    differs.extend(changed_images.map(|(name, _)| format!("the image {name}")).collect::<BTreeSet<_>>());
    // Any difference above also changes the stacks or their digests.
    if differs.is_empty() {
        let changed = |(index, input): (usize, &Input)| match current(input) {
            Some(now) if now == input => None,
            Some(now) if now.stack == input.stack => Some("a file, config or secret that the stack uses".to_owned()),
            _ => Some(format!("a variable or included file (the earlier stack is in {})", stack_file(index))),
        };
        differs.extend(before.inputs.iter().enumerate().find_map(changed));
    }
    differs
}

/// The lines that can affect a run. An anchor can, wherever it is.
fn run_settings(file: &str) -> impl Iterator<Item = &str> {
    let mut is_schedule = false;
    file.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).filter(move |line| {
        if !line.starts_with(' ') {
            is_schedule = SCHEDULE_KEYS.iter().any(|key| line.starts_with(key)) && !file.contains(": &");
        }
        !is_schedule
    })
}
