//! Resolves the names that a caller gives against the state. Pure.
//!
//! Users write `web`, `hello/web`, `web.2` or a task id prefix; the result identifies services, slots and tasks
//! exactly. An ambiguous name is refused with the list of matches, an unknown name with the closest existing one.

mod gone;

use std::{collections::BTreeSet, sync::Arc};

use roster_controller_core::state::{ClusterState, Service};
use roster_model::{
    collect::CollectBTree,
    id::{InvalidId, NodeId, ServiceId, ServiceName, Slot, StackName, TaskId},
    target_name::TargetName,
    task::Task,
};
use roster_proto::wire;

/// Candidates listed in an error; more are counted.
const LISTED: usize = 8;

/// Maximum combined length of a stack name, a service name and a slot that is a node name.
const MAX_NAME: usize = 256;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum FilterError {
    #[error(transparent)]
    Invalid(#[from] InvalidId),
    #[error("{given:?} is ambiguous, it could be any of these {what}s: {candidates}; write more of the one you mean")]
    Ambiguous { what: &'static str, given: String, candidates: String },
    #[error("{given:?} does not belong to {outer}: name only one of them")]
    Contradiction { given: String, outer: String },
    #[error("there is no {what} {given:?}{hint}")]
    NotFound { what: &'static str, given: String, hint: String },
    #[error("there is no {what} {given:?}: did you mean {similar:?}?")]
    Misspelled { what: &'static str, given: String, similar: String },
}

/// A filter resolved against a state. A field that is `None` matches everything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Selection {
    stack: Option<StackName>,
    service: Option<ServiceId>,
    task: Option<TaskSelection>,
    node: Option<NodeId>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum TaskSelection {
    /// One specific task, even after it is replaced.
    Task(TaskId, ServiceId),
    /// Whichever task occupies the slot.
    Slot(ServiceId, Slot),
}

impl Selection {
    pub(crate) fn resolve(state: &ClusterState, filter: &wire::Filter) -> Result<Self, FilterError> {
        let mut selection = Selection::default();
        if let Some(name) = &filter.stack {
            selection.stack = Some(resolve_stack(state, name)?);
        }
        if let Some(name) = &filter.service {
            let service = resolve_service(state, selection.stack.as_ref(), name);
            let service = service.or_else(|error| or_container(state, name, error))?;
            selection.service = Some(service);
        }
        if let Some(name) = &filter.task {
            let slot = |error| or_container(state, name, error).map(|id| TaskSelection::Slot(id, Slot::Replica(1)));
            selection.task = Some(resolve_task(state, &selection, name).or_else(slot)?);
        }
        if let Some(name) = &filter.node {
            selection.node = Some(resolve_node(state, name)?);
        }
        Ok(selection)
    }

    /// Resolves a name as a replica (`web.2`, which looks like no other kind of name), a service, a stack or a task id.
    /// The first match in this order wins. `NAME/` is always a stack.
    pub(crate) fn named(state: &ClusterState, name: &str) -> Result<Self, FilterError> {
        let shown = || name.chars().take(MAX_NAME).collect();
        if name.len() > MAX_NAME {
            let hint = format!(": names have at most {MAX_NAME} characters");
            return Err(FilterError::NotFound { what: "service or task", given: shown(), hint });
        }
        let text = || Some(name.to_owned());
        let task = wire::Filter { task: text(), ..Default::default() };
        let service = wire::Filter { service: text(), ..Default::default() };
        let stack = |name: &str| wire::Filter { stack: Some(name.to_owned()), ..Default::default() };
        let readings = match TargetName::parse(name) {
            TargetName::Stack(name) => vec![stack(name)],
            TargetName::Service => vec![service],
            TargetName::Replica => vec![task],
            TargetName::Unqualified => vec![service, stack(name), task],
        };
        let mut refusal = None;
        for reading in &readings {
            match Self::resolve(state, reading) {
                Err(
                    error @ (FilterError::NotFound { .. } | FilterError::Misspelled { .. } | FilterError::Invalid(_)),
                ) => {
                    refusal.get_or_insert(error);
                }
                resolved => return resolved,
            }
        }
        let hint = "; `rctl services` and `rctl ps` list what there is".to_owned();
        Err(refusal.unwrap_or(FilterError::NotFound { what: "service or task", given: shown(), hint }))
    }

    pub(crate) fn has_service(&self, id: &ServiceId) -> bool {
        self.stack.as_ref().is_none_or(|stack| *stack == id.stack)
            && self.service.as_ref().is_none_or(|service| service == id)
            && match &self.task {
                Some(TaskSelection::Slot(service, _) | TaskSelection::Task(_, service)) => service == id,
                None => true,
            }
    }

    pub(crate) fn has_task(&self, task: &Task) -> bool {
        self.has_service(&task.service)
            && match &self.task {
                Some(TaskSelection::Task(id, _)) => *id == task.id,
                Some(TaskSelection::Slot(_, slot)) => *slot == task.slot,
                None => true,
            }
            && self.node.as_ref().is_none_or(|node| task.node.as_ref() == Some(node))
    }

    pub(crate) fn has_node(&self, id: &NodeId) -> bool {
        self.node.as_ref().is_none_or(|node| node == id)
    }

    /// The task id, if exactly one task is selected and its replacements are not.
    pub(crate) fn single_task(&self) -> Option<&TaskId> {
        match &self.task {
            Some(TaskSelection::Task(id, _)) => Some(id),
            _ => None,
        }
    }

    /// The one service or plain container that is selected by name, if any.
    pub(crate) fn single_service(&self) -> Option<&ServiceId> {
        match &self.task {
            Some(TaskSelection::Slot(service, _) | TaskSelection::Task(_, service)) => Some(service),
            None => self.service.as_ref(),
        }
    }

    /// The plain container that is selected by name, if any.
    pub(crate) fn container<'a>(&self, state: &'a ClusterState) -> Option<&'a Arc<Service>> {
        state.services.get(self.single_service()?).filter(|service| service.container.is_some())
    }

    /// The one service or plain container that is selected by name, or else the selected services of Compose files.
    pub(crate) fn whole_services<'a>(&'a self, state: &'a ClusterState) -> impl Iterator<Item = &'a ServiceId> {
        let is_meant = |service: &&Arc<Service>| {
            self.has_service(&service.id)
                && (self.single_service().is_some() || service.is_applied() && !service.removing)
        };
        state.services.values().filter(is_meant).map(|service| &service.id)
    }

    /// Whether the selection is narrower than whole services.
    pub(crate) fn narrows_tasks(&self) -> bool {
        self.task.is_some() || self.node.is_some()
    }

    /// Whether the selection filters by anything other than the node.
    pub(crate) fn names_services(&self) -> bool {
        self.stack.is_some() || self.service.is_some() || self.task.is_some()
    }

    /// Whether the whole stack is selected, not just one of its services.
    pub(crate) fn has_stack(&self, name: &StackName) -> bool {
        self.stack.as_ref().is_none_or(|stack| stack == name) && self.service.is_none() && !self.narrows_tasks()
    }

    /// The one stack that is selected by name, if any.
    pub(crate) fn single_stack(&self) -> Option<&StackName> {
        self.stack.as_ref()
    }

    /// The one replica that is selected by name or through a task that the state has, if any.
    pub(crate) fn single_slot<'a>(&'a self, state: &'a ClusterState) -> Option<&'a Slot> {
        match self.task.as_ref()? {
            TaskSelection::Slot(_, slot) => Some(slot),
            TaskSelection::Task(id, _) => state.tasks.get(id).map(|task| &task.slot),
        }
    }

    /// Whether a task that may no longer be in the state is selected. `node` is `None` if it is unknown.
    pub(crate) fn has_past_task(&self, task: &TaskId, service: &ServiceId, slot: &Slot, node: Option<&NodeId>) -> bool {
        self.has_service(service)
            && match &self.task {
                Some(TaskSelection::Task(id, _)) => id == task,
                Some(TaskSelection::Slot(_, selected)) => selected == slot,
                None => true,
            }
            && self.node.as_ref().is_none_or(|selected| node == Some(selected))
    }
}

/// Resolves a node name. The node must exist.
pub(crate) fn resolve_node(state: &ClusterState, name: &str) -> Result<NodeId, FilterError> {
    let id = NodeId::new(name)?;
    if state.nodes.contains_key(&id) {
        return Ok(id);
    }
    Err(not_found("node", name, state.nodes.keys().map(ToString::to_string)))
}

/// The plain container with this name or ID prefix, if the name means nothing else.
fn or_container(state: &ClusterState, name: &str, error: FilterError) -> Result<ServiceId, FilterError> {
    if matches!(error, FilterError::Ambiguous { .. } | FilterError::Contradiction { .. }) {
        return Err(error);
    }
    if let Some(service) = state.container_named(name) {
        return Ok(service.id.clone());
    }
    let found: Vec<_> =
        state.containers().filter(|(service, it)| !service.removing && it.id.has_prefix(name)).collect();
    match found[..] {
        [] => Err(error),
        [(service, _)] => Ok(service.id.clone()),
        _ => Err(ambiguous("container", name, found.iter().map(|(_, it)| format!("{} ({})", it.id.short(), it.name)))),
    }
}

/// The services that Compose files and `rctl run SERVICE` created.
fn services(state: &ClusterState) -> impl Iterator<Item = &ServiceId> {
    state.services.values().filter(|service| service.container.is_none()).map(|service| &service.id)
}

fn resolve_stack(state: &ClusterState, name: &str) -> Result<StackName, FilterError> {
    let stack = StackName::new(name)?;
    if services(state).any(|service| service.stack == stack) {
        return Ok(stack);
    }
    let stacks: BTreeSet<&StackName> = services(state).map(|service| &service.stack).collect_set();
    Err(not_found("stack", name, stacks.into_iter().map(ToString::to_string)))
}

fn resolve_service(state: &ClusterState, stack: Option<&StackName>, name: &str) -> Result<ServiceId, FilterError> {
    let within = |id: &&ServiceId| stack.is_none_or(|stack| *stack == id.stack);
    if name.contains('/') {
        let id: ServiceId = name.parse()?;
        if let Some(stack) = stack.filter(|stack| **stack != id.stack) {
            return Err(FilterError::Contradiction { given: name.to_owned(), outer: format!("stack {stack}") });
        }
        if state.services.contains_key(&id) {
            return Ok(id);
        }
        return Err(not_found("service", name, services(state).filter(within).map(ToString::to_string)));
    }
    let wanted = ServiceName::new(name);
    let named = |id: &&ServiceId| wanted.as_ref().is_ok_and(|wanted| id.name == *wanted);
    let mut found = services(state).filter(within).filter(named);
    match (found.next(), found.next()) {
        (Some(id), None) => Ok(id.clone()),
        (Some(_), Some(_)) => {
            let all = state.services.keys().filter(within).filter(named);
            Err(ambiguous("service", name, all.map(ToString::to_string)))
        }
        (None, _) => {
            let mut called = state.services.values().filter(|service| within(&&service.id) && is_called(service, name));
            match (called.next(), called.next()) {
                (Some(service), None) => Ok(service.id.clone()),
                _ => {
                    wanted?;
                    Err(not_found("service", name, services(state).filter(within).map(short_name)))
                }
            }
        }
    }
}

/// Whether `name` is the service's `container_name` or another of its network aliases.
fn is_called(service: &Service, name: &str) -> bool {
    service.container.is_none()
        && service.task_spec().networks.iter().any(|connection| connection.aliases.contains(name))
}

fn resolve_task(state: &ClusterState, within: &Selection, name: &str) -> Result<TaskSelection, FilterError> {
    match name.rsplit_once('.') {
        Some((service, slot)) => resolve_slot(state, within, name, service, slot),
        None => resolve_task_id(state, within, name),
    }
}

fn resolve_slot(
    state: &ClusterState,
    within: &Selection,
    name: &str,
    service: &str,
    slot: &str,
) -> Result<TaskSelection, FilterError> {
    let has = |id: &&ServiceId| state.slots_of(id).any(|candidate| candidate.to_string() == slot);
    let service = match resolve_service(state, within.stack.as_ref(), service) {
        // Of several services with that name, consider only those that have this slot.
        Err(FilterError::Ambiguous { .. }) => {
            let named = || state.services.keys().filter(|id| id.name.as_str() == service);
            let mut fitting = named().filter(has);
            match (fitting.next(), fitting.next()) {
                (Some(id), None) => id.clone(),
                (Some(_), Some(_)) => {
                    return Err(ambiguous("task", name, named().filter(has).map(|id| format!("{id}.{slot}"))));
                }
                (None, _) => {
                    let hint = "; `rctl ps` lists what there is".to_owned();
                    return Err(FilterError::NotFound { what: "task", given: name.to_owned(), hint });
                }
            }
        }
        service => service?,
    };
    if let Some(outer) = within.service.as_ref().filter(|outer| **outer != service) {
        return Err(FilterError::Contradiction { given: name.to_owned(), outer: format!("service {outer}") });
    }
    let names = || state.slots_of(&service).map(|slot| format!("{}.{slot}", service.name));
    match state.slots_of(&service).find(|candidate| candidate.to_string() == slot) {
        Some(slot) => Ok(TaskSelection::Slot(service.clone(), slot.clone())),
        None => Err(not_found("task", name, names())),
    }
}

fn resolve_task_id(state: &ClusterState, within: &Selection, prefix: &str) -> Result<TaskSelection, FilterError> {
    let first = TaskId::new(prefix)?;
    let fitting = || {
        state
            .tasks
            .range(first.clone()..)
            .take_while(|(id, _)| id.as_str().starts_with(prefix))
            .filter(|(_, task)| within.has_task(task))
    };
    let mut found = fitting();
    match (found.next(), found.next()) {
        // A complete id may be a prefix of another id.
        (Some((id, task)), _) if id.as_str() == prefix => Ok(TaskSelection::Task(id.clone(), task.service.clone())),
        (Some((id, task)), None) => Ok(TaskSelection::Task(id.clone(), task.service.clone())),
        (Some(_), Some(_)) => {
            Err(ambiguous("task", prefix, fitting().map(|(id, task)| format!("{id} ({})", task.name()))))
        }
        (None, _) if services(state).any(|id| id.name.as_str() == prefix) => {
            let hint = format!(": it is a service; its tasks are {prefix}.1, {prefix}.2, ...");
            Err(FilterError::NotFound { what: "task", given: prefix.to_owned(), hint })
        }
        (None, _) => {
            let hint = "; `rctl ps` lists what there is".to_owned();
            Err(FilterError::NotFound { what: "task", given: prefix.to_owned(), hint })
        }
    }
}

fn short_name(id: &ServiceId) -> String {
    id.name.to_string()
}

fn ambiguous(what: &'static str, given: &str, candidates: impl Iterator<Item = String>) -> FilterError {
    let mut candidates: Vec<String> = candidates.collect();
    if candidates.len() > LISTED {
        let more = candidates.len() - LISTED;
        candidates.truncate(LISTED);
        candidates.push(format!("and {more} more"));
    }
    FilterError::Ambiguous { what, given: given.to_owned(), candidates: candidates.join(", ") }
}

fn not_found(what: &'static str, given: &str, candidates: impl Iterator<Item = String>) -> FilterError {
    let near = candidates.map(|candidate| (distance(given, &candidate), candidate)).min();
    // A name at a greater edit distance is not a useful suggestion.
    let tolerance = (given.len() + 1) / 3;
    let hint = match near {
        Some((away, similar)) if away <= tolerance => {
            return FilterError::Misspelled { what, given: given.to_owned(), similar };
        }
        Some(_) => format!("; `rctl {}` lists what there is", listing(what)),
        None => format!(": there are no {what}s yet"),
    };
    FilterError::NotFound { what, given: given.to_owned(), hint }
}

fn listing(what: &str) -> &'static str {
    match what {
        "node" => "node ls",
        "task" => "ps",
        _ => "services",
    }
}

/// Levenshtein distance: the number of single-character insertions, deletions and substitutions that turn `a` into `b`.
fn distance(a: &str, b: &str) -> usize {
    let b: Vec<char> = b.chars().collect();
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, from) in a.chars().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, to) in b.iter().enumerate() {
            let substituted = diagonal + usize::from(from != *to);
            diagonal = row[j + 1];
            row[j + 1] = substituted.min(row[j] + 1).min(row[j + 1] + 1);
        }
    }
    row[b.len()]
}

#[cfg(test)]
mod tests;
