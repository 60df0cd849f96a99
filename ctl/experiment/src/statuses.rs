//! The HTTP statuses that a load counts as success.

use std::{fmt, str::FromStr};

/// `302`, or a class such as `2xx`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StatusPattern {
    Code(u16),
    Class(u16),
}

impl StatusPattern {
    pub fn matches(self, status: u16) -> bool {
        match self {
            Self::Code(code) => status == code,
            Self::Class(class) => status / 100 == class,
        }
    }
}

impl FromStr for StatusPattern {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim().to_ascii_lowercase();
        match (text.parse(), text.strip_suffix("xx").map(str::parse)) {
            (Ok(code @ 200..600), _) => Ok(Self::Code(code)),
            (_, Some(Ok(class @ 2..6))) => Ok(Self::Class(class)),
            _ => Err("write a status from 200 to 599, or a class such as 2xx".to_owned()),
        }
    }
}

impl fmt::Display for StatusPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Code(code) => write!(f, "{code}"),
            Self::Class(class) => write!(f, "{class}xx"),
        }
    }
}
