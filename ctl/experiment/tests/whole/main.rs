//! Tests of the crate's public API, as `rctl experiment` uses it.

mod explanations;
mod report;
mod results_dir;
mod sample;
