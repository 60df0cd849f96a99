//! Lines too long to come in one piece. Their parts are put one after the other, and another replica's line that comes
//! in between does not end up in the middle of one.

use roster_model::{id::TaskId, report::LogLine};

/// Of standard output and standard error, whose line was not ended.
#[derive(Debug, Default)]
pub(super) struct Unfinished([Option<TaskId>; 2]);

/// Where a line, or part of one, is to be put.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    /// On a line of its own.
    New,
    /// Behind what was printed last.
    GoesOn,
    /// As `New`, once the line of another replica's is ended.
    AfterAnother,
}

impl Unfinished {
    /// To be asked once for each that is printed.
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
    fn parts_go_on_and_others_begin_anew() {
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
