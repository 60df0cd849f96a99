//! Selects the lines that match a pattern. A line that is unfinished or very long comes in parts.

use std::collections::HashMap;

use roster_proto::{
    pattern::{Regex, matches_line},
    wire::LogLine,
};

/// A longer start of a line is dropped if it does not match.
const MAX_HELD_BYTES: usize = 16 << 10;

pub(super) struct LineFilter {
    pattern: Regex,
    /// The unfinished line of stdout and of stderr.
    unfinished: HashMap<i32, Unfinished>,
}

enum Unfinished {
    /// Its start was sent, so its other parts follow.
    Matched,
    /// Its start, which may match together with the next part.
    Held(Vec<u8>),
}

impl LineFilter {
    pub(super) fn new(pattern: Regex) -> Self {
        Self { pattern, unfinished: HashMap::new() }
    }

    pub(super) fn select(&mut self, mut part: LogLine) -> Option<LogLine> {
        let earlier = self.unfinished.remove(&part.stream);
        if let Some(Unfinished::Held(start)) = &earlier {
            part.line = [&start[..], &part.line[..]].concat().into();
        }
        let is_match = matches!(earlier, Some(Unfinished::Matched)) || matches_line(&self.pattern, &part.line);
        if part.partial && is_match {
            self.unfinished.insert(part.stream, Unfinished::Matched);
        } else if part.partial && part.line.len() <= MAX_HELD_BYTES {
            self.unfinished.insert(part.stream, Unfinished::Held(part.line.to_vec()));
        }
        is_match.then_some(part)
    }
}

#[cfg(test)]
mod tests {
    use roster_proto::pattern::{any_case, compile};

    use super::*;

    /// A part that does not end with a newline is continued by the next.
    fn search(text: &str, parts: &[&str]) -> Vec<String> {
        let mut filter = LineFilter::new(compile(&any_case(text)).unwrap());
        let lines = parts.iter().map(|part| LogLine {
            line: part.trim_end_matches('\n').to_owned().into(),
            partial: !part.ends_with('\n'),
            ..LogLine::default()
        });
        lines.filter_map(|line| filter.select(line)).map(|line| String::from_utf8_lossy(&line.line).into()).collect()
    }

    #[test]
    fn a_match_may_span_colours() {
        let line = "\x1b[31mERROR\x1b[0m: disk full";
        assert_eq!(search("error: disk", &[line]), [line]);
    }

    #[test]
    fn a_matching_line_is_complete_although_it_came_in_parts() {
        let parts = ["other\n", "Loading ", "40%", " done\n", "Loading ", "50%\n"];
        assert_eq!(search("loading 40", &parts), ["Loading 40%", " done"]);
    }
}
