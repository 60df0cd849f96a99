//! The regular expressions of `LogQuery.pattern`, which clients, controllers and agents must all read alike.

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

/// The pattern for lines that contain this text, in upper or lower case.
pub fn any_case(text: &str) -> String {
    format!("(?i){}", regex::escape(text))
}
