//! The shim's reports to its agent: one JSON document on the pipe that is its standard error.
//!
//! A panic message goes to the same pipe. It does not parse, and is passed on verbatim.

use roster_model::cause::Cause;
use roster_runtime::error::StartError;
use serde::{Deserialize, Serialize};

use crate::record::Running;

/// The response of `roster-shim run`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StartReport {
    Running(Running),
    Failed(StartError),
}

/// The response of `roster-shim exec`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ExecReport {
    /// The exit code in the shell's convention: 128 plus the signal number if a signal killed the command.
    Exited(i32),
    TimedOut,
    Failed(StartError),
}

/// The request for `roster-shim live`, sent as the first line. Every later byte is a signal for the program, or
/// [`DETACH`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    pub args: Vec<String>,
    /// NAME=VALUE pairs that override the container's environment.
    pub env: Vec<String>,
    pub user: Option<String>,
    pub working_dir: Option<String>,
    pub input: bool,
    /// Rows and columns.
    pub terminal: Option<(u16, u16)>,
    pub privileged: bool,
    /// Use the host's programs instead of the container's.
    pub tools: bool,
    /// Output goes to /dev/null, unless the program has a terminal.
    pub detached: bool,
}

/// Sent instead of a signal: the program keeps running when the socket is closed. 0 is not a real signal for kill(2).
pub const DETACH: u8 = 0;

/// The reports of `roster-shim live`, one per line.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LiveReport {
    /// Carries the file descriptors of the program's streams: the terminal master; or the outputs, followed by the
    /// input if there is one.
    Running,
    /// The exit code in the shell's convention.
    Exited(i32),
    Failed(StartError),
}

/// Converts the error to the failure cause of the task that could not start.
pub fn cause(error: StartError) -> Cause {
    match error {
        StartError::Step { step, error } => Cause::StartFailed { step, error },
        StartError::Impossible { what, reason } => Cause::Impossible { what, reason },
        StartError::NotRun { what, reason, code } => Cause::NotRun { what, reason, code },
    }
}
