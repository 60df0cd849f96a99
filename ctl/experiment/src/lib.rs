//! Scaling experiments: result records, statistics and reports.

mod answer;
mod bottleneck;
mod grid;
pub mod histogram;
mod html;
mod latency;
mod limits;
pub mod line;
mod measured;
mod number;
mod outage;
mod plot;
mod reaction;
mod record;
mod report;
mod results_dir;
mod run_stats;
mod schedule;
mod search;
mod speedup;
pub mod statistics;

pub use self::{
    latency::Latency,
    limits::missed_combinations,
    measured::merged,
    record::{
        Best, Bound, Cell, Event, Experiment, Incident, InjectedFault, Input, Kind, Limit, Metric, NodeUsage, Output,
        ReplicaUsage, Run, SECONDS, Scaling, Second, Stage, Step, Usage, Varied,
    },
    report::{compare, summary},
    results_dir::{ResultsDir, ResultsDirError},
    schedule::{Pace, Planned, cells, runs},
    search::{Search, ramp_rates},
};

/// The most URLs that one load may have.
pub const MAX_URLS: usize = 100;
/// The most closed-loop users that a load may have.
pub const MAX_USERS: u32 = 50_000;
