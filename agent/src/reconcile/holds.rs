//! Limits how long new connections wait for a replacement. Pure.

use std::{collections::BTreeMap, time::Duration};

use roster_model::{
    id::TaskId,
    remote::{Replacement, Replacements},
};
use roster_shim::clock::BootTime;

const MAX_HOLD: Duration = Duration::from_secs(10);

/// When the hold for each replaced task ends. `None`: it has.
#[derive(Debug, Default)]
pub(super) struct Holds(BTreeMap<TaskId, Option<BootTime>>);

impl Holds {
    /// Returns the replacements for which connections still wait.
    pub(super) fn update<'a>(&mut self, replacements: &'a Replacements, now: BootTime) -> Vec<&'a Replacement> {
        self.0.retain(|task, _| replacements.contains_key(task));
        let mut held = Vec::new();
        for (task, replacement) in replacements {
            let end = self.0.entry(task.clone()).or_insert(Some(now.plus(MAX_HOLD)));
            if end.is_some_and(|end| now < end) {
                held.push(replacement);
            } else {
                *end = None;
            }
        }
        held
    }

    pub(super) fn next_end(&self) -> Option<BootTime> {
        self.0.values().flatten().min().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hold_ends_even_if_the_replacement_does_not() {
        let replacement = Replacement { service: "shop/web".parse().unwrap(), ports: Vec::new() };
        let replacements = Replacements::from([(crate::tests::id("a"), replacement)]);
        let (mut holds, at) = (Holds::default(), |seconds| BootTime(Duration::from_secs(seconds)));
        let seen = [5, 14, 15, 16].map(|seconds| (holds.update(&replacements, at(seconds)).len(), holds.next_end()));
        assert_eq!(seen, [(1, Some(at(15))), (1, Some(at(15))), (0, None), (0, None)]);
    }
}
