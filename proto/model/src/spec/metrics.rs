//! Custom metrics (`x-metrics`): commands that run in each replica and print a number.

use std::{fmt, str::FromStr, time::Duration};

use serde::{Deserialize, Serialize};

use super::rules::RuleError;
use crate::id::{ServiceId, ServiceName};

/// The limit for one service. Each metric starts a process in every replica.
pub const MAX_METRICS: usize = 16;
const MAX_NAME: usize = 63;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetricProbe {
    pub command: Vec<String>,
    pub interval: Duration,
    pub timeout: Duration,
}

impl MetricProbe {
    pub fn new(command: Vec<String>) -> Self {
        Self { command, interval: Duration::from_secs(2), timeout: Duration::from_secs(10) }
    }

    pub fn check_name(name: &str) -> Result<(), RuleError> {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-');
        if (1..=MAX_NAME).contains(&name.len()) && name.chars().all(is_allowed) {
            return Ok(());
        }
        Err(RuleError::new(
            "the metric's name is not allowed",
            format_args!("use 1 to {MAX_NAME} letters, digits, `_` or `-`"),
        ))
    }

    pub fn check(&self) -> Result<(), RuleError> {
        if self.command.is_empty() {
            return Err(RuleError::new("the metric has no command", "write a command that prints a number"));
        }
        for (key, value) in [("interval", self.interval), ("timeout", self.timeout)] {
            if !(Duration::from_secs(1)..=Duration::from_secs(3600)).contains(&value) {
                return Err(RuleError::new(format_args!("the metric's `{key}` is out of range"), "write 1s to 1h"));
            }
        }
        Ok(())
    }
}

/// A metric of a service in the same stack: `redis/queue`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetricRef {
    pub service: ServiceName,
    pub name: String,
}

impl MetricRef {
    /// The warning for a change that removes this metric while `scaled` still scales on it.
    pub fn removal_warning(&self, scaled: &ServiceId) -> String {
        format!(
            "{scaled} scales on the metric {self}, and keeps its replica count without it: deploy the metric again, \
             or change `x-autoscale`"
        )
    }
}

impl FromStr for MetricRef {
    type Err = RuleError;

    fn from_str(text: &str) -> Result<Self, RuleError> {
        let invalid = || {
            RuleError::new(
                "`metric` is not SERVICE/NAME",
                "name a service and one of its `x-metrics`, like redis/queue",
            )
        };
        let (service, name) = text.split_once('/').ok_or_else(invalid)?;
        MetricProbe::check_name(name)?;
        Ok(Self { service: ServiceName::new(service).map_err(|_| invalid())?, name: name.to_owned() })
    }
}

impl fmt::Display for MetricRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.service, self.name)
    }
}
