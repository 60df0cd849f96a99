//! Which version of its spec a slot's next task runs while an update is on hold.

use roster_model::{
    cause::StopReason,
    id::Version,
    task::{Desired, Task},
};

use crate::state::{ClusterState, Service};

/// The spec version for a slot's next task. `last` is the slot's last task, if it ever had one.
pub(super) fn next_version(state: &ClusterState, service: &Service, last: Option<&Task>) -> Version {
    match last {
        // A job's run always starts with the spec that is current at that time.
        _ if !service.rollout.is_held() || service.runs.is_some() => service.spec_version,
        None => of_new_slot(state, service),
        Some(last) if is_begun(state, service, last) => service.spec_version,
        Some(last) => last.spec_version,
    }
}

/// Whether the slot, whose last task is `last`, has the latest spec or is being updated to it.
pub(super) fn is_begun(state: &ClusterState, service: &Service, last: &Task) -> bool {
    // The same spec under another version is only a restart, which carries no risk.
    let same = || state.task_spec(last).is_none_or(|spec| **spec == service.spec.task);
    last.desired == Desired::Stop(StopReason::Updated) || same()
}

/// The spec version for a new slot. Scaling up must not spread the unconfirmed spec, so this prefers the earlier one.
fn of_new_slot(state: &ClusterState, service: &Service) -> Version {
    let earlier = service.rollout.earlier.as_ref().map(|earlier| earlier.version);
    let runs = |version: &Version| {
        let mut tasks = state.tasks_of(&service.id).filter(|task| !task.status.state.is_terminal());
        service.rollout.canary || tasks.any(|task| task.spec_version == *version)
    };
    earlier.filter(|version| service.specs.contains_key(version) && runs(version)).unwrap_or(service.spec_version)
}
