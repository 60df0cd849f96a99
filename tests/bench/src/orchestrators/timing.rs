//! The times that `mistakes`, `correct-updates` and `health` record for each update, beside its outcome.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::terminal::Exit;
use crate::{
    client::Availability,
    median,
    report::{Aim, Row},
};

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Timing {
    /// `None` if the update closes the port on purpose.
    pub availability: Option<Availability>,
    pub apply: Exit,
}

impl fmt::Display for Timing {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(availability) = self.availability {
            write!(formatter, "{availability}; ")?;
        }
        write!(formatter, "apply: {}", self.apply)
    }
}

/// An apply that did not end counts with the time for which it ran.
pub(super) fn rows(bench: &'static str, timings: &[Timing]) -> Vec<Row> {
    let clients: Vec<Availability> = timings.iter().filter_map(|timing| timing.availability).collect();
    let failed: u32 = clients.iter().map(|client| client.failed).sum();
    let slowest = clients.iter().map(|client| client.slowest).max().unwrap_or_default();
    let applies: Vec<Exit> = timings.iter().map(|timing| timing.apply).collect();
    let seconds: Vec<f64> = applies.iter().map(|exit| exit.elapsed.as_secs_f64()).collect();
    let unfinished = applies.iter().filter(|exit| exit.code.is_none()).count();
    let row = |metric, value, samples| Row::new(bench, metric, value, None, Aim::Stated).samples(samples);
    vec![
        row("without service, sum", (f64::from(failed), "s"), clients.len()),
        row("slowest response", (slowest.as_secs_f64(), "s"), clients.len()),
        row("until apply ends, sum", (seconds.iter().sum(), "s"), applies.len()),
        row("until apply ends, median", (median(seconds).unwrap_or(f64::NAN), "s"), applies.len()),
        row("applies that do not end in time", (unfinished as f64, ""), applies.len()),
    ]
}
