//! Events.

use roster_model::report::{Event, Subject};
use serde::Serialize;

use crate::{task::Why, time::moment};

#[derive(Debug, Serialize)]
pub struct EventView {
    pub at: String,
    pub version: u64,
    #[serde(flatten)]
    pub subject: SubjectView,
    pub message: String,
    pub cause: Option<Why>,
}

/// Uses the same field names as the other views.
#[derive(Debug, Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum SubjectView {
    Stack { stack: String },
    Service { service: String },
    Task { task: String, service: String, slot: String },
    Node { node: String },
    Controller { controller: String },
    Cluster,
}

impl From<&Subject> for SubjectView {
    fn from(subject: &Subject) -> Self {
        match subject {
            Subject::Stack { stack } => Self::Stack { stack: stack.to_string() },
            Subject::Service { service } => Self::Service { service: service.to_string() },
            Subject::Task { task, service, slot } => {
                Self::Task { task: task.to_string(), service: service.to_string(), slot: slot.to_string() }
            }
            Subject::Node { node } => Self::Node { node: node.to_string() },
            Subject::Controller { controller } => Self::Controller { controller: controller.to_string() },
            Subject::Cluster => Self::Cluster,
        }
    }
}

impl From<&Event> for EventView {
    fn from(event: &Event) -> Self {
        Self {
            at: moment(event.at),
            version: event.version.0,
            subject: SubjectView::from(&event.subject),
            message: event.message.clone(),
            cause: event.cause.as_ref().map(Why::from),
        }
    }
}

/// An event with its position, for resuming after it.
#[derive(Debug)]
pub struct Placed {
    pub event: Event,
    pub place: (u64, u32),
}

#[derive(Debug, Serialize)]
pub struct PlacedView {
    #[serde(flatten)]
    pub event: EventView,
    /// Pass this to `--since` to get the events after this one.
    pub cursor: String,
}

impl From<&Placed> for PlacedView {
    fn from(placed: &Placed) -> Self {
        let (version, number) = placed.place;
        Self { event: EventView::from(&placed.event), cursor: format!("{version}.{number}") }
    }
}
