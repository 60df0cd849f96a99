//! The structure of the source: dependencies between crates, their features, and imports between modules.

mod crates;
mod features;
mod imports;
mod package;
