//! Turns a step's log into the output that the client shows, with a note wherever a part is missing.

use roster_agent_containers::linux::logs::{Line, LogError};

const GAP_NOTE: &str = "[roster: output was lost here, because it was read too slowly]\n";

/// An unreadable log does not fail the step, because its layer does not depend on the log.
pub(super) fn render(batch: Result<Vec<Line>, LogError>) -> Vec<u8> {
    let lines = match batch {
        Ok(lines) => lines,
        Err(error) => return format!("[roster: the rest of this step's output is missing: {error}]\n").into_bytes(),
    };
    let mut output = Vec::new();
    for line in lines {
        if line.follows_gap {
            output.extend_from_slice(GAP_NOTE.as_bytes());
        }
        output.extend_from_slice(&line.line);
        output.extend((!line.partial).then_some(b'\n'));
    }
    output
}

#[cfg(test)]
mod tests {
    use std::io;

    use roster_model::report::LogStream;

    use super::*;

    fn line(text: &str) -> Line {
        Line { nanos: 0, stream: LogStream::Stdout, partial: false, line: text.into(), follows_gap: false }
    }

    #[test]
    fn parts_of_a_line_are_joined_and_a_gap_is_marked() {
        let lines = vec![Line { partial: true, ..line("o") }, line("ne"), Line { follows_gap: true, ..line("nine") }];
        assert_eq!(String::from_utf8(render(Ok(lines))).unwrap(), format!("one\n{GAP_NOTE}nine\n"));
    }

    #[test]
    fn an_unreadable_log_is_reported_with_its_cause() {
        let error = LogError::Read { dir: "/logs".into(), source: io::Error::other("too many open files") };
        assert_eq!(
            String::from_utf8(render(Err(error))).unwrap(),
            "[roster: the rest of this step's output is missing: cannot read the log in /logs: too many open files]\n"
        );
    }
}
