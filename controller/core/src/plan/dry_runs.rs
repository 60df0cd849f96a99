//! Runs the planner on a copy of the state, to predict what a change would do.

pub(super) mod moves;
pub(super) mod preview;
pub(super) mod simulate;
pub(super) mod spec_diff;
