//! `.env` files: `NAME=value` or `NAME: value` lines, as `docker compose` reads them.
//!
//! Supports comments (`#` at the start of a line, or after white space following a value), `export`, single quotes
//! (literal except for `\'`), double quotes (escapes, variables), multi-line quoted values, several quoted values on
//! one line, and variables in unquoted values. Does no I/O: the caller passes the text and the variables. Errors go to
//! the diagnostics with the env file's own name and line.

use std::{collections::BTreeMap, ops::Range};

use super::{
    interpolate::{Lookup, interpolate},
    problem::{Diagnostics, Source, quoted},
};

/// Maximum total size of all values after interpolation, in bytes.
const MAX_VALUES: usize = 4 << 20;

/// Returns the variables that the file defines. For interpolation, `outer` takes precedence over earlier lines of the
/// file, and those over the variables of `earlier` files.
pub(super) fn parse(
    source: &Source,
    outer: Lookup<'_>,
    earlier: &BTreeMap<String, String>,
    diagnostics: &mut Diagnostics,
) -> BTreeMap<String, String> {
    let mut reader = Reader {
        source,
        text: source.text(),
        at: 0,
        name: "",
        outer,
        earlier,
        diagnostics,
        values: BTreeMap::new(),
        size: 0,
    };
    reader.file();
    reader.values
}

/// Parses `format: raw`, as `docker run --env-file` does: values are taken literally.
pub(super) fn parse_raw(source: &Source, outer: Lookup<'_>, diagnostics: &mut Diagnostics) -> BTreeMap<String, String> {
    let mut values = BTreeMap::new();
    let mut at = 0;
    for line in source.text().split('\n') {
        let start = at + line.len() - line.trim_start().len();
        at += line.len() + 1;
        let line = line.trim_start();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let (name, value) = line.split_once('=').map_or((line, None), |(name, value)| (name, Some(value)));
        if name.is_empty() || name.contains(char::is_whitespace) || line.contains('\0') {
            let message = format!("{} is not a valid variable name", quoted(name));
            diagnostics.error(source, source.span(start..start + name.len().max(1)), message).help("write NAME=value");
            continue;
        }
        // A name without a value takes its value from the environment.
        if let Some(value) = value.or_else(|| outer(name)) {
            values.insert(name.to_owned(), value.to_owned());
        }
    }
    values
}

struct Reader<'a, 'v> {
    source: &'a Source,
    text: &'a str,
    at: usize,
    /// The variable that is being defined.
    name: &'a str,
    outer: Lookup<'v>,
    earlier: &'a BTreeMap<String, String>,
    diagnostics: &'a mut Diagnostics,
    values: BTreeMap<String, String>,
    size: usize,
}

fn is_blank(c: char) -> bool {
    c != '\n' && c.is_whitespace()
}

/// Follows Compose, where `2FA` and `LIST[0]` are valid names.
fn is_name(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "_.-[]".contains(c))
}

