//! What is kept of a service's last update: what it may go back to, and what holds it.

use std::sync::Arc;

use roster_model::{
    id::Version,
    report::{Paused, RolledBack, RolloutHold, Undone},
    spec::ServiceSpec,
    time::Timestamp,
};
use serde::{Deserialize, Serialize};

use super::Service;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rollout {
    /// Before the last update, of which there may have been several at once.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub earlier: Option<Earlier>,
    /// The update is taken back if it fails.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub on_trial: bool,
    /// After its first replicas (`x-canary`) the update waits for people, who have not resumed it yet.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub canary: bool,
    /// Also of updates that are still to come.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paused: Option<Paused>,
    /// The last update failed, and was taken back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rolled_back: Option<RolledBack>,
    /// People took the last update back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub undone: Option<Undone>,
}

/// What a service goes back to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Earlier {
    pub spec: Arc<ServiceSpec>,
    /// Of its task spec, which is kept for that long.
    pub version: Version,
    /// When the last update began.
    pub until: Timestamp,
}

impl Rollout {
    /// Replicas that fail or move meanwhile begin anew with the spec that they had.
    pub fn is_held(&self) -> bool {
        self.canary || self.paused.is_some()
    }

    /// The version of the earlier task spec as long as tasks may be made of it: what it names must stay.
    pub fn needed(&self) -> Option<Version> {
        let earlier = self.earlier.as_ref().filter(|_| self.on_trial || self.is_held());
        earlier.map(|earlier| earlier.version)
    }

    /// A way back, on its own or by hand, is not an update.
    pub fn goes_back(&self) -> bool {
        self.rolled_back.is_some() || self.undone.is_some()
    }
}

impl Service {
    /// Why no further replica is updated for now.
    pub fn hold(&self) -> Option<RolloutHold> {
        let canary = || self.rollout.canary.then_some(RolloutHold::Canary { replicas: self.spec.canary });
        self.rollout.paused.clone().map(RolloutHold::Paused).or_else(canary)
    }
}
