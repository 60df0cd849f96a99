//! A service's state in one word, for every front end.

use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};

use crate::id::TaskId;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServiceState {
    Ok,
    Starting,
    Updating,
    Problem(Problem),
    /// A replica or a job's run has failed, and is not restarted.
    Failed,
    /// A job that waits for its next run.
    Scheduled,
    /// A job that is running.
    Running,
    Finished,
    Stopping,
    Stopped,
    Removing,
}

/// What is wrong with a service's replicas. Of several problems, the greatest is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Problem {
    /// A replica has failed, is no longer ready, or has lost its node or its data.
    Degraded,
    Unschedulable,
    CrashLooping,
    UpdateFailed,
}

/// What a controller concludes from the history of a service's tasks. Unlike the counts of replicas, it can change with
/// time alone. Controllers before 0.3.0 leave it empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assessment {
    pub problem: Option<Problem>,
    /// The service has been updated, and a replica has yet to prove that the new version works.
    pub is_monitored: bool,
    /// How much longer the replicas that are up must keep running to count as working.
    #[serde(default)]
    pub stable_in: Duration,
    /// The update is not final: it may be rolled back automatically, or still holds the earlier version's secrets.
    #[serde(default)]
    pub is_provisional: bool,
    pub blocked_update: Option<Blocked>,
    /// The tasks that must leave their nodes.
    pub blocked_moves: Option<Blocked>,
    /// How to continue if a replica waits for its data, missed snapshots, and data that its volumes may lack.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub data_warnings: Vec<String>,
    /// A replica of an update is within its start allowance, at whose end it is up or has failed.
    #[serde(default)]
    pub is_starting: bool,
    /// The update has failed, but is retried when other services of its stack have been updated.
    #[serde(default)]
    pub awaits_retry: bool,
    /// The certificates of its routes that are missing, cannot be renewed, or expire soon.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub certificate_warnings: Vec<String>,
    /// One of its certificates is being checked or delivered, or ordered for the first time or because of an apply.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_certificate: bool,
    /// One of its `https` routes has no valid certificate. This is not a `problem`, which describes the replicas.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_certificate: bool,
    /// One of its routes has changed to `https`, and serves HTTP because it has no valid certificate yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_https_pending: bool,
    /// Its problem is not expected to end without a user. `None`: the controller is older than 0.7.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub has_failed: Option<bool>,
    /// When its unhealthy replicas are restarted, and whether its version has yet to run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub health_warnings: Vec<String>,
    /// Its published or routed ports, as in "port 80 or 443", if its replicas are up but listen on none of them. This is
    /// not a `problem`, because some programs open their ports late.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub closed_ports: Option<String>,
    /// The port that its routes used before its last update, which they keep if it listens on several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub earlier_route_port: Option<u16>,
    /// It is only on internal networks, so its published ports cannot be reached.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_internal: bool,
}

impl Assessment {
    pub fn warnings(&self) -> impl Iterator<Item = &String> {
        self.health_warnings.iter().chain(&self.data_warnings).chain(&self.certificate_warnings)
    }
}

/// Tasks that Roster would stop if the service's disruption budget allowed it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blocked {
    /// Empty if they wait for their replacements to be prepared, which `--force` does not override.
    pub tasks: Vec<TaskId>,
    /// Completes "waits for ...".
    pub waits_for: String,
}

impl fmt::Display for ServiceState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Ok => "ok",
            Self::Starting => "starting",
            Self::Updating => "updating",
            Self::Problem(Problem::Degraded) => "degraded",
            Self::Problem(Problem::Unschedulable) => "unschedulable",
            Self::Problem(Problem::CrashLooping) => "crash-looping",
            Self::Problem(Problem::UpdateFailed) => "update-failed",
            Self::Failed => "failed",
            Self::Scheduled => "scheduled",
            Self::Running => "running",
            Self::Finished => "finished",
            Self::Stopping => "stopping",
            Self::Stopped => "stopped",
            Self::Removing => "removing",
        })
    }
}
