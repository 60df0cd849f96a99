//! Injected faults.

use roster_model::fault::{Fault, FaultKind};
use serde::Serialize;

#[derive(Debug, Serialize)]
pub struct FaultView {
    pub id: String,
    /// `cut`, `slow`, `squeeze` (throttle or freeze) or `kill`.
    pub kind: &'static str,
    /// A description for humans.
    pub what: String,
    /// The affected node; for a link, one of its first side.
    pub node: String,
    /// The affected task; only for `squeeze`.
    pub task: Option<String>,
    pub replica: Option<String>,
    pub by: String,
    pub since: String,
    pub until: String,
    /// Whether the node responds; a partitioned node does not.
    pub answers: bool,
}

impl FaultView {
    pub fn new(fault: &Fault, is_silent: bool) -> Self {
        let (kind, squeezed) = match &fault.what {
            FaultKind::Cut { .. } | FaultKind::Link { slowness: None, .. } => ("cut", None),
            FaultKind::Slow { .. } | FaultKind::Link { .. } => ("slow", None),
            FaultKind::Drain { .. } => ("drain", None),
            FaultKind::Squeeze { task, name, .. } => ("squeeze", Some((task.to_string(), name.clone()))),
            FaultKind::Kill { .. } => ("kill", None),
        };
        let (task, replica) = squeezed.unzip();
        Self {
            id: fault.id.to_string(),
            kind,
            what: fault.what.to_string(),
            node: fault.what.node().to_string(),
            task,
            replica,
            by: fault.by.clone(),
            since: fault.since.to_string(),
            until: fault.until.to_string(),
            answers: !is_silent,
        }
    }
}
