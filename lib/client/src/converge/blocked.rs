//! Detects a replica that is waiting for a dependency that will never be met.

use roster_model::{
    cause::{Cause, Unmet},
    report::ServiceView,
    task::Task,
};

/// A task's cause may predate the watched change, so it counts only if the current specs still have that dependency.
pub fn is_blocked(services: &[ServiceView], task: &Task) -> bool {
    let Some(Cause::Dependencies { unmet }) = task.status.cause.as_ref().filter(|_| task.node.is_none()) else {
        return false;
    };
    let Some(own) = services.iter().find(|view| view.id == task.service) else { return false };
    let still = |unmet: &&Unmet| {
        let dependency = own.spec.depends_on.get(&unmet.service);
        let other = services.iter().find(|view| view.id.stack == own.id.stack && view.id.name == unmet.service);
        dependency.is_some_and(|dependency| dependency.required && dependency.condition == unmet.condition)
            && other.is_none_or(|other| !other.removing && other.wanted > 0 && other.updated == other.wanted)
    };
    unmet.iter().filter(|unmet| unmet.never.is_some()).any(|unmet| still(&unmet))
}
