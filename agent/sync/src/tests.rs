//! Runs the real sender and receiver against each other. The modules named `as_root` need root.

mod failures;
mod links;
mod malformed;
mod random;
mod stamps;
mod support;
mod trees;
