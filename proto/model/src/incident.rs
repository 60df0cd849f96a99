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
    /// When the controllers knew of it, by the leader's clock.
    pub at: Timestamp,
    pub cause: Cause,
    /// Which is up since, if any: the task itself, if it came back with its node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub successor: Option<Successor>,
    pub steps: Steps,
    /// From the failure until the replica was up, in microseconds: all steps together.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sum: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Successor {
    pub task: TaskId,
    pub node: Option<NodeId>,
}

/// In microseconds; `None` where nobody saw both ends of a step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Steps {
    /// From the failure until the controllers had it on disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detect: Option<u64>,
    /// From then until a plan that names the successor's node was on their disks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub decide: Option<u64>,
    /// From then until its agent began, with all other time that messages were under way.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub assign: Option<u64>,
    /// Until its image was ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pull: Option<u64>,
    /// Until its program ran.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<u64>,
    /// Until its healthcheck had succeeded, where it has one, and ports led to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready: Option<u64>,
}

impl Steps {
    /// With their names, in order.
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
