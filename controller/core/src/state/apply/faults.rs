//! Records the start and end of injected faults.

use std::{collections::BTreeSet, sync::Arc};

use roster_model::{
    event::Action,
    fault::{Fault, What},
    id::{FaultId, NodeId},
    node::Availability,
    time::Timestamp,
};

use super::Edit;
use crate::state::{
    MAX_FAULTS,
    command::{FaultEnd, Refusal},
};

impl Edit<'_> {
    pub(super) fn begin_fault(&mut self, fault: &Fault) -> Result<(), Refusal> {
        let is_drain = matches!(fault.what, What::Drain { .. });
        let availability = self.state.nodes.get(fault.what.node()).map(|node| node.current_availability());
        if self.state.faults.contains_key(&fault.id) || (is_drain && availability != Some(Availability::Active)) {
            return Ok(());
        }
        if self.state.faults.len() >= MAX_FAULTS {
            let text = format!("{MAX_FAULTS} faults are on already: end some first (`rctl fault end`)");
            return Err(Refusal::Limit(text));
        }
        self.changed = true;
        let Fault { id, what, by, until, .. } = fault;
        let until = if fault.lasts() { format!(" until {until}") } else { String::new() };
        self.emit_fault(what, format!("fault {id} begins: {what}{until} (by {by})"));
        self.state.faults.insert(id.clone(), Arc::new(fault.clone()));
        self.apply_drain_fault(what, Availability::Drain);
        Ok(())
    }

    pub(super) fn renew_fault(&mut self, id: &FaultId, until: Timestamp) {
        if let Some(fault) = self.state.faults.get_mut(id) {
            Arc::make_mut(fault).until = until;
            self.changed = true;
        }
    }

    fn apply_drain_fault(&mut self, what: &What, availability: Availability) {
        if let What::Drain { node } = what {
            self.put_availability(node, availability);
            (self.state.plan_base, self.state.intent_base) = (self.version, self.version);
        }
    }

    /// Keeps the expiry of a drain from undoing what a user has done to the node since.
    pub(super) fn forget_drain_fault(&mut self, node: &NodeId) {
        let what = What::Drain { node: node.clone() };
        let id = self.state.faults.values().find(|fault| fault.what == what).map(|fault| fault.id.clone());
        if let Some(id) = id {
            self.state.faults.remove(&id);
            self.changed = true;
            self.emit_fault(&what, format!("fault {id} was overridden by a user: {what}"));
        }
    }

    pub(super) fn end_faults(&mut self, faults: &BTreeSet<FaultId>, end: &FaultEnd) {
        for id in faults {
            let Some(fault) = self.state.faults.remove(id) else { continue };
            self.changed = true;
            let what = &fault.what;
            let words = match end {
                // An instantaneous fault needs no end event.
                FaultEnd::Time if !fault.lasts() => continue,
                FaultEnd::Time => format!("fault {id} has ended: {what}"),
                FaultEnd::By(who) => format!("fault {id} was ended early by {who}: {what}"),
                FaultEnd::Gone => format!("fault {id} has ended early: {what}; its node has it no longer"),
                FaultEnd::Refused(why) => format!("fault {id} did not begin: {what}: {why}"),
            };
            self.emit_fault(what, words);
            self.apply_drain_fault(what, Availability::Active);
        }
    }

    /// Records the event for the affected task if it still exists, otherwise for the node.
    fn emit_fault(&mut self, what: &What, words: String) {
        let task = match what {
            What::Squeeze { task, .. } => self.state.tasks.get(task),
            _ => None,
        };
        match task.cloned() {
            Some(task) => self.emit_task_with_cause(Action::Fault, &task, || words, None),
            None => self.emit_node(Action::Fault, what.node(), || words),
        }
    }
}
