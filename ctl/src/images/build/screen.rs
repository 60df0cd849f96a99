//! Build output: permanent lines and, on a terminal, transient progress lines below them.

use std::io::{self, IsTerminal, Write};

use roster_ctl_common::style::FAINT;
use tokio::sync::mpsc::UnboundedSender;

use crate::render::table::cut;

#[derive(Debug)]
pub struct Screen {
    is_quiet: bool,
    /// Terminal width in columns; `None` if stderr is not a terminal or output is quiet.
    width: Option<usize>,
    /// Number of transient lines on the screen.
    drawn: usize,
    /// Receives the lines in place of stderr.
    channel: Option<UnboundedSender<String>>,
    /// The heading and the lines of cached steps, until a step runs. They are never printed if none does.
    deferred: Option<String>,
}

impl Screen {
    pub fn new(is_quiet: bool) -> Self {
        let width = || terminal_size::terminal_size_of(io::stderr()).map_or(80, |(width, _)| width.0.into());
        let width = (!is_quiet && io::stderr().is_terminal()).then(width);
        Self { is_quiet, width, drawn: 0, channel: None, deferred: None }
    }

    /// Sends the permanent lines to the channel, without colours.
    pub fn forwarding(channel: UnboundedSender<String>) -> Self {
        Self { is_quiet: true, width: None, drawn: 0, channel: Some(channel), deferred: None }
    }

    /// Prints the build's heading. With `hides_cached`, a terminal keeps no line of a build whose steps are all cached.
    pub fn begin(&mut self, heading: &str, hides_cached: bool) {
        let line = format!("{heading}\n");
        if hides_cached && self.is_live() {
            self.deferred = Some(line);
        } else {
            self.say(&line);
        }
    }

    /// Whether the lines go to a client of the Docker API.
    pub(super) fn is_forwarding(&self) -> bool {
        self.channel.is_some()
    }

    /// Whether transient progress lines are shown.
    pub(super) fn is_live(&self) -> bool {
        self.width.is_some()
    }

    pub(super) fn say(&mut self, text: &str) {
        if let Some(channel) = self.channel.as_ref().filter(|_| !text.is_empty()) {
            // If the receiver is gone, the build is about to be cancelled.
            _ = channel.send(anstream::adapter::strip_str(text).to_string());
        }
        if !self.is_quiet && !text.is_empty() {
            self.erase();
            anstream::eprint!("{text}");
        }
    }

    /// Prints the lines of a step.
    pub(super) fn say_step(&mut self, text: &str, is_cached: bool) {
        match &mut self.deferred {
            Some(deferred) if is_cached || text.is_empty() => deferred.push_str(text),
            _ => {
                let earlier = self.deferred.take().unwrap_or_default();
                self.say(&(earlier + text));
            }
        }
    }

    /// Replaces the transient lines.
    pub(super) fn show(&mut self, now: &[String]) {
        self.erase();
        if let Some(width) = self.width {
            let heading = self.deferred.as_deref().and_then(|deferred| deferred.lines().next());
            for line in heading.into_iter().chain(now.iter().map(String::as_str)) {
                anstream::eprintln!("{FAINT}{}{FAINT:#}", cut(line, width.saturating_sub(1)));
            }
            self.drawn = now.len() + usize::from(heading.is_some());
        }
    }

    fn erase(&mut self) {
        if self.drawn > 0 {
            // ECMA-48: cursor up by lines, then erase to the end of the screen. A write error means that the terminal
            // is gone.
            _ = write!(io::stderr(), "\r\x1b[{}A\x1b[J", self.drawn);
            self.drawn = 0;
        }
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        self.erase();
    }
}
