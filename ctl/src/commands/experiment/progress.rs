//! Progress output of an experiment: a line for each run and, on a terminal, the current activity.

use std::{
    io::{self, IsTerminal, Write},
    time::{Duration, Instant},
};

use roster_experiment::Run;
use roster_model::units::HumanDuration;

use super::duration::rounded;
use crate::render::{
    style::{BUSY, FAINT},
    table::clean,
};

/// How much of a failed load's output is printed.
const LAST_LINES: usize = 10;

pub(super) struct Progress {
    is_terminal: bool,
    begun: Instant,
    /// The estimated duration of the completed runs.
    expected: Duration,
    left: Duration,
}

impl Progress {
    pub(super) fn new(left: Duration) -> Self {
        Self { is_terminal: io::stderr().is_terminal(), begun: Instant::now(), expected: Duration::ZERO, left }
    }

    /// Replaces the transient status line.
    pub(super) fn now(&self, text: &str) {
        if self.is_terminal {
            // ECMA-48: erase the line. A lost terminal must not keep rctl from cleaning up.
            let _ = write!(anstream::stderr(), "\r\x1b[2K{FAINT}{text}{FAINT:#}");
        }
    }

    pub(super) fn erase(&self) {
        self.now("");
    }

    /// Prints a line that stays. Like [`Self::now`], it ignores a lost terminal.
    pub(super) fn print(&self, line: &str) {
        self.erase();
        let _ = writeln!(anstream::stderr(), "{line}");
    }

    pub(super) fn warn(&self, text: &str) {
        self.print(&format!("{BUSY}warning:{BUSY:#} {text}"));
    }

    /// Accounts for a run that must be repeated.
    pub(super) fn extend(&mut self, estimate: Duration) {
        self.left += estimate;
    }

    pub(super) fn done(&mut self, what: &str, run: &Run, took: Duration) {
        self.expected += took;
        self.left = self.left.saturating_sub(took);
        self.print(&format!("{what}{}", self.remaining_text()));
        for doubt in &run.doubts {
            self.print(&format!("    {BUSY}excluded:{BUSY:#} {doubt}"));
        }
        let output = run.output.iter().filter(|_| !run.doubts.is_empty() && !run.has_outside_cause);
        let lines: Vec<&str> = output.flat_map(|output| output.text.lines()).collect();
        for line in &lines[lines.len().saturating_sub(LAST_LINES)..] {
            self.print(&format!("    | {}", clean(line)));
        }
    }

    fn remaining_text(&self) -> String {
        match self.left() {
            left if left.is_zero() => String::new(),
            left => format!("  {FAINT}{} left{FAINT:#}", HumanDuration(left)),
        }
    }

    /// The remaining time, scaled by how long the completed runs really took.
    fn left(&self) -> Duration {
        let factor = match self.expected.is_zero() {
            true => 1.0,
            false => self.begun.elapsed().as_secs_f64() / self.expected.as_secs_f64(),
        };
        rounded(self.left.mul_f64(factor))
    }
}
