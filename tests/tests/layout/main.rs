//! The structure of the source: dependencies between crates, their features, imports between modules, and
//! blocking calls in async code.

mod blocking;
mod call_graph;
mod crates;
mod features;
mod imports;
mod package;
mod source;
