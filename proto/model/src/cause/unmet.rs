//! What a task waits for in other services.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Cause;
use crate::{id::ServiceName, spec::Condition};

/// A service that is not yet as another one waits for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unmet {
    pub service: ServiceName,
    pub condition: Condition,
    /// Why it will not come to that by itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub never: Option<Never>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Never {
    /// Neither its spec nor its image has one, so it never gets healthy.
    NoHealthcheck,
    /// By its restart policy it is not started again.
    Ended { last: Box<Cause> },
}

impl Unmet {
    /// Behind "waits for".
    pub fn list(unmet: &[Self]) -> String {
        let told: Vec<String> = unmet.iter().map(ToString::to_string).collect();
        match told.split_last() {
            Some((last, others)) if !others.is_empty() => format!("{} and {last}", others.join(", ")),
            _ => told.concat(),
        }
    }
}

impl fmt::Display for Unmet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to {}", self.service, self.condition)?;
        match &self.never {
            None => Ok(()),
            Some(Never::NoHealthcheck) => write!(f, " (it has no healthcheck)"),
            Some(Never::Ended { last }) => write!(f, " (it has ended for good: {last})"),
        }
    }
}
