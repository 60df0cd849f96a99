//! Tests of the crate's public API, as `rctl experiment` uses it.

mod folder;
mod report;
mod sample;
