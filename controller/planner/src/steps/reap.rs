//! Garbage collection of the state: terminated tasks beyond the history limit, slots that no longer exist, removed
//! services, and finished one-offs that are marked for removal.

use std::{sync::Arc, time::Duration};

use roster_controller_core::state::{ClusterState, Service, command::Change};
use roster_model::{
    id::{Slot, TaskId},
    task::Task,
};

use crate::{HISTORY, draft::Draft, replica::desired_slots::DesiredSlots};

/// How long a finished one-off stays before its automatic removal, so that watchers can see how it exited.
pub const LINGER: Duration = Duration::from_secs(5);

pub(crate) fn reconcile(draft: &mut Draft) {
    retire(draft);
    let services: Vec<Arc<Service>> =
        draft.state.services.values().filter(|service| !draft.is_steady(&service.id)).cloned().collect();
    for service in services {
        let wanted = DesiredSlots::of(&draft.state, &service, &draft.clock);
        // A removed container keeps its last task, for its exit code, until `ForgetContainers`.
        let is_container = service.container.is_some();
        let all = || draft.state.slots_of(&service.id).cloned().collect();
        let slots = draft.unsteady_slots(&service, &wanted).unwrap_or_else(all);
        let done: Vec<TaskId> = slots
            .iter()
            .flat_map(|slot| superfluous(&draft.state, &service, slot, is_container || wanted.contains(slot)))
            .collect();
        for task in done {
            if draft.full() {
                return;
            }
            draft.push(Change::RemoveTask { task });
        }
        if !service.preparations.is_empty() && draft.runs_as_wanted(&service) && !draft.full() {
            draft.push(Change::ForgetPreparations { service: service.id.clone() });
        }
        if service.removing && !is_container && draft.state.tasks_of(&service.id).next().is_none() && !draft.full() {
            draft.push(Change::ForgetService { service: service.id.clone() });
        }
    }
}

/// Removes one-offs that have finished and are marked for automatic removal.
fn retire(draft: &mut Draft) {
    let ends = |service: &&Arc<Service>| {
        !service.removing && service.one_off.as_ref().is_some_and(|one_off| one_off.remove_when_ended)
    };
    let ending: Vec<Arc<Service>> = draft.state.services.values().filter(ends).cloned().collect();
    for service in ending {
        let Some(last) = draft.state.newest_task(&service.id, &Slot::Replica(1)) else { continue };
        if !last.status.state.is_terminal() {
            continue;
        }
        let left = LINGER.saturating_sub(draft.clock.since_transition(last));
        if !left.is_zero() {
            draft.wake_in(left);
        } else if !draft.full() {
            draft.push(Change::Retire { service: service.id.clone() });
        }
    }
}

fn superfluous(state: &ClusterState, service: &Service, slot: &Slot, wanted: bool) -> Vec<TaskId> {
    let mut tasks: Vec<&Arc<Task>> = state.tasks_in(&service.id, slot).collect();
    let (mut kept, mut inspected) = (0, None);
    if wanted {
        tasks.pop();
        kept = HISTORY;
        inspected = state.kept_task(&service.id, slot).map(|task| &task.id);
    }
    tasks.retain(|task| task.status.state.is_terminal());
    tasks.truncate(tasks.len().saturating_sub(kept));
    tasks.into_iter().map(|task| &task.id).filter(|task| Some(*task) != inspected).cloned().collect()
}
