//! Renders the progress of updates, and why they are on hold.

use roster_model::{
    report::{RolloutHold, ServiceView},
    time::Timestamp,
};
use serde::Serialize;

use super::{
    list::{ago, has_failed_permanently, service_line},
    table::clean,
};

/// One service's update, for JSON and YAML.
#[derive(Debug, Serialize)]
pub struct RolloutInfo {
    pub service: String,
    pub state: RolloutState,
    pub wanted: u32,
    pub up: u32,
    /// Replicas that have the latest version.
    pub updated: u32,
    pub waits: Option<String>,
    pub hold: Option<HoldInfo>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum RolloutState {
    Done,
    Updating,
    Paused,
    /// The canary replicas have the latest version, or are being updated.
    Canary,
    /// The update failed, and the service was rolled back to its earlier spec.
    RolledBack,
    /// A user undid the update.
    Undone,
    Failed,
}

/// Why the update is on hold.
#[derive(Debug, Serialize)]
pub struct HoldInfo {
    pub kind: &'static str,
    /// The user who paused the update, and when.
    pub by: Option<String>,
    pub since: Option<String>,
    /// The number of canary replicas.
    pub replicas: Option<u32>,
}

impl From<&RolloutHold> for HoldInfo {
    fn from(hold: &RolloutHold) -> Self {
        match hold {
            RolloutHold::Paused(paused) => {
                let (by, since) = (Some(paused.by.clone()), Some(paused.at.to_string()));
                Self { kind: "paused", by, since, replicas: None }
            }
            RolloutHold::Canary { replicas } => {
                Self { kind: "canary", by: None, since: None, replicas: Some(*replicas) }
            }
        }
    }
}

impl From<&ServiceView> for RolloutInfo {
    fn from(view: &ServiceView) -> Self {
        Self {
            service: view.id.to_string(),
            state: state(view),
            wanted: view.wanted,
            up: view.up,
            updated: view.updated,
            waits: view.waits.clone(),
            hold: view.hold.as_ref().map(HoldInfo::from),
        }
    }
}

pub fn state(view: &ServiceView) -> RolloutState {
    match &view.hold {
        _ if view.converged && view.rolled_back.is_some() => RolloutState::RolledBack,
        _ if view.converged && view.undone.is_some() => RolloutState::Undone,
        Some(RolloutHold::Paused(_)) => RolloutState::Paused,
        _ if view.converged => RolloutState::Done,
        Some(RolloutHold::Canary { .. }) => RolloutState::Canary,
        None if has_failed_permanently(view) => RolloutState::Failed,
        None => RolloutState::Updating,
    }
}

pub fn line(view: &ServiceView, now: Timestamp) -> String {
    let since = match &view.hold {
        Some(RolloutHold::Paused(paused)) => format!(" (since {})", ago(now, paused.at)),
        _ => String::new(),
    };
    format!("{}{since}\n", clean(&service_line(view, &[])))
}

/// A note for a plan or a list: why the service's updates are on hold, and the command to resume them.
pub fn hold(service: &str, hold: &RolloutHold, now: Timestamp) -> String {
    let resume = format!("`rctl rollout resume {service}`");
    match hold {
        RolloutHold::Paused(paused) => {
            let since = ago(now, paused.at);
            format!("updates paused by {} {since} ago: {resume} continues", clean(&paused.by))
        }
        RolloutHold::Canary { replicas: 1 } => format!("updates one replica first, the others after {resume}"),
        RolloutHold::Canary { replicas } => {
            format!("updates {replicas} replicas first, the others after {resume}")
        }
    }
}

/// For an update that is on hold, the commands to resume or undo it.
pub fn next(view: &ServiceView, now: Timestamp) -> Option<String> {
    let id = &view.id;
    let by = match view.hold.as_ref().filter(|_| !view.converged)? {
        RolloutHold::Paused(paused) => {
            format!(", and {} paused the update {} ago", clean(&paused.by), ago(now, paused.at))
        }
        RolloutHold::Canary { .. } => String::new(),
    };
    let run = if view.updated == 1 { "runs" } else { "run" };
    Some(format!(
        "{id}: {} of {} replicas {run} the new version{by}. `rctl rollout resume {id}` updates the others, `rctl rollout \
         undo {id}` rolls it back.",
        view.updated, view.wanted
    ))
}
