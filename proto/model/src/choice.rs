//! Why a replica is on its node: how the planner would decide if it placed the replica now.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{
    cause::Rejection,
    id::{NodeId, VolumeName},
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Choice {
    pub node: NodeId,
    pub reason: ChoiceReason,
    /// Other nodes that could run it.
    pub able: Vec<NodeId>,
    /// Why the remaining nodes cannot.
    pub rejections: Vec<Rejection>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum ChoiceReason {
    /// The service is global: it has one task on each node.
    Global,
    /// The task whose namespaces it shares runs on this node.
    Partner { task: String },
    /// The volume's data is only on this node.
    Volume { volume: VolumeName },
    /// No other node can run it.
    Sole,
    /// The slot's previous task ran on this node, and the service is still spread evenly.
    Stays,
    /// The node scores better than every other node. `other` is the runner-up.
    Best { other: NodeId, measure: Measure },
    /// Another node now scores better.
    Earlier { other: NodeId, measure: Measure },
}

/// The first criterion on which two nodes differ. The planner compares them in this order, and lower is better.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "of", rename_all = "snake_case")]
pub enum Measure {
    /// Replicas of the service on all nodes with the same value of the spread attribute.
    Spread { over: String, here: u32, there: u32 },
    /// Replicas of the service.
    Replicas { here: u32, there: u32 },
    /// Reserved share of CPU or memory, whichever is higher, in thousandths.
    Reserved { here: u64, there: u64 },
    /// Number of containers, weighted by their actual usage.
    Tasks { here: u32, there: u32 },
    /// The nodes are equal: the first by name wins.
    Name,
}

/// The text is printed after the names of one or more nodes.
impl fmt::Display for Choice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.reason {
            ChoiceReason::Global => write!(f, "a global service runs on every eligible node"),
            ChoiceReason::Partner { task } => write!(f, "with {task}, whose namespaces it shares"),
            ChoiceReason::Volume { volume } => write!(f, "the data of its volume {volume} is only on this node"),
            ChoiceReason::Sole => write!(f, "no other node can take it"),
            ChoiceReason::Stays => write!(f, "the previous task of this replica ran there"),
            ChoiceReason::Best { measure, .. } => match measure {
                Measure::Spread { over, .. } => write!(f, "so that its replicas are spread evenly over {over}"),
                Measure::Replicas { .. } => write!(f, "so that its replicas are spread evenly"),
                Measure::Reserved { .. } => {
                    write!(f, "it has the lowest reservations among the nodes with the fewest replicas")
                }
                Measure::Tasks { .. } => {
                    write!(f, "it had the lowest load among the nodes with the fewest replicas")
                }
                Measure::Name => write!(f, "other nodes are just as good"),
            },
            ChoiceReason::Earlier { other, measure } => match measure {
                Measure::Spread { .. } | Measure::Replicas { .. } => {
                    write!(
                        f,
                        "the best node when it was placed; {other} is better now, and `rctl rebalance --dry-run` shows whether it can move"
                    )
                }
                Measure::Reserved { .. } | Measure::Tasks { .. } | Measure::Name => {
                    write!(
                        f,
                        "the best node when it was placed; {other} has more free capacity now, but that does not move replicas"
                    )
                }
            },
        }
    }
}
