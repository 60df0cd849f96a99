//! The unmet `depends_on` conditions of a task.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Cause;
use crate::{id::ServiceName, spec::Condition};

/// A dependency whose condition is not met yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unmet {
    pub service: ServiceName,
    pub condition: Condition,
    /// Why the condition will not be met without intervention.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub never: Option<Never>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Never {
    /// Neither its spec nor its image has a healthcheck, so it never becomes healthy.
    NoHealthcheck,
    /// It has terminated, and its restart policy does not restart it.
    Ended { last: Box<Cause> },
}

impl Unmet {
    /// Formats the list to follow "waits for".
    pub fn list(unmet: &[Self]) -> String {
        let reported: Vec<String> = unmet.iter().map(ToString::to_string).collect();
        match reported.split_last() {
            Some((last, others)) if !others.is_empty() => format!("{} and {last}", others.join(", ")),
            _ => reported.concat(),
        }
    }
}

impl fmt::Display for Unmet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to {}", self.service, self.condition)?;
        match &self.never {
            None => Ok(()),
            Some(Never::NoHealthcheck) => write!(f, " (it has no healthcheck)"),
            Some(Never::Ended { last }) => write!(f, " (it will not be restarted: {last})"),
        }
    }
}
