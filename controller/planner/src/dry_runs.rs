//! Runs the planner on a copy of the state, to predict what a change would do.

pub(crate) mod inspection;
pub(crate) mod moves;
pub(crate) mod preview;
pub(crate) mod simulate;
pub(crate) mod spec_diff;
