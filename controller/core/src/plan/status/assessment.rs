//! Tells a service that is starting from one with a problem.

use roster_model::{
    cause::Cause,
    id::Slot,
    service_state::{Assessment, Problem},
    task::{Desired, Health, TaskState},
};

use crate::{
    plan::{
        clock::Clock,
        policy::spec_version::{UpdateHealth, update_health},
        replica::{restart, stability},
        steps::drain,
    },
    state::{ClusterState, Service},
};

pub(crate) fn assess(state: &ClusterState, service: &Service, slots: &[Slot], clock: &Clock) -> Assessment {
    if service.awaits_run() {
        return Assessment::default();
    }
    let problem = slots.iter().filter_map(|slot| problem(state, service, slot, clock)).max();
    let mut assessment =
        Assessment { problem, blocked_moves: drain::blocked(state, service, clock), ..Assessment::default() };
    if service.rollout.earlier.is_none() || service.spec.is_job() {
        return assessment;
    }
    let (mut updated, mut stable, mut has_failures, mut is_looping) = (0, 0, false, false);
    let newest = slots.iter().filter_map(|slot| state.newest_task(&service.id, slot));
    for task in newest.filter(|task| task.spec_version == service.spec_version) {
        let has_completed =
            task.status.state == TaskState::Complete && restart::finished(state, service, TaskState::Complete);
        updated += 1;
        stable += usize::from(has_completed || stability::has_been_stable(state, service, task, clock));
        has_failures |= task.attempt > 0 || task.status.state.is_terminal();
        is_looping |= stability::is_crash_looping(state, service, task, clock);
    }
    assessment.is_monitored = stable < slots.len();
    // Once a version has worked, a crash is the update's problem only while it keeps the update from continuing.
    let is_to_blame = has_failures && stable == 0 || is_looping && updated < slots.len();
    if service.is_held_as_failed() || is_to_blame && update_health(state, service, clock).0 == UpdateHealth::Failed {
        assessment.problem = Some(Problem::UpdateFailed);
    }
    assessment
}

fn problem(state: &ClusterState, service: &Service, slot: &Slot, clock: &Clock) -> Option<Problem> {
    if let Some(task) = state.tasks_in(&service.id, slot).find(|task| state.is_up(task)) {
        return stability::is_crash_looping(state, service, task, clock).then_some(Problem::CrashLooping);
    }
    let task = state.current_task(&service.id, slot).filter(|task| task.desired == Desired::Run)?;
    let status = &task.status;
    let has_lost_node = task.node.as_ref().is_some_and(|node| !state.node_is_ready(node))
        || task
            .replaces
            .as_ref()
            .and_then(|it| state.tasks.get(it))
            .is_some_and(|it| it.status.state == TaskState::Orphaned);
    let has_failed =
        task.attempt > 0 || status.state.is_terminal() || status.was_ready || status.health == Health::Unhealthy;
    match status.cause {
        _ if status.state == TaskState::Complete && restart::finished(state, service, status.state) => None,
        Some(Cause::NoNode { .. } | Cause::NetworkFull { .. } | Cause::AddressTaken { .. }) if task.node.is_none() => {
            Some(Problem::Unschedulable)
        }
        Some(Cause::VolumeMissing { .. } | Cause::GaveUp { .. }) => Some(Problem::Degraded),
        _ if stability::is_crash_looping(state, service, task, clock) => Some(Problem::CrashLooping),
        _ => (has_failed || has_lost_node).then_some(Problem::Degraded),
    }
}
