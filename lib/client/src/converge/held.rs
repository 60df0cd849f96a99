//! Detects an update that is on hold, paused or after its canaries, until a user decides how to continue.

use roster_model::{
    report::{RolloutHold, ServiceView},
    task::{Desired, Task},
};

/// Whether all replicas started so far are up, and the update will not continue automatically.
pub(super) fn rests(view: &ServiceView, tasks: &[Task]) -> bool {
    let begun = match &view.hold {
        None => return false,
        Some(RolloutHold::Paused(_)) => true,
        Some(RolloutHold::Canary { replicas }) => view.updated >= view.wanted.min(*replicas),
    };
    let own: Vec<&Task> = tasks.iter().filter(|task| task.service == view.id).collect();
    let settled = own.len() == view.wanted as usize;
    begun && settled && own.iter().all(|task| task.is_up() && task.desired == Desired::Run)
}

pub fn is_paused(view: &ServiceView) -> bool {
    !view.converged && matches!(view.hold, Some(RolloutHold::Paused(_)))
}
