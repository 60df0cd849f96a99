//! Progress output of an experiment: a line for each run and, on a terminal, the current activity.

use std::{
    io::{self, IsTerminal, Write},
    time::{Duration, Instant},
};

use roster_model::units::HumanDuration;

use crate::render::style::{BUSY, FAINT};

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
            // ECMA-48: erase the line.
            anstream::eprint!("\r\x1b[2K{FAINT}{text}{FAINT:#}");
            // A failed write to the terminal is no reason to stop measuring.
            let _ = io::stderr().flush();
        }
    }

    pub(super) fn erase(&self) {
        if self.is_terminal {
            anstream::eprint!("\r\x1b[2K");
        }
    }

    pub(super) fn done(&mut self, what: &str, doubts: &[String], took: Duration) {
        self.erase();
        self.expected += took;
        self.left = self.left.saturating_sub(took);
        anstream::eprintln!("{what}{}", self.remaining_text());
        for doubt in doubts {
            anstream::eprintln!("    {BUSY}excluded:{BUSY:#} {doubt}");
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
        let seconds = self.left.as_secs_f64() * factor;
        // Round to whole minutes, except in the last two.
        Duration::from_secs(if seconds > 120.0 { (seconds / 60.0).round() as u64 * 60 } else { seconds as u64 })
    }
}
