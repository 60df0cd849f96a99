//! Scaling experiments: result records, statistics and reports.

mod answer;
mod grid;
pub mod histogram;
mod html;
mod latency;
pub mod line;
mod measured;
mod number;
mod plot;
mod record;
mod report;
mod results_dir;
mod run_stats;
mod schedule;
mod search;
pub mod statistics;

pub use self::{
    latency::Latency,
    measured::merged,
    record::{Bound, Cell, Event, Experiment, Kind, Limit, Output, Run, Second, Step, Varied},
    report::{compare, summary},
    results_dir::{ResultsDir, ResultsDirError},
    schedule::{Pace, Planned, cells, runs},
    search::{Search, ramp_rates},
};
