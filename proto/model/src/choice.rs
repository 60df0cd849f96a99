//! Why a replica is on its node: what the planner weighs, were it to place it now.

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
    /// Others that could take it as well.
    pub able: Vec<NodeId>,
    /// What is in the way on the rest.
    pub rejections: Vec<Rejection>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum ChoiceReason {
    /// Its service has one on each node.
    Global,
    /// The task whose namespaces it shares is there.
    Partner { task: String },
    /// Its data is nowhere else.
    Volume { volume: VolumeName },
    /// No other node can take it.
    Sole,
    /// The slot's last task was there, and its service is spread evenly all the same.
    Stays,
    /// The node is better than every other one; `other` is the next.
    Best { other: NodeId, measure: Measure },
    /// Another one is better by now.
    Earlier { other: NodeId, measure: Measure },
}

/// The first thing in which two nodes differ, of those that the planner compares, in this order. Less is better.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "of", rename_all = "snake_case")]
pub enum Measure {
    /// Replicas of the service on all nodes that have the same of what it is to be spread over.
    Spread { over: String, here: u32, there: u32 },
    /// Replicas of the service.
    Replicas { here: u32, there: u32 },
    /// Thousandths of the processors or the memory that are reserved, whichever is more.
    Reserved { here: u64, there: u64 },
    /// Containers, which weigh more where they really need more.
    Tasks { here: u32, there: u32 },
    /// They are alike: the first by name.
    Name,
}

/// Follows the names of one or more nodes.
impl fmt::Display for Choice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.reason {
            ChoiceReason::Global => write!(f, "every node that may have one has one"),
            ChoiceReason::Partner { task } => write!(f, "with {task}, whose namespaces it shares"),
            ChoiceReason::Volume { volume } => write!(f, "the data of its volume {volume} is nowhere else"),
            ChoiceReason::Sole => write!(f, "no other node can take it"),
            ChoiceReason::Stays => write!(f, "the replica before it was there, too"),
            ChoiceReason::Best { measure, .. } => match measure {
                Measure::Spread { over, .. } => write!(f, "so that its replicas are spread evenly over {over}"),
                Measure::Replicas { .. } => write!(f, "so that its replicas are spread evenly"),
                Measure::Reserved { .. } => {
                    write!(f, "of the nodes with as few of its replicas, least is reserved there")
                }
                Measure::Tasks { .. } => {
                    write!(f, "of the nodes with as few of its replicas, it had the least to do")
                }
                Measure::Name => write!(f, "other nodes are just as good"),
            },
            ChoiceReason::Earlier { other, measure } => match measure {
                Measure::Spread { .. } | Measure::Replicas { .. } => {
                    write!(
                        f,
                        "placed when that was best; {other} is better by now, and `rctl rebalance` moves it there"
                    )
                }
                Measure::Reserved { .. } | Measure::Tasks { .. } | Measure::Name => {
                    write!(f, "placed when that was best; {other} has more room by now, but nothing is moved for that")
                }
            },
        }
    }
}
