//! The classification of events: what happened, and how much it matters.

use std::{str::FromStr, time::Duration};

use serde::{
    Deserialize, Serialize,
    de::{IntoDeserializer, value},
};

/// Events or failures that are further apart than this are not repetitions of each other.
pub const REPEAT_WINDOW: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// A node takes tasks again.
    Activate,
    /// A task got its node.
    Assign,
    /// Rescheduling is paused.
    Brake,
    /// A container exited with code 0.
    Complete,
    Create,
    /// A node or controller no longer responds.
    Down,
    Drain,
    /// A container failed, or could not be created.
    Fail,
    /// An injected fault began or ended.
    Fault,
    Fence,
    /// A replica or an update is no longer retried.
    GiveUp,
    Healthy,
    Join,
    /// A task was lost with its node.
    Lost,
    Maintenance,
    /// Replicas are rebalanced, or a volume moves.
    Move,
    NotReady,
    /// The kernel killed a process for lack of memory.
    Oom,
    Pause,
    /// A node fetches the image or creates the container.
    Prepare,
    /// A node, controller or replica is ready.
    Ready,
    Remove,
    Restart,
    Resume,
    Rollback,
    /// A run of a job begins.
    Run,
    Scale,
    /// Runs of a job were skipped.
    Skip,
    Start,
    Stop,
    Unhealthy,
    Update,
    /// A task waits; the cause says for what.
    Wait,
    /// Another problem, which the message describes.
    Warn,
}

impl Action {
    /// The name in JSON and in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Activate => "activate",
            Self::Assign => "assign",
            Self::Brake => "brake",
            Self::Complete => "complete",
            Self::Create => "create",
            Self::Down => "down",
            Self::Drain => "drain",
            Self::Fail => "fail",
            Self::Fault => "fault",
            Self::Fence => "fence",
            Self::GiveUp => "give_up",
            Self::Healthy => "healthy",
            Self::Join => "join",
            Self::Lost => "lost",
            Self::Maintenance => "maintenance",
            Self::Move => "move",
            Self::NotReady => "not_ready",
            Self::Oom => "oom",
            Self::Pause => "pause",
            Self::Prepare => "prepare",
            Self::Ready => "ready",
            Self::Remove => "remove",
            Self::Restart => "restart",
            Self::Resume => "resume",
            Self::Rollback => "rollback",
            Self::Run => "run",
            Self::Scale => "scale",
            Self::Skip => "skip",
            Self::Start => "start",
            Self::Stop => "stop",
            Self::Unhealthy => "unhealthy",
            Self::Update => "update",
            Self::Wait => "wait",
            Self::Warn => "warn",
        }
    }

    pub fn named(name: &str) -> Option<Self> {
        Self::deserialize(IntoDeserializer::<value::Error>::into_deserializer(name)).ok()
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    #[default]
    Info,
    Warning,
    Error,
}

impl Severity {
    pub fn name(self) -> &'static str {
        match self {
            Self::Info => "info",
            Self::Warning => "warning",
            Self::Error => "error",
        }
    }
}

impl FromStr for Severity {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let found =
            [Self::Info, Self::Warning, Self::Error].into_iter().find(|it| name.eq_ignore_ascii_case(it.name()));
        found.ok_or_else(|| "a severity is info, warning or error".to_owned())
    }
}
