//! `.dockerignore`: which files of a directory are excluded from the build context.
//!
//! The rules are Docker's, not git's: patterns are relative to the context root, the last matching one wins, and `!`
//! can re-include a path even below an excluded directory.

use crate::error::{PatternError, Problem};

/// A list of patterns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ignore {
    rules: Vec<Rule>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Rule {
    takes_back: bool,
    pattern: Vec<Piece>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Piece {
    Letter(char),
    /// `?`
    One,
    /// `*`: any characters within one path component.
    Some,
    /// `**/`: zero or more directories.
    Directories,
    /// `**` at the start or end of a pattern: any characters, including slashes.
    All,
    Class {
        negated: bool,
        ranges: Vec<(char, char)>,
    },
}

impl Ignore {
    /// Parses a `.dockerignore` file. Errors carry a 1-based line number.
    pub fn parse(content: impl AsRef<[u8]>) -> Result<Self, Problem> {
        // Invalid bytes are replaced as in the paths that the patterns are matched against.
        let (text, ..) = encoding_rs::UTF_8.decode(content.as_ref());
        let mut rules = Vec::new();
        for (line, number) in text.lines().flat_map(|line| line.split('\r')).zip(1..) {
            if line.starts_with('#') || line.trim().is_empty() {
                continue;
            }
            rules.extend(Rule::parse(line.trim()).map_err(|error| Problem::new(number, error))?);
        }
        Ok(Self { rules })
    }

    /// Builds the list from `COPY --exclude` patterns.
    pub fn of(patterns: &[String]) -> Result<Self, PatternError> {
        let rules = patterns.iter().map(|pattern| Rule::parse(pattern.trim()));
        let rules: Result<Vec<_>, _> = rules.collect();
        Ok(Self { rules: rules?.into_iter().flatten().collect() })
    }

    /// Whether a path, relative to the context root, is excluded.
    pub fn excludes_path(&self, path: &str) -> bool {
        let mut out = false;
        for rule in &self.rules {
            // Skip rules that could not change the result.
            if rule.takes_back == out && rule.matches_path_or_parent(path) {
                out = !rule.takes_back;
            }
        }
        out
    }

    /// Whether there is any `!` exception, which could re-include a path below an excluded directory.
    pub fn takes_back(&self) -> bool {
        self.rules.iter().any(|rule| rule.takes_back)
    }

    /// Whether an exception can match anything below this excluded directory. If not, it need not be read.
    pub fn has_exception_below(&self, directory: &str) -> bool {
        let inside = format!("{directory}/");
        let later =
            self.rules.iter().rev().take_while(|rule| rule.takes_back || !rule.matches_path_or_parent(directory));
        later.filter(|rule| rule.takes_back).any(|rule| matches(&rule.pattern, &inside) != Match::No)
    }

    pub fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }
}

impl Rule {
    fn parse(text: &str) -> Result<Option<Self>, PatternError> {
        let (takes_back, text) = text.strip_prefix('!').map_or((false, text), |rest| (true, rest.trim()));
        if text.is_empty() {
            return Err(PatternError::EmptyException);
        }
        let mut names: Vec<&str> = Vec::new();
        for name in text.split('/') {
            match name {
                "" | "." => {}
                ".." => _ = names.pop(),
                name => names.push(name),
            }
        }
        if names.is_empty() {
            return Ok(None);
        }
        Ok(Some(Self { takes_back, pattern: pieces(&names.join("/"))? }))
    }

    fn matches_path_or_parent(&self, path: &str) -> bool {
        let above = path.char_indices().filter(|(_, letter)| *letter == '/').map(|(at, _)| &path[..at]);
        above.chain([path]).any(|path| matches(&self.pattern, path) == Match::Whole)
    }
}

fn pieces(text: &str) -> Result<Vec<Piece>, PatternError> {
    let mut pieces = Vec::new();
    let mut letters = text.chars().peekable();
    while let Some(letter) = letters.next() {
        pieces.push(match letter {
            '*' if letters.next_if_eq(&'*').is_some() => {
                let slash = letters.next_if_eq(&'/').is_some();
                let is_last = letters.peek().is_none();
                // `**.go` matches every name with that suffix, at any depth.
                let is_suffix = pieces.is_empty() && !slash && letters.clone().all(|letter| !"*?[\\".contains(letter));
                if is_last || is_suffix { Piece::All } else { Piece::Directories }
            }
            '*' => Piece::Some,
            '?' => Piece::One,
            '\\' => Piece::Letter(letters.next().unwrap_or('\\')),
            '[' => {
                let negated = letters.next_if_eq(&'^').is_some();
                let mut ranges = Vec::new();
                loop {
                    let mut next = || match letters.next() {
                        Some('\\') => letters.next(),
                        other => other,
                    };
                    let from = next().ok_or(PatternError::UnclosedClass)?;
                    if from == ']' && !ranges.is_empty() {
                        break;
                    }
                    let to = match letters.next_if_eq(&'-') {
                        Some(_) => letters.next().ok_or(PatternError::UnclosedClass)?,
                        None => from,
                    };
                    ranges.push((from, to));
                }
                Piece::Class { negated, ranges }
            }
            letter => Piece::Letter(letter),
        });
    }
    Ok(pieces)
}

#[derive(PartialEq, Eq)]
enum Match {
    No,
    /// A longer path may match.
    Prefix,
    Whole,
}

/// Matches without backtracking, by tracking the set of path positions reachable after each piece.
fn matches(pattern: &[Piece], path: &str) -> Match {
    let path: Vec<char> = path.chars().collect();
    let mut reached = vec![false; path.len() + 1];
    reached[0] = true;
    let mut otherwise = Match::No;
    for piece in pattern {
        if reached[path.len()] {
            otherwise = Match::Prefix;
        }
        let mut next = vec![false; path.len() + 1];
        let mut open = false;
        for at in 0..=path.len() {
            match piece {
                Piece::Some => {
                    open |= reached[at];
                    next[at] = open;
                    open &= path.get(at).is_some_and(|letter| *letter != '/');
                }
                Piece::All => {
                    open |= reached[at];
                    next[at] = open;
                }
                Piece::Directories => {
                    next[at] = reached[at] || open && path[at - 1] == '/';
                    open |= reached[at];
                }
                Piece::Letter(_) | Piece::One | Piece::Class { .. } => {
                    let Some(letter) = path.get(at).filter(|_| reached[at]) else { continue };
                    next[at + 1] = match piece {
                        Piece::Letter(wanted) => wanted == letter,
                        Piece::Class { negated, ranges } => {
                            *letter != '/' && ranges.iter().any(|(from, to)| (from..=to).contains(&letter)) != *negated
                        }
                        _ => *letter != '/',
                    };
                }
            }
        }
        reached = next;
    }
    if reached[path.len()] { Match::Whole } else { otherwise }
}
