//! Formats build events as progress lines. Does no I/O.

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use roster_ctl_common::text::clean;
use roster_proto::wire::{self, build_event::Event};

/// Number of output lines shown for a failed step.
const LAST_LINES: usize = 10;
/// Maximum number of characters shown of an instruction.
const MAX_INSTRUCTION_CHARS: usize = 100;
/// Number of Dockerfile lines shown before and after the failed one.
const CONTEXT_LINES: usize = 2;
/// Steps that have run for less time get no transient progress line.
const MIN_SHOWN_DURATION: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(super) struct Progress {
    steps: BTreeMap<u32, Step>,
    /// The step whose output came last.
    current: u32,
}

#[derive(Debug, Default)]
struct Step {
    name: String,
    last: VecDeque<String>,
    /// When the step started; `None` once it has finished.
    since: Option<Instant>,
}

impl Progress {
    /// Returns the text to print for an event.
    pub(super) fn tell(&mut self, event: &Event, now: Instant) -> String {
        match event {
            Event::Begun(wire::BuildStep { id, stage, number, count, text }) => {
                let mut text = clean(text);
                if let Some((end, _)) = text.char_indices().nth(MAX_INSTRUCTION_CHARS) {
                    text.replace_range(end.., "…");
                }
                let name = match number {
                    0 => text,
                    _ => format!("[{} {number}/{count}] {text}", clean(stage)),
                };
                self.steps.insert(*id, Step { name, last: VecDeque::new(), since: Some(now) });
                String::new()
            }
            Event::Output(wire::BuildOutput { id, data }) => {
                let mut shown = self.switch_to(*id);
                let Some(step) = self.steps.get_mut(id) else { return shown };
                for line in String::from_utf8_lossy(data).lines() {
                    // If carriage returns overwrite the line, keep only its final state.
                    let line = clean(line.trim_end_matches('\r').rsplit('\r').next().unwrap_or_default());
                    shown.push_str(&format!("  {line}\n"));
                    step.last.push_back(line);
                    if step.last.len() > LAST_LINES {
                        step.last.pop_front();
                    }
                }
                shown
            }
            Event::Ended(wire::BuildStepEnd { id, cached, millis }) => {
                let how = match cached {
                    true => "cached".to_owned(),
                    false => format!("{:.1} s", *millis as f64 / 1000.0),
                };
                let name = self.steps.get_mut(id).map_or("", |step| {
                    step.since = None;
                    &step.name
                });
                self.current = 0;
                format!("{name}: {how}\n")
            }
            Event::WantsContext(_) | Event::Question(_) | Event::Failed(_) | Event::Result(_) => String::new(),
        }
    }

    /// A line for each step that has been running for a noticeable time.
    pub(super) fn running(&self, now: Instant) -> Vec<String> {
        let long = self.steps.values().filter_map(|step| {
            let since = now.duration_since(step.since?);
            (since >= MIN_SHOWN_DURATION).then(|| format!("{}: {} s", step.name, since.as_secs()))
        });
        long.collect()
    }

    /// Steps of different stages run in parallel, so print the step's name whenever the output switches to another
    /// step.
    fn switch_to(&mut self, id: u32) -> String {
        if self.current == id {
            return String::new();
        }
        self.current = id;
        self.steps.get(&id).map_or_else(String::new, |step| format!("{}\n", step.name))
    }

    /// Formats a failure with the relevant Dockerfile lines and the step's last output.
    pub(super) fn failure(&self, failure: &wire::BuildFailure, dockerfile: &str, name: &str) -> String {
        let mut text = format!("cannot build: {}", clean(&failure.message));
        let (first, last) = (failure.line as usize, failure.last_line.max(failure.line) as usize);
        if first > 0 {
            text.push_str(&format!("\n{name}:{first}"));
            let shown = first.saturating_sub(CONTEXT_LINES).max(1)..=last + CONTEXT_LINES;
            for (line, number) in dockerfile.lines().zip(1..).filter(|(_, number)| shown.contains(number)) {
                let mark = if (first..=last).contains(&number) { '>' } else { ' ' };
                text.push_str(format!("\n{mark} {number:>4} | {}", clean(line)).trim_end());
            }
        }
        let printed = self.steps.get(&failure.id).map(|step| &step.last).filter(|last| !last.is_empty());
        if let Some(last) = printed {
            text.push_str("\nLast output:");
            last.iter().for_each(|line| text.push_str(&format!("\n  {line}")));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn begun(id: u32, stage: &str, text: &str) -> Event {
        Event::Begun(wire::BuildStep { id, stage: stage.into(), number: id, count: 2, text: text.into() })
    }

    fn output(id: u32, text: &str) -> Event {
        Event::Output(wire::BuildOutput { id, data: text.as_bytes().to_vec().into() })
    }

    #[test]
    fn steps_are_told_apart_and_a_failure_shows_its_lines() {
        let mut progress = Progress::default();
        let events = [
            begun(1, "build", "COPY . ."),
            Event::Ended(wire::BuildStepEnd { id: 1, cached: true, millis: 3 }),
            begun(2, "build", "RUN make"),
            begun(3, "web", "RUN npm ci"),
            output(2, "cc a.c\ncc b.c\n"),
            output(3, " 10%\r 90%\r\n\u{1b}[31mred\n"),
            output(2, "error\n"),
            Event::Ended(wire::BuildStepEnd { id: 3, cached: false, millis: 1234 }),
        ];
        let began = Instant::now();
        let shown: String = events.iter().map(|event| progress.tell(event, began)).collect();
        assert!(progress.running(began).is_empty());
        assert_eq!(progress.running(began + Duration::from_secs(3)), ["[build 2/2] RUN make: 3 s"]);
        insta::assert_snapshot!(shown);
        let failure = wire::BuildFailure { line: 4, last_line: 5, message: "it ended with exit code 2".into(), id: 2 };
        let dockerfile = "FROM a\n\nCOPY . .\nRUN make \\\n  all\nCMD a\n\n\nLABEL b";
        insta::assert_snapshot!(progress.failure(&failure, dockerfile, "Dockerfile"));
    }
}
