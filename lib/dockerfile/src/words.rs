//! Splits words as a shell does, using the Dockerfile's escape character.

use crate::error::ProblemKind;

/// Whether quotes around and within words are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Quotes {
    Kept,
    Removed,
}

/// Splits at unquoted white space.
pub(crate) fn split(text: &str, escape: char, quotes: Quotes) -> Result<Vec<String>, ProblemKind> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut letters = text.chars();
    let kept = |word: &mut String, letter: char| {
        if quotes == Quotes::Kept {
            word.push(letter);
        }
    };
    while let Some(letter) = letters.next() {
        if letter.is_whitespace() {
            words.extend(word.take());
            continue;
        }
        let word = word.get_or_insert_default();
        match letter {
            '\'' | '"' => {
                kept(word, letter);
                loop {
                    match letters.next() {
                        None => return Err(ProblemKind::UnclosedQuote(letter)),
                        Some(end) if end == letter => break,
                        Some(inner) if inner == escape && letter == '"' => match letters.next() {
                            Some(escaped) => {
                                if quotes == Quotes::Kept || !matches!(escaped, '"' | '$') && escaped != escape {
                                    word.push(inner);
                                }
                                word.push(escaped);
                            }
                            None => word.push(inner),
                        },
                        Some(inner) => word.push(inner),
                    }
                }
                kept(word, letter);
            }
            _ if letter == escape => {
                kept(word, letter);
                word.extend(letters.next());
            }
            _ => word.push(letter),
        }
    }
    words.extend(word);
    Ok(words)
}

/// Removes the quotes from one word.
pub(crate) fn unquoted(word: &str, escape: char) -> Result<String, ProblemKind> {
    Ok(split(word, escape, Quotes::Removed)?.concat())
}

/// Splits off the first word and returns it with the rest.
pub(crate) fn first(text: &str) -> (&str, &str) {
    let text = text.trim_start();
    match text.find(char::is_whitespace) {
        Some(at) => (&text[..at], text[at..].trim_start()),
        None => (text, ""),
    }
}
