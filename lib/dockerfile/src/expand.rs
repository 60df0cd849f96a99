//! Variable substitution in words, compatible with BuildKit's Dockerfile frontend.

use std::collections::BTreeMap;

use crate::{budget::Budget, error::ProblemKind};

/// Maximum nesting depth of `${a:-${b:-…}}`.
const MAX_DEPTH: usize = 32;
/// Maximum size of one word. It is also the limit for an image's entire configuration.
const MAX_WORD_BYTES: usize = 1 << 20;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Expander<'a> {
    pub(crate) escape: char,
    pub(crate) variables: &'a BTreeMap<String, String>,
    pub(crate) budget: &'a Budget,
}

struct Reader<'t> {
    rest: std::iter::Peekable<std::str::Chars<'t>>,
    depth: usize,
}

impl Expander<'_> {
    /// Expands one word: removes quotes and substitutes variables.
    pub(crate) fn word(&self, text: &str) -> Result<String, ProblemKind> {
        let mut reader = Reader { rest: text.chars().peekable(), depth: 0 };
        let word = self.until(&mut reader, None)?;
        if word.len() > MAX_WORD_BYTES {
            return Err(ProblemKind::ValueTooLarge { bytes: word.len(), limit: MAX_WORD_BYTES });
        }
        Ok(word)
    }

    /// Expands text in which quotes are literal, such as a heredoc.
    pub(crate) fn text(&self, text: &str) -> Result<String, ProblemKind> {
        let mut reader = Reader { rest: text.chars().peekable(), depth: 0 };
        let mut out = String::new();
        while let Some(letter) = reader.rest.next() {
            match letter {
                '$' => out.push_str(&self.dollar(&mut reader)?),
                _ if letter == self.escape => match reader.rest.next_if(|next| *next == '$' || *next == self.escape) {
                    Some(next) => out.push(next),
                    None => out.push(letter),
                },
                _ => out.push(letter),
            }
        }
        Ok(out)
    }

    fn until(&self, reader: &mut Reader<'_>, end: Option<char>) -> Result<String, ProblemKind> {
        let mut out = String::new();
        while let Some(letter) = reader.rest.next() {
            match letter {
                _ if Some(letter) == end => return Ok(out),
                '\'' => loop {
                    match reader.rest.next() {
                        Some('\'') => break,
                        Some(inner) => out.push(inner),
                        None => return Err(ProblemKind::UnclosedQuote('\'')),
                    }
                },
                '"' => self.double_quoted(reader, &mut out)?,
                '$' => out.push_str(&self.dollar(reader)?),
                _ if letter == self.escape => out.extend(reader.rest.next()),
                _ => out.push(letter),
            }
        }
        match end {
            Some(end) => Err(ProblemKind::UnclosedSubstitution(end)),
            None => Ok(out),
        }
    }

    fn double_quoted(&self, reader: &mut Reader<'_>, out: &mut String) -> Result<(), ProblemKind> {
        loop {
            match reader.rest.next() {
                Some('"') => return Ok(()),
                Some('$') => out.push_str(&self.dollar(reader)?),
                Some(letter) if letter == self.escape => match reader.rest.next() {
                    Some(next) if matches!(next, '"' | '$') || next == self.escape => out.push(next),
                    next => {
                        out.push(letter);
                        out.extend(next);
                    }
                },
                Some(letter) => out.push(letter),
                None => return Err(ProblemKind::UnclosedQuote('"')),
            }
        }
    }

    /// Expands the expression after a `$`.
    fn dollar(&self, reader: &mut Reader<'_>) -> Result<String, ProblemKind> {
        if reader.rest.next_if_eq(&'{').is_none() {
            let name = name(reader);
            if name.is_empty() {
                return Ok("$".to_owned());
            }
            return Ok(self.value(&name)?.unwrap_or_default());
        }
        let name = name(reader);
        if name.is_empty() {
            return Err(ProblemKind::MissingVariableName);
        }
        let value = self.value(&name)?;
        let first = reader.rest.next();
        let (filled, operator) = match first {
            Some('}') => return Ok(value.unwrap_or_default()),
            // With a colon, an empty value counts as unset.
            Some(':') => (value.as_ref().is_some_and(|value| !value.is_empty()), reader.rest.next()),
            operator => (value.is_some(), operator),
        };
        reader.depth += 1;
        if reader.depth > MAX_DEPTH {
            return Err(ProblemKind::NestedTooDeeply);
        }
        let doubled =
            matches!(operator, Some('#' | '%' | '/')) && reader.rest.next_if(|next| Some(*next) == operator).is_some();
        let word = match operator {
            Some('/') => self.until(reader, Some('/'))?,
            _ => self.until(reader, Some('}'))?,
        };
        let found = match operator {
            Some('-') if filled => value.unwrap_or_default(),
            Some('-') => word,
            Some('+') => {
                if filled {
                    word
                } else {
                    String::new()
                }
            }
            Some('?') if filled => value.unwrap_or_default(),
            Some('?') if word.is_empty() => return Err(ProblemKind::UnsetVariable(name)),
            Some('?') => return Err(ProblemKind::UnsetVariableWithHint { name, hint: word }),
            Some('#') => self.trimmed(&value.unwrap_or_default(), &word, doubled, false)?,
            Some('%') => self.trimmed(&value.unwrap_or_default(), &word, doubled, true)?,
            Some('/') => {
                let new = self.until(reader, Some('}'))?;
                self.replaced(&value.unwrap_or_default(), &word, &new, doubled)?
            }
            _ => return Err(ProblemKind::InvalidSubstitution(name)),
        };
        reader.depth -= 1;
        Ok(found)
    }

    fn value(&self, name: &str) -> Result<Option<String>, ProblemKind> {
        let value = self.variables.get(name);
        self.budget.spend(value.map_or(0, String::len))?;
        Ok(value.cloned())
    }

    /// Removes the shortest or longest prefix or suffix that matches the pattern.
    fn trimmed(&self, value: &str, pattern: &str, longest: bool, end: bool) -> Result<String, ProblemKind> {
        let letters =
            |text: &str| -> Vec<char> { if end { text.chars().rev().collect() } else { text.chars().collect() } };
        let value = letters(value);
        let lengths = self.matching_prefixes(&letters(pattern), &value)?;
        let rest = value[if longest { lengths.last() } else { lengths.first() }.copied().unwrap_or(0)..].iter();
        Ok(if end { rest.rev().collect() } else { rest.collect() })
    }

    fn replaced(&self, value: &str, pattern: &str, new: &str, all: bool) -> Result<String, ProblemKind> {
        let (value, pattern): (Vec<char>, Vec<char>) = (value.chars().collect(), pattern.chars().collect());
        let (mut out, mut at) = (String::new(), 0);
        while at < value.len() {
            let Some(length) = self.matching_prefixes(&pattern, &value[at..])?.pop().filter(|length| *length > 0)
            else {
                out.push(value[at]);
                at += 1;
                continue;
            };
            self.budget.spend(new.len())?;
            out.push_str(new);
            at += length;
            if !all {
                break;
            }
        }
        out.extend(&value[at..]);
        Ok(out)
    }

    /// The lengths of the prefixes of `text` that match a pattern with `*` and `?`, in ascending order.
    fn matching_prefixes(&self, pattern: &[char], text: &[char]) -> Result<Vec<usize>, ProblemKind> {
        // `matches[n]`: the first n characters of the pattern match the text that has been read.
        let stars = pattern.iter().take_while(|letter| **letter == '*').count();
        let mut matches: Vec<bool> = (0..=pattern.len()).map(|length| length <= stars).collect();
        let mut lengths = Vec::new();
        for length in 0..=text.len() {
            self.budget.spend(matches.len())?;
            lengths.extend(matches[pattern.len()].then_some(length));
            let Some(letter) = text.get(length).filter(|_| matches.contains(&true)) else { break };
            let mut before = std::mem::take(&mut matches[0]);
            for (at, wanted) in pattern.iter().enumerate() {
                let now = match wanted {
                    '*' => matches[at] || matches[at + 1],
                    _ => before && (*wanted == '?' || wanted == letter),
                };
                before = std::mem::replace(&mut matches[at + 1], now);
            }
        }
        Ok(lengths)
    }
}

fn name(reader: &mut Reader<'_>) -> String {
    let mut name = String::new();
    let digits = reader.rest.peek().is_some_and(char::is_ascii_digit);
    while let Some(letter) = reader
        .rest
        .next_if(|letter| letter.is_ascii_digit() || !digits && (letter.is_ascii_alphabetic() || *letter == '_'))
    {
        name.push(letter);
    }
    name
}
