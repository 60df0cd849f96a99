//! Logging to standard error, as human-readable lines or as JSON.

use std::io::{IsTerminal, stderr};

use tracing_subscriber::{EnvFilter, filter::ParseError};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum LogFormat {
    /// Human-readable lines.
    #[default]
    #[value(alias = "text")]
    Human,
    /// One JSON object per line.
    Json,
}

/// Sets up logging for the whole process; a second call changes nothing.
pub fn init(filter: &str, format: LogFormat) -> Result<(), ParseError> {
    let filter = EnvFilter::try_new(filter)?;
    let builder =
        tracing_subscriber::fmt().with_env_filter(filter).with_writer(stderr).with_ansi(stderr().is_terminal());
    // The subscriber would report a failed write with `eprintln!`, which panics if the log is on a full disk.
    let builder = builder.log_internal_errors(false);
    // Fails only if a subscriber is already set, as in tests that start several agents.
    _ = match format {
        LogFormat::Human => builder.try_init(),
        LogFormat::Json => builder.json().try_init(),
    };
    Ok(())
}
