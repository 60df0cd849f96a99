//! Tracks the problems that repairs do not solve for long. Pure.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;

/// A problem becomes a warning when this many checks have found it.
const OCCURRENCES: u32 = 3;
/// A problem is forgotten after this long without it. This exceeds the longest interval between checks.
const EXPIRY: Duration = Duration::from_secs(90);

/// How often each problem was found, and when last.
#[derive(Debug, Default)]
pub(super) struct RecurringProblems(BTreeMap<String, (u32, Instant)>);

impl RecurringProblems {
    /// Records the problems that one check has found, and returns the current warning.
    pub(super) fn record(&mut self, problems: Vec<String>, now: Instant) -> Option<String> {
        self.0.retain(|_, (_, last)| now - *last < EXPIRY);
        for problem in problems {
            let (count, last) = self.0.entry(problem).or_insert((0, now));
            (*count, *last) = (count.saturating_add(1), now);
        }
        let recurring = self.0.iter().filter(|(_, (count, _))| *count >= OCCURRENCES);
        let problems: Vec<&str> = recurring.map(|(problem, _)| problem.as_str()).collect();
        if problems.is_empty() {
            return None;
        }
        Some(format!(
            "repairs of the containers' network do not last ({}): look for a firewall, VPN client or network manager \
             that changes it",
            problems.join("; ")
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_is_a_warning_only_while_it_keeps_returning() {
        let (mut problems, start) = (RecurringProblems::default(), Instant::now());
        for (seconds, found, warns) in [
            (0, Some("rules"), false),
            (100, Some("rules"), false),
            (101, Some("route"), false),
            (160, Some("rules"), false),
            (161, None, false),
            (220, Some("rules"), true),
            (221, None, true),
            (310, None, false),
        ] {
            let found = found.into_iter().map(str::to_owned).collect();
            assert_eq!(problems.record(found, start + Duration::from_secs(seconds)).is_some(), warns, "{seconds}");
        }
    }
}
