//! Joins the lines of a Dockerfile into instructions, handling parser directives, continuations, comments and heredocs.

use std::collections::HashMap;

use crate::{
    MAX_INSTRUCTIONS,
    error::{Problem, ProblemKind},
    instruction::Heredoc,
    words::{self, Quotes},
};

/// Instructions that can have heredocs, also after ONBUILD.
const WITH_HEREDOCS: [&str; 3] = ["ADD", "COPY", "RUN"];

/// The parser directives at the top of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Directives {
    pub escape: char,
    pub syntax: Option<String>,
}

/// The source text of one instruction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Statement {
    /// The line of its first word.
    pub(crate) line: u32,
    pub(crate) end: u32,
    /// The text without comments and line breaks.
    pub(crate) text: String,
    pub(crate) heredocs: Vec<Heredoc>,
}

pub(crate) fn read(text: &str) -> Result<(Directives, Vec<Statement>), Problem> {
    if text.trim_end().contains('\r') && !text.trim_end().contains('\n') {
        return Err(Problem::new(1, ProblemKind::LineEndings));
    }
    let mut lines = text.lines().zip(1u32..).peekable();
    // The last line with each text, ignoring white space around it.
    let last_lines: HashMap<&str, u32> = lines.clone().map(|(line, number)| (line.trim(), number)).collect();
    let mut directives = Directives { escape: '\\', syntax: None };
    let mut seen = Vec::new();
    while let Some((name, value)) = lines.peek().and_then(|(line, _)| directive(line)) {
        let Some((_, number)) = lines.next() else { break };
        if seen.contains(&name) {
            return Err(Problem::new(number, ProblemKind::DuplicateDirective(name)));
        }
        match name.as_str() {
            "escape" if matches!(value, "\\" | "`") => directives.escape = if value == "`" { '`' } else { '\\' },
            "escape" => return Err(Problem::new(number, ProblemKind::InvalidEscape(value.to_owned()))),
            "syntax" => directives.syntax = Some(value.to_owned()),
            _ => {}
        }
        seen.push(name);
    }
    let mut statements = Vec::new();
    while let Some((first, line)) = lines.next() {
        let first = first.trim_start();
        if first.is_empty() || first.starts_with('#') {
            continue;
        }
        let (mut text, mut goes_on) = continued(first, directives.escape);
        let mut end = line;
        while goes_on {
            let Some((more, number)) = lines.next() else { break };
            end = number;
            let start = more.trim_start();
            if start.is_empty() || start.starts_with('#') {
                continue;
            }
            let (more, again) = continued(more, directives.escape);
            text.push_str(&more);
            goes_on = again;
        }
        if text.trim().is_empty() {
            continue;
        }
        let later_line = |name: &str, after: u32| last_lines.get(name).copied().filter(|number| *number > after);
        let mut heredocs = match may_have_heredocs(&text) {
            true => heredocs(&text, directives.escape, |name| later_line(name, end).is_some()),
            false => Vec::new(),
        };
        for heredoc in &mut heredocs {
            let start = end;
            loop {
                let Some((content, number)) = lines.next() else {
                    let name = heredoc.name.clone();
                    return Err(match later_line(&name, start) {
                        Some(number) => Problem::new(number, ProblemKind::PaddedHeredocEnd { name, start: line }),
                        None => Problem::new(line, ProblemKind::UnterminatedHeredoc(name)),
                    });
                };
                end = number;
                let content = if heredoc.strips_tabs { content.trim_start_matches('\t') } else { content };
                if content == heredoc.name {
                    break;
                }
                heredoc.content.push_str(content);
                heredoc.content.push('\n');
            }
        }
        if statements.len() == MAX_INSTRUCTIONS {
            return Err(Problem::new(line, ProblemKind::TooMany { what: "instructions", limit: MAX_INSTRUCTIONS }));
        }
        statements.push(Statement { line, end, text: text.trim_end().to_owned(), heredocs });
    }
    Ok((directives, statements))
}

/// Parses `# name=value` for a known directive. Any other line ends the directives.
fn directive(line: &str) -> Option<(String, &str)> {
    let (name, value) = line.trim_start().strip_prefix('#')?.split_once('=')?;
    let name = name.trim().to_ascii_lowercase();
    matches!(name.as_str(), "syntax" | "escape" | "check").then_some((name, value.trim()))
}

/// Strips a trailing continuation character and returns whether there was one. An escaped one does not count.
fn continued(line: &str, escape: char) -> (String, bool) {
    let trimmed = line.trim_end_matches([' ', '\t']);
    match trimmed.strip_suffix(escape) {
        Some(rest) if !rest.ends_with(escape) => (rest.to_owned(), true),
        _ => (line.to_owned(), false),
    }
}

fn may_have_heredocs(text: &str) -> bool {
    let mut words = text.split_ascii_whitespace().map(str::to_ascii_uppercase);
    let mut first = words.next();
    if first.as_deref() == Some("ONBUILD") {
        first = words.next();
    }
    text.contains("<<") && first.is_some_and(|word| WITH_HEREDOCS.contains(&word.as_str()))
}

/// The heredocs that the line declares, still without content. `<< NAME` with a space counts only if `is_closed`,
/// because it may also be a shift, as in `$((1 << 4))`.
fn heredocs(text: &str, escape: char, is_closed: impl Fn(&str) -> bool) -> Vec<Heredoc> {
    let Ok(words) = words::split(text, escape, Quotes::Kept) else { return Vec::new() };
    let found = join_heredoc_names(words).into_iter().filter_map(|(word, is_joined)| {
        heredoc(&word, escape).filter(|heredoc| !is_joined || is_closed(&heredoc.name))
    });
    found.collect()
}

/// Joins `<<` and the following name into one word. Returns for each word whether it was joined.
pub(crate) fn join_heredoc_names(words: Vec<String>) -> Vec<(String, bool)> {
    let (mut joined, mut words) = (Vec::new(), words.into_iter());
    while let Some(word) = words.next() {
        let is_operator = matches!(word.trim_start_matches(|letter: char| letter.is_ascii_digit()), "<<" | "<<-");
        joined.push(match is_operator {
            true => (format!("{word} {}", words.next().unwrap_or_default()), true),
            false => (word, false),
        });
    }
    joined
}

/// Parses a word that is exactly `<<NAME`, `<< NAME`, `<<-NAME` or `3<<"NAME"`.
pub(crate) fn heredoc(word: &str, escape: char) -> Option<Heredoc> {
    let rest = word.trim_start_matches(|letter: char| letter.is_ascii_digit()).strip_prefix("<<")?;
    let (rest, strips_tabs) = rest.strip_prefix('-').map_or((rest, false), |rest| (rest, true));
    let rest = rest.trim_start();
    let [name]: [String; 1] = words::split(rest, escape, Quotes::Removed).ok()?.try_into().ok()?;
    if name.is_empty() || rest.contains('<') {
        return None;
    }
    Some(Heredoc { expands: name == rest, name, strips_tabs, content: String::new() })
}
