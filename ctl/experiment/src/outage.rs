//! What each fault of a run did to its requests.

use crate::{InjectedFault, run_stats::RunStats};

/// A generator starts up to this many seconds after its step, so by its clock a fault seems that much earlier.
const START_LAG: f64 = 0.5;
/// The effects of faults that are fewer seconds apart cannot be separated.
const MIN_DISTANCE: f64 = 2.0;

#[derive(Debug)]
pub(crate) struct Outage<'a> {
    /// Several, if they are too close together for their effects to be told apart.
    pub(crate) faults: &'a [InjectedFault],
    /// Seconds since the start of the measurement.
    pub(crate) at: f64,
    /// The requests that failed from these faults until the next.
    pub(crate) failed: u64,
    /// The times of the first and the last of them.
    pub(crate) span: Option<(f64, f64)>,
}

pub(crate) fn of(run: &RunStats) -> Vec<Outage<'_>> {
    let Some(step) = run.steps.first() else { return Vec::new() };
    let offset = |fault: &InjectedFault| fault.at.duration_since(step.begun).as_secs_f64();
    let groups: Vec<&[InjectedFault]> = run.faults.chunk_by(|a, b| offset(b) - offset(a) < MIN_DISTANCE).collect();
    // The faults that a second's failures belong to: the last ones that were injected before the first of those.
    let owner = |first: f64| groups.iter().rposition(|faults| offset(&faults[0]) - START_LAG <= first);
    let failing = step.seconds.iter().enumerate().filter_map(|(second, requests)| {
        let (first, last) = requests.failing?;
        let [first, last] = [first, last].map(|millis| second as f64 + f64::from(millis) / 1000.0);
        Some((owner(first)?, first, last, requests.failed()))
    });
    let mut outages: Vec<Outage> =
        groups.iter().map(|faults| Outage { faults, at: offset(&faults[0]), failed: 0, span: None }).collect();
    for (index, first, last, failed) in failing {
        let outage = &mut outages[index];
        outage.failed += failed;
        outage.span = Some(outage.span.map_or((first, last), |span| (span.0, span.1.max(last))));
    }
    outages
}
