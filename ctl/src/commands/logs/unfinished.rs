//! Joins the parts of lines that are too long for one message, and keeps another replica's line from being printed in
//! the middle of one.

use roster_model::{id::TaskId, report::LogLine};

/// For stdout and stderr, the task whose last printed line is incomplete.
#[derive(Debug, Default)]
pub(super) struct Unfinished([Option<TaskId>; 2]);

/// Where to print a line, or part of one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    /// On a new line.
    New,
    /// Appended to the previous output.
    GoesOn,
    /// On a new line, after terminating another replica's incomplete line.
    AfterAnother,
}

impl Unfinished {
    /// Call exactly once for each line that is printed.
    pub(super) fn place(&mut self, line: &LogLine) -> Place {
        let printed = &mut self.0[line.stream as usize];
        let place = match printed.take() {
            None => Place::New,
            Some(task) if task == line.task => Place::GoesOn,
            Some(_) => Place::AfterAnother,
        };
        *printed = line.partial.then(|| line.task.clone());
        place
    }
}

#[cfg(test)]
mod tests {
    use roster_model::report::LogStream;

    use super::*;

    #[test]
    fn parts_are_joined_and_other_tasks_start_a_new_line() {
        let mut unfinished = Unfinished::default();
        let mut place = |task: &str, stream, partial| {
            let (task, name) = (task.parse().expect("an id"), String::new());
            unfinished.place(&LogLine { task, name, nanos: 0, stream, line: Vec::new(), partial })
        };
        let (out, err) = (LogStream::Stdout, LogStream::Stderr);
        assert_eq!(place("a", out, true), Place::New);
        assert_eq!(place("a", err, false), Place::New, "another stream");
        assert_eq!(place("a", out, true), Place::GoesOn);
        assert_eq!(place("b", out, true), Place::AfterAnother);
        assert_eq!(place("b", out, false), Place::GoesOn);
        assert_eq!(place("a", out, false), Place::New);
    }
}
