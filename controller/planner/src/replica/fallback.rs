//! Decides whether a replica can go back to the version that it had before a failed update, from both specs and the
//! slot's last task. That is unsafe if the new version may have migrated data, or if finished work would be repeated.
//!
//! The answer passes from each task to the next in `past.can_fall_back`. It becomes true when the earlier version has
//! worked in the slot. It becomes false when the new version has been up for the monitor period, or may have migrated
//! data.
//!
//! For example, `db` works with `postgres:16` and a volume, and then an update fails:
//!
//! | the update changes | its task | `db` can go back |
//! |---|---|---|
//! | an environment variable | starts, and exits at once | yes: the same program has written the data |
//! | the image to `postgres:17` | fails before its container starts | yes: the new program has never run |
//! | the image to `postgres:17` | starts, and exits at once | no: it may have converted the data |

use roster_controller_core::state::{ClusterState, Service};
use roster_model::{
    cause::StopReason,
    spec::{RestartCondition, TaskSpec},
    task::{Desired, Task, TaskState},
};

use super::{
    history::{self, Exit},
    record::{Success, TaskRecord},
};

/// Whether the earlier version may follow this task. The slot's next task stores the result in `can_fall_back`, because
/// the older tasks that the result depends on are soon removed.
pub(super) fn is_safe_after(state: &ClusterState, service: &Service, last: &TaskRecord) -> bool {
    let (Some(earlier), Some(spec)) = (&service.rollout.earlier, state.task_spec(&last.task)) else { return false };
    let task = &last.task;
    // The slot of a replica that was scaled away is judged like a new one. So is that of a stopped replica, but only if
    // the update has had no replicas yet.
    match task.desired {
        Desired::Stop(StopReason::Requested) => return service.rollout.is_untried() && is_safe_in_new_slot(service),
        Desired::Stop(StopReason::ScaledDown | StopReason::Removed) => return is_safe_in_new_slot(service),
        _ => {}
    }
    // The task has the earlier spec, so the question is whether that spec has worked in this slot.
    if **spec == earlier.spec.task {
        // Work that is complete must not be repeated, but a server's exit with code 0 is followed by a restart anyway.
        let policy = &earlier.spec.restart;
        let may_finish =
            policy.condition != RestartCondition::Always || policy.is_omitted && !state.restarts(service, task);
        let is_finished = task.status.state == TaskState::Complete && may_finish;
        // A replica that is unhealthy now, but was healthy before, counts as having worked. It may only have been
        // overloaded when the update stopped it.
        let has_worked = last.success >= Success::CameUp || task.status.healthy_for.is_some();
        return !is_finished && (has_worked || task.past.can_fall_back);
    }
    // The task has a newer spec. If a reboot or the loss of its node has ended it, the clocks may not show how long it
    // was up, so it is assumed to have lasted.
    let was_interrupted = history::exit(task) == Some(Exit::Interrupted) || task.status.state == TaskState::Orphaned;
    let may_have_lasted = last.success == Success::Lasted || was_interrupted && task.status.started.is_some();
    task.past.can_fall_back && !may_have_lasted && !may_have_migrated(service, &earlier.spec.task, spec, task)
}

/// Whether a slot without earlier tasks can go back, as after the service was scaled up from zero.
///
/// The update must not be final: it has had no replicas yet, or keeps its earlier version for failing ones. Nothing
/// shows whether the new version has run in the slot before, so that version must also be unable to migrate data.
pub(crate) fn is_safe_in_new_slot(service: &Service) -> bool {
    let Some(earlier) = &service.rollout.earlier else { return false };
    (service.rollout.is_untried() || service.rollout.keeps_earlier())
        && !can_migrate(service, &earlier.spec.task, service.task_spec())
}

/// Whether the service has no replicas, and its update is judged when it gets some.
pub(crate) fn awaits_replicas(service: &Service) -> bool {
    let rollout = &service.rollout;
    service.replicas() == Some(0) && (rollout.is_untried() || rollout.keeps_earlier() && !rollout.has_worked())
}

fn may_have_migrated(service: &Service, earlier: &TaskSpec, spec: &TaskSpec, task: &Task) -> bool {
    // A task that has not terminated may be starting at this moment, and a lost one without reporting it.
    let is_unknown = !task.status.state.is_terminal() || task.status.state == TaskState::Orphaned;
    let may_have_run = task.status.started.is_some() || task.node.is_some() && is_unknown;
    may_have_run && can_migrate(service, earlier, spec)
}

/// Whether the spec runs another program than the earlier one, on data that both can write.
pub(crate) fn can_migrate(service: &Service, earlier: &TaskSpec, spec: &TaskSpec) -> bool {
    let has_data = service.has_image_volumes || earlier.has_writable_data() && spec.has_writable_data();
    has_data && !spec.has_same_program(earlier)
}
