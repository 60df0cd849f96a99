//! `deploy.placement`: on which nodes a service's tasks may run, and how they are spread.
//!
//! Agents never see these rules, so changing them does not replace tasks that may stay on their node.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

use super::is_default;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// A node must meet them all.
    #[serde(default, skip_serializing_if = "is_default")]
    pub constraints: Vec<Constraint>,
    /// Replicas are spread evenly over the values of the first node attribute, within each value over those of the
    /// next, and so on.
    #[serde(default, skip_serializing_if = "is_default")]
    pub spread: Vec<Attribute>,
    /// 0: no limit.
    #[serde(default, skip_serializing_if = "is_default")]
    pub max_replicas_per_node: u32,
}

impl Placement {
    /// The CPU architecture that a constraint asks for, as Compose's `platform` does.
    pub fn architecture(&self) -> Option<&str> {
        let constraint = self.constraints.iter().find(|it| it.attribute == Attribute::Architecture && it.equal);
        constraint.map(|constraint| constraint.value.as_str())
    }
}

/// `node.labels.disk == ssd`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Constraint {
    pub attribute: Attribute,
    /// If false, the node must have a different value, or none.
    pub equal: bool,
    pub value: String,
}

/// A node attribute that placement rules can refer to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Attribute {
    Id,
    Hostname,
    /// `manager` if the host also runs a controller, otherwise `worker`.
    Role,
    Os,
    Architecture,
    /// Any label of the node (`node.labels`).
    Label(String),
    /// A label that the node's agent was started with (`engine.labels`).
    OwnLabel(String),
}

/// Why a constraint or attribute cannot be parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlacementError {
    #[error("it has neither `==` nor `!=`")]
    NoOperator,
    #[error("nodes have no such attribute")]
    UnknownAttribute,
    #[error("its value is empty")]
    NoValue,
    #[error("quotes would be part of the value")]
    Quotes,
}

impl PlacementError {
    pub fn help(self) -> &'static str {
        match self {
            Self::NoOperator | Self::NoValue => "write it like `node.labels.disk == ssd` or `node.hostname != vm1`",
            Self::UnknownAttribute => {
                "use node.id, node.hostname, node.role, node.platform.os, node.platform.arch or node.labels.NAME"
            }
            Self::Quotes => "remove the quotes around the value",
        }
    }
}

const LABEL: &str = "node.labels.";
const OWN_LABEL: &str = "engine.labels.";

impl FromStr for Attribute {
    type Err = PlacementError;

    fn from_str(text: &str) -> Result<Self, PlacementError> {
        let label = |prefix: &str| {
            let (start, name) = text.split_at_checked(prefix.len())?;
            (start.eq_ignore_ascii_case(prefix) && !name.is_empty()).then(|| name.to_owned())
        };
        if let Some(name) = label(LABEL) {
            return Ok(Self::Label(name));
        }
        if let Some(name) = label(OWN_LABEL) {
            return Ok(Self::OwnLabel(name));
        }
        match text.to_ascii_lowercase().as_str() {
            "node.id" => Ok(Self::Id),
            "node.hostname" => Ok(Self::Hostname),
            "node.role" => Ok(Self::Role),
            "node.platform.os" => Ok(Self::Os),
            "node.platform.arch" => Ok(Self::Architecture),
            _ => Err(PlacementError::UnknownAttribute),
        }
    }
}

impl FromStr for Constraint {
    type Err = PlacementError;

    fn from_str(text: &str) -> Result<Self, PlacementError> {
        let (place, equal) = match (text.find("=="), text.find("!=")) {
            (Some(same), Some(other)) => (same.min(other), same < other),
            (Some(same), None) => (same, true),
            (None, Some(other)) => (other, false),
            (None, None) => return Err(PlacementError::NoOperator),
        };
        let attribute = text[..place].trim().parse()?;
        let value = text[place + 2..].trim();
        if value.is_empty() {
            return Err(PlacementError::NoValue);
        }
        if value.starts_with(['"', '\'']) {
            return Err(PlacementError::Quotes);
        }
        Ok(Self { attribute, equal, value: value.to_owned() })
    }
}

impl fmt::Display for Attribute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Id => f.write_str("node.id"),
            Self::Hostname => f.write_str("node.hostname"),
            Self::Role => f.write_str("node.role"),
            Self::Os => f.write_str("node.platform.os"),
            Self::Architecture => f.write_str("node.platform.arch"),
            Self::Label(name) => write!(f, "{LABEL}{name}"),
            Self::OwnLabel(name) => write!(f, "{OWN_LABEL}{name}"),
        }
    }
}

impl fmt::Display for Constraint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.attribute, if self.equal { "==" } else { "!=" }, self.value)
    }
}

#[cfg(test)]
mod tests;
