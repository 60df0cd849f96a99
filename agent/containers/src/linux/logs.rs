//! Container logs, which outlive their containers.
//!
//! The shim writes them, and [`read_logs`] reads them while it does. The [`LogIndex`] finds them by service and time, and
//! deletes those that exceed the [`Retention`].

mod index;
mod join;
mod read;
mod retention;
mod tail;

pub use roster_shim::log_format::{Entry, file_name};

pub(super) use self::index::Label;
pub use self::{
    index::LogIndex,
    read::{Line, LogError, LogQuery, LogSource, read_logs},
    retention::Retention,
};
