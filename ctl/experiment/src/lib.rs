//! Scaling experiments: result records, statistics and reports.

mod answer;
mod doubts;
mod figures;
mod folder;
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
mod schedule;
mod search;
pub mod statistics;

pub use self::{
    folder::{Folder, FolderError},
    latency::Latency,
    measured::merged,
    record::{Bound, Cell, Event, Experiment, Kind, Limit, Output, Run, Second, Step, Varied},
    report::{compare, summary},
    schedule::{Pace, Planned, cells, runs},
    search::{Search, leaps},
};
