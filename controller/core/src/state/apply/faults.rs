//! Records the start and the end of injected faults. A drain is the only fault that changes the state itself; the nodes
//! carry out the others.

use std::{collections::BTreeSet, sync::Arc};

use roster_model::{
    event::Action,
    fault::{Fault, FaultKind},
    id::{FaultId, NodeId},
    node::Availability,
    time::Timestamp,
};

use super::Edit;
use crate::state::{
    MAX_FAULTS,
    command::{CommandError, FaultEnd},
};

impl Edit<'_> {
    pub(super) fn begin_fault(&mut self, fault: &Fault) -> Result<(), CommandError> {
        let is_drain = matches!(fault.what, FaultKind::Drain { .. });
        let node = self.state.nodes.get(fault.what.node());
        let is_active = node.is_some_and(|node| node.current_availability() == Availability::Active);
        if self.state.faults.contains_key(&fault.id) || is_drain && !is_active {
            return Ok(());
        }
        if self.state.faults.len() >= MAX_FAULTS {
            let text = format!("{MAX_FAULTS} faults are on already: end some first (`rctl fault end`)");
            return Err(CommandError::Limit(text));
        }
        self.changed = true;
        let Fault { id, what: kind, by, until, .. } = fault;
        let until = if fault.lasts() { format!(" until {until}") } else { String::new() };
        self.emit_fault(kind, format!("fault {id} begins: {kind}{until} (by {by})"));
        self.state.faults.insert(id.clone(), Arc::new(fault.clone()));
        self.apply_drain_fault(kind, Availability::Drain);
        Ok(())
    }

    pub(super) fn renew_fault(&mut self, id: &FaultId, until: Timestamp) {
        if let Some(fault) = self.state.faults.get_mut(id) {
            Arc::make_mut(fault).until = until;
            self.changed = true;
        }
    }

    /// Sets the node's availability if the fault is a drain, which makes plans stale as a user's drain does.
    fn apply_drain_fault(&mut self, kind: &FaultKind, availability: Availability) {
        if let FaultKind::Drain { node } = kind {
            self.put_availability(node, availability);
            (self.state.plan_base, self.state.intent_base) = (self.version, self.version);
        }
    }

    /// Removes the node's drain fault, so that its expiry does not undo what a user has done to the node since.
    pub(super) fn forget_drain_fault(&mut self, node: &NodeId) {
        let kind = FaultKind::Drain { node: node.clone() };
        let id = self.state.faults.values().find(|fault| fault.what == kind).map(|fault| fault.id.clone());
        if let Some(id) = id {
            self.state.faults.remove(&id);
            self.changed = true;
            self.emit_fault(&kind, format!("fault {id} was overridden by a user: {kind}"));
        }
    }

    pub(super) fn end_faults(&mut self, faults: &BTreeSet<FaultId>, end: &FaultEnd) {
        for id in faults {
            let Some(fault) = self.state.faults.remove(id) else { continue };
            self.changed = true;
            let kind = &fault.what;
            let message = match end {
                // An instantaneous fault needs no end event.
                FaultEnd::Time if !fault.lasts() => continue,
                FaultEnd::Time => format!("fault {id} has ended: {kind}"),
                FaultEnd::By(user) => format!("fault {id} was ended early by {user}: {kind}"),
                FaultEnd::Gone => format!("fault {id} has ended early: {kind}; its node has it no longer"),
                FaultEnd::Refused(reason) => format!("fault {id} did not begin: {kind}: {reason}"),
            };
            self.emit_fault(kind, message);
            self.apply_drain_fault(kind, Availability::Active);
        }
    }

    /// Records the event for the affected task if it still exists, otherwise for the node.
    fn emit_fault(&mut self, kind: &FaultKind, message: String) {
        let task = match kind {
            FaultKind::Squeeze { task, .. } => self.state.tasks.get(task),
            _ => None,
        };
        match task.cloned() {
            Some(task) => self.emit_task_with_cause(Action::Fault, &task, || message, None),
            None => self.emit_node(Action::Fault, kind.node(), || message),
        }
    }
}
