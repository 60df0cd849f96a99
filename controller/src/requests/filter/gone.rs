//! Resolves the names of removed objects from the stored events, because users often read events after a removal.

use roster_controller_core::state::ClusterState;
use roster_model::{
    id::ServiceId,
    incident::Incident,
    report::{Event, Subject},
};
use roster_proto::wire;

use super::{FilterError, Selection, TaskSelection};

impl Selection {
    /// Like [`Self::resolve`], but a name that no longer exists refers to the last object that had it.
    pub(crate) fn resolve_past(state: &ClusterState, filter: &wire::Filter) -> Result<Self, FilterError> {
        let error = match Self::resolve(state, filter) {
            Err(error @ (FilterError::NotFound { .. } | FilterError::Misspelled { .. })) => error,
            resolved => return resolved,
        };
        if let Some(found) = state.recent_events().rev().find_map(|event| recall(event, filter)) {
            return Ok(found);
        }
        // Search compressed events last, because they are slower to read. Damaged ones are skipped.
        let packed = || state.packed_events().rev().filter_map(|pack| pack.events().ok());
        packed().find_map(|events| events.iter().rev().find_map(|event| recall(event, filter))).ok_or(error)
    }

    /// Whether the incident's failed replica, or the task that replaced it, is selected.
    pub(crate) fn has_incident(&self, incident: &Incident) -> bool {
        self.has_service(&incident.service)
            && self.node.as_ref().is_none_or(|node| incident.node.as_ref() == Some(node))
            && match &self.task {
                None => true,
                Some(TaskSelection::Slot(_, slot)) => *slot == incident.slot,
                Some(TaskSelection::Task(task, _)) => {
                    *task == incident.task || incident.successor.as_ref().is_some_and(|next| next.task == *task)
                }
            }
    }
}

/// Resolves the filter against this event's subject, if it matches.
fn recall(event: &Event, filter: &wire::Filter) -> Option<Selection> {
    if let Some(name) = &filter.node {
        let Subject::Node { node } = &event.subject else { return None };
        let alone = wire::Filter { node: filter.node.clone(), ..Default::default() } == *filter;
        return (alone && node.as_str() == name).then(|| Selection { node: Some(node.clone()), ..Default::default() });
    }
    let (stack, service) = match &event.subject {
        Subject::Stack { stack } => (stack, None),
        Subject::Service { service } | Subject::Task { service, .. } => (&service.stack, Some(service)),
        Subject::Node { .. } | Subject::Controller { .. } | Subject::Cluster => return None,
    };
    let mut selection = Selection::default();
    if let Some(name) = &filter.stack {
        selection.stack = Some(stack.clone()).filter(|stack| stack.as_str() == name);
        selection.stack.as_ref()?;
    }
    if let Some(name) = &filter.service {
        selection.service = Some(service.filter(|service| is_named(service, name))?.clone());
    }
    if let Some(name) = &filter.task {
        selection.task = Some(recall_task(event, name)?);
    }
    Some(selection)
}

fn recall_task(event: &Event, name: &str) -> Option<TaskSelection> {
    let Subject::Task { task, service, slot } = &event.subject else { return None };
    match name.rsplit_once('.') {
        Some((of, number)) if is_named(service, of) && slot.to_string() == number => {
            Some(TaskSelection::Slot(service.clone(), slot.clone()))
        }
        None if task.as_str().starts_with(name) => Some(TaskSelection::Task(task.clone(), service.clone())),
        _ => None,
    }
}

/// Whether `name` is the service's name, with or without the stack.
fn is_named(service: &ServiceId, name: &str) -> bool {
    service.name.as_str() == name || service.to_string() == name
}
