//! Splits `command: one "two three"` into words by their quotes, and nothing more: no variables, no globs, no
//! operators. Pure.

/// The rules for backslashes and command substitutions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dialect {
    /// A shell's rules (POSIX 2.2 and 2.3).
    Posix,
    /// The rules of go-shellwords, which Compose uses. Outside single quotes, `\n` is a newline, `\t` is a tab, and any
    /// other backslash is removed. `$(a b)` and a text in backticks are not split.
    Compose,
}

/// The words, and the first part of them that only a shell would interpret.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Words {
    pub(super) words: Vec<String>,
    /// The first unquoted `&&`, `;`, `>` or the like.
    pub(super) operator: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unfinished {
    Quote(char),
    Escape,
}

/// Characters that form shell operators. Compose ends the command at the first one.
const OPERATORS: [char; 5] = ['&', '|', ';', '<', '>'];

/// Quotes a word for the shell, if necessary.
pub(super) fn quote(word: &str) -> String {
    let is_plain = |c: char| c.is_alphanumeric() || "-_./:=@%+,".contains(c);
    match !word.is_empty() && word.chars().all(is_plain) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

pub(super) fn split(text: &str, dialect: Dialect) -> Result<Words, Unfinished> {
    let mut out = Words::default();
    let mut chars = text.chars().peekable();
    loop {
        while chars.next_if(|c| c.is_ascii_whitespace()).is_some() {}
        if chars.peek().is_none() {
            return Ok(out);
        }
        // Quotes can produce an empty word; a line continuation cannot.
        let (mut word, mut is_word) = (String::new(), false);
        while let Some(c) = chars.next_if(|c| !c.is_ascii_whitespace()) {
            match c {
                '\'' => copy_until('\'', &mut chars, &mut word)?,
                '"' => double_quoted(&mut chars, &mut word, dialect)?,
                '\\' => match chars.next().ok_or(Unfinished::Escape)? {
                    '\n' => continue,
                    c => word.push(unescape(c, dialect)),
                },
                '`' | '(' if dialect == Dialect::Compose && (c == '`' || word.ends_with('$')) => {
                    let end = if c == '(' { ')' } else { c };
                    word.push(c);
                    copy_until(end, &mut chars, &mut word)?;
                    word.push(end);
                }
                c if OPERATORS.contains(&c) && out.operator.is_none() => {
                    let mut operator = String::from(c);
                    while let Some(next) = chars.next_if(|next| OPERATORS.contains(next)) {
                        operator.push(next);
                    }
                    word.push_str(&operator);
                    out.operator = Some(operator);
                }
                c => word.push(c),
            }
            is_word = true;
        }
        if is_word {
            out.words.push(word);
        }
    }
}

/// Consumes `end` too, without copying it.
fn copy_until(end: char, chars: &mut impl Iterator<Item = char>, word: &mut String) -> Result<(), Unfinished> {
    loop {
        match chars.next().ok_or(Unfinished::Quote(end))? {
            c if c == end => return Ok(()),
            c => word.push(c),
        }
    }
}

fn double_quoted(
    chars: &mut impl Iterator<Item = char>,
    word: &mut String,
    dialect: Dialect,
) -> Result<(), Unfinished> {
    loop {
        match chars.next().ok_or(Unfinished::Quote('"'))? {
            '"' => return Ok(()),
            '\\' => match chars.next().ok_or(Unfinished::Quote('"'))? {
                '\n' => {}
                c if dialect == Dialect::Posix && !matches!(c, '"' | '\\' | '$' | '`') => word.extend(['\\', c]),
                c => word.push(unescape(c, dialect)),
            },
            c => word.push(c),
        }
    }
}

/// The character that a backslash and `c` stand for.
fn unescape(c: char, dialect: Dialect) -> char {
    match (dialect, c) {
        (Dialect::Compose, 'n') => '\n',
        (Dialect::Compose, 't') => '\t',
        _ => c,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{
        Dialect::{Compose, Posix},
        *,
    };

    #[test]
    fn compose_removes_backslashes_outside_single_quotes() {
        let cases: [(&str, &[&str]); 6] = [
            (r#"sh -c "a && \ b""#, &["sh", "-c", "a &&  b"]),
            (r#""a=1\nb=\t\d" x\n"#, &["a=1\nb=\td", "x\n"]),
            (r#"'\n' "\\n""#, &[r"\n", r"\n"]),
            ("serve \\\n  --port \"8\\\n0\"", &["serve", "--port", "80"]),
            ("echo $(a 'b' | c)d `e f`", &["echo", "$(a 'b' | c)d", "`e f`"]),
            ("a (b c)", &["a", "(b", "c)"]),
        ];
        for (text, want) in cases {
            assert_eq!(split(text, Compose).expect(text).words, want, "{text}");
        }
    }

    #[test]
    fn quotes_and_escapes() {
        let cases: [(&str, &[&str]); 11] = [
            ("", &[]),
            ("  a\t b\n", &["a", "b"]),
            (r"a\ b \'", &["a b", "'"]),
            (r#"'a "b" \n'"#, &[r#"a "b" \n"#]),
            (r#""a 'b' \"c\" \\ \$ \n""#, &[r#"a 'b' "c" \ $ \n"#]),
            (r#"--x="a b"'c'd"#, &["--x=a bcd"]),
            ("'' \"\"", &["", ""]),
            ("a\\\nb", &["ab"]),
            ("a \\\n  b", &["a", "b"]),
            ("a ''\\\n b", &["a", "", "b"]),
            ("# is no comment", &["#", "is", "no", "comment"]),
        ];
        for (text, want) in cases {
            assert_eq!(split(text, Posix).expect(text).words, want, "{text}");
        }
        assert_eq!(split("'a", Posix), Err(Unfinished::Quote('\'')));
        assert_eq!(split("\"a\\\"", Posix), Err(Unfinished::Quote('"')));
        assert_eq!(split("a\\", Posix), Err(Unfinished::Escape));
    }

    #[test]
    fn operators_are_reported_unless_quoted() {
        let operator = |text| split(text, Compose).expect("words").operator;
        for (text, want) in [("a && b | c", "&&"), ("prepare; serve", ";"), ("serve >/log", ">"), ("a&b", "&")] {
            assert_eq!(operator(text).as_deref(), Some(want), "{text}");
        }
        assert_eq!(operator("a '&&' \\| \"x>y\""), None);
        assert_eq!(split("a;b >>c", Compose).expect("words").words, ["a;b", ">>c"]);
    }

    proptest! {
        #[test]
        fn quoted_words_round_trip(words in prop::collection::vec("[^\0]{0,10}", 0..6)) {
            let line: Vec<String> = words.iter().map(|word| format!("'{}'", word.replace('\'', r"'\''"))).collect();
            prop_assert_eq!(split(&line.join(" "), Compose).expect("closed").words, words);
        }

        #[test]
        fn no_text_makes_it_panic(text in "\\PC{0,40}") {
            let _ = (split(&text, Posix), split(&text, Compose));
        }
    }
}
