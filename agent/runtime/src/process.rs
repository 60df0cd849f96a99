//! Applies the `process` object of the config to a container process, with one module per concern.
//!
//! The caller decides the order; each function documents its preconditions.

pub mod capabilities;
#[cfg(test)]
pub(crate) mod in_child;
pub mod labels;
pub mod privileges;
pub mod procfs;
pub mod rlimits;
pub mod scheduling;
pub mod user;
