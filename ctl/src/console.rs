//! How commands deal with their user: questions, signals, lists, output files and partial failures.

pub(crate) mod confirmation;
pub(crate) mod failures;
pub(crate) mod interrupt;
pub(crate) mod listing;
pub(crate) mod output_file;
