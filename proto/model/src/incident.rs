//! A failure, from when it happened until its replica was up again, and how long each step of that took.

use serde::{Deserialize, Serialize};

use crate::{
    cause::Cause,
    id::{NodeId, ServiceId, Slot, TaskId},
    time::Timestamp,
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Incident {
    /// The task that failed.
    pub task: TaskId,
    pub service: ServiceId,
    pub slot: Slot,
    pub node: Option<NodeId>,
    /// When the controllers learned of the failure, by the leader's clock.
    pub at: Timestamp,
    pub cause: Cause,
    /// The task that has been up since, if any. It is the failed task itself if that came back with its node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub successor: Option<Successor>,
    pub steps: Steps,
    /// From the failure until the replica was up, in microseconds: the sum of all steps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sum: Option<u64>,
    /// The replica was removed before it was up again. This is not stored, because it holds for every stored incident
    /// without a successor.
    #[serde(skip)]
    pub is_removed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Successor {
    pub task: TaskId,
    pub node: Option<NodeId>,
}

/// Durations in microseconds. A step is `None` unless both its start and its end were observed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Steps {
    /// From the failure until the controllers had persisted it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detect: Option<u64>,
    /// From then until they had persisted a plan that names the successor's node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub decide: Option<u64>,
    /// From then until the successor's agent started work, plus all other message transit time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub assign: Option<u64>,
    /// Until its image was ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pull: Option<u64>,
    /// Until its program ran.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<u64>,
    /// Until its healthcheck, if any, had passed and published ports were routed to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready: Option<u64>,
}

impl Steps {
    /// The steps with their names, in order.
    pub fn named(&self) -> [(&'static str, Option<u64>); 6] {
        [
            ("detect", self.detect),
            ("decide", self.decide),
            ("assign", self.assign),
            ("pull", self.pull),
            ("start", self.start),
            ("ready", self.ready),
        ]
    }
}
