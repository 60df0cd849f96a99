//! The brake, a circuit breaker for rescheduling. When most nodes vanish at once, the fault is more likely in the
//! network or the controller than in the nodes, and moving everything onto the few that remain would make it worse.
//!
//! It engages when more than half of the nodes that were Ready within [`WINDOW`] are gone, and at least two. It holds
//! until it is released manually, by its timer, or because enough nodes are back.

use std::{collections::BTreeSet, time::Duration};

use imbl::OrdMap;
use roster_model::{id::NodeId, time::Timestamp};
use serde::{Deserialize, Serialize};

/// Nodes that go down within this time count as failing together.
pub const WINDOW: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Brake {
    pub since: Timestamp,
    /// When the brake is released automatically; `None` for never.
    pub until: Option<Timestamp>,
    /// The nodes whose tasks are not rescheduled.
    pub nodes: BTreeSet<NodeId>,
}

impl Brake {
    pub fn is_over(&self, now: Timestamp) -> bool {
        self.until.is_some_and(|until| until <= now)
    }
}

/// The nodes that went from Ready to Down, and when. Entries older than [`WINDOW`] are dropped at the next departure.
pub(super) type Departed = OrdMap<NodeId, Timestamp>;

/// Whether so many nodes are gone, relative to those that are Ready, that nothing should be rescheduled.
pub fn too_many(gone: usize, ready: usize) -> bool {
    gone >= 2 && gone > ready
}