impl<'a> Reader<'a, '_> {
    fn rest(&self) -> &'a str {
        &self.text[self.at..]
    }

    fn skip(&mut self, which: fn(char) -> bool) {
        self.at = self.text.len() - self.rest().trim_start_matches(which).len();
    }

    fn line_end(&self) -> usize {
        self.rest().find('\n').map_or(self.text.len(), |at| self.at + at)
    }

    fn error(&mut self, range: Range<usize>, message: impl Into<String>, help: &str) {
        self.diagnostics.error(self.source, self.source.span(range), message).help(help);
    }

    fn file(&mut self) {
        if let Some((at, c)) = self.text.char_indices().find(|(_, c)| c.is_control() && !matches!(c, '\n' | '\t')) {
            let message = format!("the file has a control character here (U+{:04X})", u32::from(c));
            return self.error(at..at + 1, message, "remove it; in double quotes a tab may be written as \\t");
        }
        loop {
            self.skip(char::is_whitespace);
            if self.rest().is_empty() {
                return;
            }
            if self.rest().starts_with('#') || self.definition().is_none() {
                self.at = self.line_end();
            }
            if self.size > MAX_VALUES {
                let message = format!("the values of this file are larger than {} MiB", MAX_VALUES >> 20);
                return self.error(self.at..self.at, message, "use fewer nested variables");
            }
        }
    }

    /// Parses one definition. Returns `None` if the line is invalid.
    fn definition(&mut self) -> Option<()> {
        if let Some(rest) = self.rest().strip_prefix("export").filter(|rest| rest.starts_with(is_blank)) {
            self.at = self.text.len() - rest.len();
            self.skip(is_blank);
        }
        let (start, line_end) = (self.at, self.line_end());
        let line = &self.text[start..line_end];
        let name_end = line.find(['=', ':', '#']).filter(|at| !line[*at..].starts_with('#'));
        let name = line[..name_end.unwrap_or(line.len())].trim_end();
        let name = if name_end.is_none() { name.split('#').next().unwrap_or_default().trim_end() } else { name };
        if !is_name(name) {
            let message = if name.is_empty() {
                "the variable name is missing".to_owned()
            } else {
                format!("{} is not a valid variable name", quoted(name))
            };
            self.error(
                start..start + name.len().max(1),
                message,
                "write NAME=value; a comment begins with `#`; a value over several lines needs quotes",
            );
            return None;
        }
        match name_end {
            Some(separator) => {
                self.at = start + separator + 1;
                self.skip(is_blank);
                if self.at > start + separator + 1 && self.rest().starts_with('#') {
                    let span = self.source.span(self.at..line_end);
                    let message = format!("this is the value of `{name}`, not a comment");
                    let help = format!("write {name}=\"\" for an empty value, or put this one into quotes");
                    self.diagnostics.warning(self.source, span, message).help(help);
                }
                self.name = name;
                let value = self.value()?;
                self.size += name.len() + value.len();
                self.values.insert(name.to_owned(), value);
            }
            // A name without a value takes its value from the environment.
            None => {
                if let Some(value) = (self.outer)(name) {
                    self.values.insert(name.to_owned(), value.to_owned());
                }
                self.at = line_end;
            }
        }
        Some(())
    }

    fn value(&mut self) -> Option<String> {
        match self.rest().chars().next() {
            Some('\'') => {
                let (raw, _) = self.quoted('\'')?;
                Some(raw.replace("\\'", "'"))
            }
            Some('"') => {
                let (raw, range) = self.quoted('"')?;
                self.expanded(&unescape(raw), range)
            }
            _ => {
                let line = &self.text[self.at..self.line_end()];
                let comment = line
                    .char_indices()
                    .find(|(at, c)| *c == '#' && line[..*at].chars().next_back().is_some_and(char::is_whitespace));
                let raw = line[..comment.map_or(line.len(), |(at, _)| at)].trim_end();
                let range = self.at..self.at + raw.len();
                self.at = self.line_end();
                self.expanded(raw, range)
            }
        }
    }

    /// Reads a quoted value, which may span lines. Only a comment or another `NAME=value` may follow it.
    fn quoted(&mut self, quote: char) -> Option<(&'a str, Range<usize>)> {
        let start = self.at + 1;
        let mut escaped = false;
        // `'C:\'` is a path: in single quotes, a backslash escapes a quote only if more of the value follows.
        let is_last = |at: usize| {
            let rest = self.text[at + 1..].trim_start_matches(is_blank);
            rest.is_empty() || rest.starts_with(['\n', '#'])
        };
        let close = self.text[start..].char_indices().find(|(at, c)| {
            let closes = *c == quote && (!escaped || quote == '\'' && is_last(start + at));
            escaped = *c == '\\' && !escaped;
            closes
        });
        let Some((length, _)) = close else {
            self.error(self.at..self.line_end(), format!("this quote ({quote}) is not closed"), "close the quote");
            self.at = self.text.len();
            return None;
        };
        let range = start..start + length;
        self.at = range.end + 1;
        self.skip(is_blank);
        let rest = &self.text[self.at..self.line_end()];
        if self.at > range.end + 1 && rest.split_once('=').is_some_and(|(name, _)| is_name(name)) {
            return Some((&self.text[range.clone()], range));
        }
        if !rest.is_empty() && !rest.starts_with('#') {
            self.error(
                self.at..self.line_end(),
                "unexpected text after the closing quote",
                "put the whole value into the quotes, and write \\\" or \\' for a quote inside",
            );
            return None;
        }
        self.at = self.line_end();
        Some((&self.text[range.clone()], range))
    }

    fn expanded(&mut self, raw: &str, range: Range<usize>) -> Option<String> {
        let (outer, values, earlier) = (self.outer, &self.values, self.earlier);
        let lookup =
            |name: &str| outer(name).or_else(|| values.get(name).or_else(|| earlier.get(name)).map(String::as_str));
        let result = interpolate(raw, &lookup);
        // Unescaping shifts the offsets; in that case, point at the whole value.
        let exact = self.text[range.clone()] == *raw;
        let place = |part: &Range<usize>| {
            if exact { range.start + part.start..range.start + part.end } else { range.clone() }
        };
        match result {
            Ok(expansion) => {
                self.diagnostics.record_definition(self.source, self.name, range.clone(), &expansion);
                for (name, part) in expansion.unset {
                    if self.diagnostics.is_full() {
                        break;
                    }
                    let span = self.source.span(place(&part));
                    let message = format!("the variable `{name}` is not set: using an empty string");
                    self.diagnostics.warning(self.source, span, message).help("use single quotes for a literal `$`");
                }
                Some(expansion.text)
            }
            Err(fault) => {
                let or = if fault.is_syntax { "; or put the value into single quotes" } else { "" };
                let help = format!("{}{or}", fault.help);
                self.error(place(&fault.range), fault.message, &help);
                None
            }
        }
    }
}

