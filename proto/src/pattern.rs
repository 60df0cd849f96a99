//! The regular expressions of `LogQuery.pattern`, which clients, controllers and agents must all read alike.

use std::sync::LazyLock;

pub use regex::bytes::Regex;
use regex::bytes::RegexBuilder;

const MAX_LENGTH: usize = 1_000;
/// Bytes of a compiled pattern.
const MAX_SIZE: usize = 1 << 20;

#[derive(Debug, thiserror::Error)]
pub enum PatternError {
    #[error("the pattern has more than {MAX_LENGTH} bytes")]
    TooLong,
    #[error("{0}\nto match a character such as ( [ * or + itself, put a backslash before it")]
    Invalid(#[from] regex::Error),
}

/// Matching takes linear time, whatever the pattern is.
pub fn compile(pattern: &str) -> Result<Regex, PatternError> {
    if pattern.len() > MAX_LENGTH {
        return Err(PatternError::TooLong);
    }
    Ok(RegexBuilder::new(pattern).size_limit(MAX_SIZE).build()?)
}

/// Whether the line matches, as it was written or as a terminal shows it, without its colours.
pub fn matches_line(pattern: &Regex, line: &[u8]) -> bool {
    static ESCAPE_SEQUENCE: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r"\x1b\[[0-?]*[ -/]*[@-~]").expect("the pattern is valid"));
    pattern.is_match(line)
        || line.contains(&0x1b) && pattern.is_match(&ESCAPE_SEQUENCE.replace_all(line, b"".as_slice()))
}

/// The pattern for lines that contain this text, in upper or lower case.
pub fn any_case(text: &str) -> String {
    format!("(?i){}", regex::escape(text))
}
