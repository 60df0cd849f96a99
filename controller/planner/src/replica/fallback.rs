//! Decides whether a replica can go back to the version that it had before a failed update, from both specs and the
//! slot's last task. That is unsafe if the new version may have migrated data, or if finished work would be repeated.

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
    match task.desired {
        Desired::Stop(StopReason::Requested) => return service.rollout.is_untried() && is_safe_in_new_slot(service),
        Desired::Stop(StopReason::ScaledDown | StopReason::Removed) => return is_safe_in_new_slot(service),
        _ => {}
    }
    if **spec == earlier.spec.task {
        // Work that is complete must not be repeated, but a server's exit with code 0 is followed by a restart anyway.
        let policy = &earlier.spec.restart;
        let may_finish =
            policy.condition != RestartCondition::Always || policy.is_omitted && !state.restarts(service, task);
        let is_finished = task.status.state == TaskState::Complete && may_finish;
        // A replica that was healthy once may only have been overloaded when the update stopped it.
        let has_worked = last.success >= Success::CameUp || task.status.healthy_for.is_some();
        return !is_finished && (has_worked || task.past.can_fall_back);
    }
    // After a reboot, the clocks may not show how long the task has run.
    let was_interrupted = history::exit(task) == Some(Exit::Interrupted) || task.status.state == TaskState::Orphaned;
    let may_have_lasted = last.success == Success::Lasted || was_interrupted && task.status.started.is_some();
    task.past.can_fall_back && !may_have_lasted && !may_have_migrated(service, &earlier.spec.task, spec, task)
}

/// Whether a slot without history can go back. That is so if the update has had no replicas, or keeps its earlier
/// version for another reason. Nothing shows whether the new version has run in the slot, so it must be unable to
/// migrate data.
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