/// Resolves escapes. `\$` becomes `$$`, which is how interpolation escapes a dollar sign.
fn unescape(raw: &str) -> String {
    let mut out = String::with_capacity(raw.len());
    let mut chars = raw.chars();
    while let Some(c) = chars.next() {
        if c != '\\' {
            out.push(c);
            continue;
        }
        match chars.next() {
            Some('n') => out.push('\n'),
            Some('r') => out.push('\r'),
            Some('t') => out.push('\t'),
            Some('$') => out.push_str("$$"),
            Some(c @ ('"' | '\\')) => out.push(c),
            Some(c) => out.extend(['\\', c]),
            None => out.push('\\'),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn read(text: &str) -> (BTreeMap<String, String>, Vec<String>) {
        let mut diagnostics = Diagnostics::default();
        let outside = |name: &str| (name == "OUTSIDE").then_some("outside");
        let source = crate::files::source(".env".to_owned(), Ok(text.into()), &mut diagnostics).expect("valid text");
        let values = parse(&source, &outside, &BTreeMap::new(), &mut diagnostics);
        let found = match diagnostics.finish(Some(())) {
            Ok((_, warnings)) => warnings,
            Err(problems) => problems.found,
        };
        (values, found.iter().map(ToString::to_string).collect())
    }

    #[test]
    fn every_notation() {
        let cases = [
            ("A=b", "b"),
            ("A = b ", "b"),
            ("export A=b", "b"),
            ("\u{feff}A=b\r\n", "b"),
            ("A=b # comment", "b"),
            ("A=b#no comment", "b#no comment"),
            ("A=#ff0000", "#ff0000"),
            ("A=#a # comment", "#a"),
            ("A=", ""),
            ("A=\"\" # comment", ""),
            ("A='b' C='d'", "b"),
            ("C=\"d\"  A=\"b\" # comment", "b"),
            ("A=b=c", "b=c"),
            ("A='b # $C \\n'  # comment", "b # $C \\n"),
            ("A='Let\\'s go'", "Let's go"),
            ("A='C:\\dir\\'  # comment", "C:\\dir\\"),
            ("A='a\\\\'", "a\\\\"),
            ("A: b", "b"),
            ("A:b=c", "b=c"),
            ("A=b:c", "b:c"),
            ("A : 'b c'", "b c"),
            (r#"A="b \"c\" \n\t\\ \$D \x""#, "b \"c\" \n\t\\ $D \\x"),
            ("A=\"one\ntwo\"", "one\ntwo"),
            ("A='one\ntwo'", "one\ntwo"),
            ("A=${OUTSIDE}!", "outside!"),
            ("A=\"$OUTSIDE\"", "outside"),
            ("B=1\nA=$B$B", "11"),
            ("A=1\nA=2", "2"),
            ("A=$$", "$"),
            ("\n\n  # only\nA=b\n\n", "b"),
        ];
        for (text, want) in cases {
            let (values, output) = read(text);
            assert_eq!(values.get("A").map(String::as_str), Some(want), "{text:?}");
            assert_eq!(output, [] as [String; 0], "{text:?}");
        }
        for name in ["2FA", "LIST[0]", "a.b-c"] {
            assert_eq!(read(&format!("{name}=on")), (BTreeMap::from([(name.into(), "on".into())]), vec![]));
        }
        assert_eq!(read("OUTSIDE\nNOWHERE # comment").0, BTreeMap::from([("OUTSIDE".into(), "outside".into())]));
    }

    #[test]
    fn raw_values_are_literal() {
        let mut diagnostics = Diagnostics::default();
        let text = "# comment\nA=\"b\" # $C\n\n  D='\nOUTSIDE\nNOWHERE";
        let values =
            parse_raw(&Source::new(".env", text), &|name| (name == "OUTSIDE").then_some("x"), &mut diagnostics);
        let want = [("A", "\"b\" # $C"), ("D", "'"), ("OUTSIDE", "x")];
        assert_eq!(values, want.map(|(name, value)| (name.to_owned(), value.to_owned())).into());
        parse_raw(&Source::new(".env", "A B=1"), &|_| None, &mut diagnostics);
        assert!(diagnostics.finish(Some(())).is_err());
    }

    #[test]
    fn the_environment_overrides_the_file_only_for_interpolation() {
        let (values, _) = read("OUTSIDE=file\nA=$OUTSIDE");
        assert_eq!((values["OUTSIDE"].as_str(), values["A"].as_str()), ("file", "outside"));
    }

    /// Compose treats it as the value, so Roster does too, but the author may have meant a comment.
    #[test]
    fn what_looks_like_a_comment_in_the_place_of_a_value_is_warned_of() {
        let (values, output) = read("A= # the colour\nB=2");
        assert_eq!((values["A"].as_str(), values["B"].as_str()), ("# the colour", "2"));
        assert!(output.len() == 1 && output[0].contains("the value of `A`, not a comment"), "{output:?}");
    }

    #[test]
    fn an_invalid_line_is_reported_and_parsing_continues() {
        let (values, output) = read("A B=1\nC=2\nD=${\nE=3");
        assert_eq!(values.len(), 2, "{values:?}");
        assert_eq!(output.len(), 2);
        assert!(output[0].contains(".env:1:1") && output[1].contains(".env:3:3"), "{output:?}");
    }

    #[test]
    fn nested_expansion_is_bounded() {
        let mut text = format!("A0={}\n", "x".repeat(1000));
        for step in 0..40 {
            text.push_str(&format!("A{}=$A{step}$A{step}\n", step + 1));
        }
        let (_, output) = read(&text);
        assert!(output.iter().any(|output| output.contains("larger than")), "{output:?}");
    }

    proptest! {
        #[test]
        fn no_text_makes_it_panic(text in "([A=\"'#$\\\\\n ]|[{]|[}]|export |é|:-){0,60}") {
            let _ = read(&text);
        }

        #[test]
        fn single_quotes_keep_any_line(value in "[^'\\p{C}]{0,40}") {
            let (values, _) = read(&format!("A='{value}'"));
            prop_assert_eq!(&values["A"], &value);
        }
    }
}
