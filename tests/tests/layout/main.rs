//! The structure of the source: dependencies between crates, and imports between modules.

mod crates;
mod imports;
mod package;
