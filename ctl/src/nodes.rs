//! Explanations of the nodes' state that several commands add to their output.

pub(crate) mod fault_warnings;
pub mod local_daemons;
pub(crate) mod node_problems;
