//! Wire conversions for placement rules, which are sent in Compose file syntax.

use std::str::FromStr;

use roster_model::spec::{Placement, PlacementError};

use super::ConvertError;
use crate::wire;

impl From<Placement> for wire::Placement {
    fn from(placement: Placement) -> Self {
        Self {
            constraints: placement.constraints.iter().map(ToString::to_string).collect(),
            spread: placement.spread.iter().map(ToString::to_string).collect(),
            max_replicas_per_node: placement.max_replicas_per_node,
        }
    }
}

impl TryFrom<wire::Placement> for Placement {
    type Error = ConvertError;
    fn try_from(placement: wire::Placement) -> Result<Self, ConvertError> {
        Ok(Self {
            constraints: parsed("constraints", &placement.constraints)?,
            spread: parsed("spread", &placement.spread)?,
            max_replicas_per_node: placement.max_replicas_per_node,
        })
    }
}

fn parsed<T: FromStr<Err = PlacementError>>(field: &str, texts: &[String]) -> Result<Vec<T>, ConvertError> {
    let one = |(i, text): (usize, &String)| {
        text.parse().map_err(|error: PlacementError| {
            ConvertError::new(&format!("{field}[{i}]"), format!("{text:?}: {error}; {}", error.help()))
        })
    };
    texts.iter().enumerate().map(one).collect()
}
