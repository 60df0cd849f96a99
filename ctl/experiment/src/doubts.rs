//! Reasons to exclude a run that follow from its own measurements.

use crate::{
    Kind,
    number::{rate, time},
    run_stats::{RunStats, StepStats},
    statistics::halves,
};

/// Returns a message if latency was not in a steady state during the measurement. Fault runs are not expected to be
/// steady.
pub(crate) fn unsteady(run: &RunStats, percentiles: &[f64]) -> Option<String> {
    let typical = percentiles.iter().position(|percentile| *percentile == 50.0)?;
    let told = |step: &&StepStats| match run.kind {
        Kind::Capacity => Some(step.rate) == run.capacity,
        Kind::Rates => true,
        Kind::Faults | Kind::Own => false,
    };
    run.steps.iter().filter(told).find_map(|step| {
        let seconds: Vec<f64> =
            step.seconds.iter().filter_map(|second| second.latency[typical]).map(|micros| micros as f64).collect();
        let (before, after) = halves(&seconds)?;
        let way = if after > before { "rose" } else { "fell" };
        Some(format!(
            "not steady: at {} requests per second, median latency {way} from {} to {} during the step",
            rate(step.rate),
            time(before),
            time(after)
        ))
    })
}
