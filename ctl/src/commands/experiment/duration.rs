//! Estimates how long runs take.

use std::{ops::Range, time::Duration};

use roster_experiment::{Kind, Pace, Search, Stage};
use roster_experiment_file::{Definition, Load, PlannedFault, Shape};

/// Deploying a stack and removing it again, which depends on how quickly its programs start and stop.
const STACK_OVERHEAD: Range<Duration> = Duration::from_secs(2)..Duration::from_secs(20);

/// The duration of a custom load is not known, and not included.
pub(super) fn estimate(definition: &Definition, kind: Kind, pace: Pace) -> Range<Duration> {
    let Load::Http(http) = &definition.load else { return STACK_OVERHEAD };
    let exactly = |length: Duration| length..length;
    let measuring = match &http.shape {
        Shape::Stages { stages, .. } => exactly(Stage::total_length(stages)),
        _ if kind == Kind::Faults => exactly(fault_step(&definition.faults, pace)),
        Shape::Search => Search::expected_duration(pace),
        Shape::Users { counts, .. } => exactly(pace.step * counts.len() as u32),
        Shape::Rates(rates) => {
            // An overloaded service needs time for its backlog after each step.
            let steps = pace.step * rates.len() as u32;
            steps..2 * steps
        }
    };
    STACK_OVERHEAD.start + pace.warm_up + measuring.start..STACK_OVERHEAD.end + pace.warm_up + measuring.end
}

/// The length of a constant load with faults.
pub(super) fn fault_step(faults: &[PlannedFault], pace: Pace) -> Duration {
    let last = faults.iter().map(|fault| fault.at + fault.lasts).max().unwrap_or_default();
    last.max(pace.faulted) + pace.recovery
}

/// Rounds to whole minutes, except in the first two.
pub(super) fn rounded(duration: Duration) -> Duration {
    let seconds = duration.as_secs();
    Duration::from_secs(if seconds > 120 { (seconds + 30) / 60 * 60 } else { seconds })
}
