//! Adapts text for people to the terminal on standard output. Without one, text stays as scripts expect it.

use std::{
    borrow::Cow,
    io::{self, IsTerminal},
    sync::{LazyLock, OnceLock},
};

use jiff::ZonedDateTime;
use regex::{Captures, Regex};
use textwrap::{Options, WordSplitter};

static WIDTH: OnceLock<usize> = OnceLock::new();

/// Call this once, before any output.
pub fn detect() {
    if io::stdout().is_terminal() {
        WIDTH.get_or_init(|| crate::terminal::size().columns as usize);
    }
}

/// The terminal's columns.
pub fn width() -> Option<usize> {
    WIDTH.get().copied()
}

/// Wraps one line at spaces, and indents the further lines. An image's digest is shortened, because it fills a line.
pub fn wrap(line: &str, width: usize, indent: &str) -> String {
    textwrap::fill(
        &shorten_digests(line),
        Options::new(width).subsequent_indent(indent).word_splitter(WordSplitter::NoHyphenation).break_words(false),
    )
}

/// Suggested commands keep their digests, because the word "image" does not precede them there.
fn shorten_digests(text: &str) -> Cow<'_, str> {
    static IMAGE: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r"((?:^| )image [^ ]*sha256:[0-9a-f]{12})[0-9a-f]{52}").expect("the pattern is valid")
    });
    if text.contains("sha256:") { IMAGE.replace_all(text, "$1") } else { text.into() }
}

/// On a terminal, wraps the lines of a message, each below its own start. Quoted output and source lines stay whole.
pub fn wrapped(text: &str) -> String {
    let Some(width) = width() else { return text.to_owned() };
    let lines = text.split('\n').map(|line| match line.contains(" | ") {
        true => line.to_owned(),
        false => wrap(&local_times(line), width, &" ".repeat(line.len() - line.trim_start().len() + 2)),
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// On a terminal, shows Roster's timestamps in the local time zone. They may be part of a controller's message.
pub fn local_times(text: &str) -> Cow<'_, str> {
    if width().is_some() && text.contains('Z') { shorten_times(text, &ZonedDateTime::now()) } else { text.into() }
}

fn shorten_times<'a>(text: &'a str, now: &ZonedDateTime) -> Cow<'a, str> {
    static TIMESTAMP: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r"[0-9-]{10}T[0-9:]{8}\.[0-9]{6}Z").expect("the pattern is valid"));
    TIMESTAMP.replace_all(text, |found: &Captures<'_>| {
        let Ok(time) = found[0].parse::<jiff::Timestamp>() else { return found[0].to_owned() };
        let time = time.to_zoned_datetime(now.time_zone().clone());
        let format = if time.date() == now.date() {
            "%T"
        } else if time.year() == now.year() {
            "%b %d %T"
        } else {
            "%F %T"
        };
        time.strftime(format).to_string()
    })
}

/// A container's line without the escape sequences that could clear the screen or set its title. Colours stay.
pub fn only_colours(line: &[u8]) -> Cow<'_, [u8]> {
    static ESCAPE: LazyLock<regex::bytes::Regex> = LazyLock::new(|| {
        regex::bytes::Regex::new(
            r"(?-u)(\x1b\[[0-9;:]*[mK])|\x1b\[[0-?]*[ -/]*[@-~]|\x1b\][^\x07\x1b]*\x07?|\x1b[ -/]*[^\x1b]?",
        )
        .expect("the pattern is valid")
    });
    ESCAPE.replace_all(line, b"$1")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_local_and_have_a_date_only_on_other_days() {
        let now = "2026-03-02T08:00+02:00[+02:00]".parse().unwrap();
        let text = "2026-03-01T23:10:05.000001Z, 2026-03-01T12:00:00.000000Z, 2025-03-01T12:00:00.000000Z";
        assert_eq!(shorten_times(text, &now), "01:10:05, Mar 01 14:00:00, 2025-03-01 14:00:00");
    }

    #[test]
    fn a_pinned_image_fits_the_line_but_stays_whole_in_a_command() {
        let image = format!("app@sha256:{}", "0123456789abcdef".repeat(4));
        assert_eq!(wrap(&format!("pulling image {image}"), 80, ""), "pulling image app@sha256:0123456789ab");
        assert!(wrap(&format!("use `rctl image rm {image}`"), 80, "").contains(&image));
    }

    #[test]
    fn a_log_line_keeps_only_its_colours() {
        assert_eq!(*only_colours(b"a\x1b(B\x1b[mb"), *b"a\x1b[mb");
        assert_eq!(*only_colours(b"\x1b[2J\x1b]0;title\x07\x1bc\x1b[31mred\x1b[0m \xff"), *b"\x1b[31mred\x1b[0m \xff");
    }
}
