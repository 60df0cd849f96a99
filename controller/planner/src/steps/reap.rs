//! Garbage collection of the state: terminated tasks beyond the history limit, slots that no longer exist, removed
//! services, and finished one-offs that are marked for removal or have expired.

use std::{sync::Arc, time::Duration};

use roster_controller_core::state::{ClusterState, Service, command::Change};
use roster_model::{
    id::{Slot, TaskId},
    task::Task,
};

use crate::{
    HISTORY,
    builder::PlanBuilder,
    replica::{desired_slots::DesiredSlots, fallback, spec_version, update::UpdatePhase, verdict::judge},
};

/// How long a finished one-off stays before its automatic removal, so that watchers can see how it exited.
pub const LINGER: Duration = Duration::from_secs(5);
/// Finished one-offs that stay listed in the whole cluster.
const ONE_OFFS_KEPT: usize = 500;

pub(crate) fn reconcile(builder: &mut PlanBuilder) {
    retire_one_offs(builder);
    let services: Vec<Arc<Service>> =
        builder.state.services.values().filter(|service| !builder.is_steady(&service.id)).cloned().collect();
    for service in services {
        for task in garbage_tasks(builder, &service) {
            if builder.is_full() {
                return;
            }
            builder.push(Change::RemoveTask { task });
        }
        if !service.preparations.is_empty() && builder.is_in_desired_state(&service) && !builder.is_full() {
            builder.push(Change::ForgetPreparations { service: service.id.clone() });
        }
        let is_removed = service.removing && builder.state.tasks_of(&service.id).next().is_none();
        if is_removed && service.container.is_none() && !builder.is_full() {
            builder.push(Change::ForgetService { service: service.id.clone() });
        }
    }
}

/// The service's terminated tasks that nothing needs any more.
fn garbage_tasks(builder: &mut PlanBuilder, service: &Service) -> Vec<TaskId> {
    let desired = DesiredSlots::new(&builder.state, service, &builder.clock);
    let all_slots = || builder.state.slots_of(&service.id).cloned().collect();
    let slots = builder.unsteady_slots(service, &desired).unwrap_or_else(all_slots);
    let kept = last_tasks_to_keep(builder, service, &desired, &slots);
    let mut garbage = Vec::new();
    for slot in &slots {
        // A removed container keeps its last task, for its exit code, until `ForgetContainers`.
        let keeps_history = service.container.is_some() || desired.contains(slot);
        garbage.extend(removable_tasks(&builder.state, service, slot, keeps_history));
    }
    garbage.retain(|task| !kept.contains(task));
    garbage
}

/// The last task of each global replica whose node is down or drained during an unfinished update. Without it, the
/// replica could return with a version that has failed elsewhere, or with the earlier one on migrated data.
fn last_tasks_to_keep(
    builder: &mut PlanBuilder,
    service: &Service,
    desired: &DesiredSlots,
    slots: &[Slot],
) -> Vec<TaskId> {
    let is_global_server = service.replicas().is_none() && !service.removing && spec_version::is_long_running(service);
    if !is_global_server {
        return Vec::new();
    }
    let Some(earlier) = &service.rollout.earlier else { return Vec::new() };
    let can_migrate = fallback::can_migrate(service, &earlier.spec.task, service.task_spec());
    let mut tasks = Vec::new();
    for slot in slots.iter().filter(|slot| !desired.contains(slot)) {
        if matches!(slot, Slot::Node(node) if builder.state.nodes.contains_key(node))
            && let Some(last) = builder.state.newest_task(&service.id, slot)
            && (can_migrate || last.spec_version != service.spec_version)
        {
            tasks.push(last.id.clone());
        }
    }
    // Without any other replica, nothing shows that the update is finished.
    if tasks.is_empty() || desired.count() == 0 && service.rollout.is_held() {
        return tasks;
    }
    let update = judge(&builder.state, service, desired, &builder.clock);
    if update.phase >= UpdatePhase::Monitoring {
        return Vec::new();
    }
    if let Some(left) = update.changes_in {
        builder.wake_in(left);
    }
    tasks
}

/// Removes the finished one-offs that are marked for automatic removal, and the oldest of the others.
fn retire_one_offs(builder: &mut PlanBuilder) {
    let (mut due, mut kept) = (Vec::new(), Vec::new());
    for service in builder.state.services.values().filter(|service| !service.removing) {
        if let Some(one_off) = &service.one_off
            && let Some(last) = builder.state.newest_task(&service.id, &Slot::Replica(1))
            && last.status.state.is_terminal()
        {
            let list = if one_off.remove_when_ended { &mut due } else { &mut kept };
            list.push((builder.clock.since_transition(last), service.id.clone()));
        }
    }
    // The state machine ignores the change while it records a controller from before 0.5.0.
    if kept.len() > ONE_OFFS_KEPT && builder.state.oldest_outdated_controller().is_none() {
        kept.sort_unstable();
        due.extend(kept.drain(ONE_OFFS_KEPT..));
    }
    for (age, service) in due {
        let left = LINGER.saturating_sub(age);
        if !left.is_zero() {
            builder.wake_in(left);
        } else if !builder.is_full() {
            builder.push(Change::Retire { service });
        }
    }
}

/// The slot's terminated tasks, except those that belong to its history if it keeps one.
fn removable_tasks(state: &ClusterState, service: &Service, slot: &Slot, keeps_history: bool) -> Vec<TaskId> {
    let is_terminated = |task: &&Arc<Task>| task.status.state.is_terminal();
    let tasks = state.slot(&service.id, slot);
    if !keeps_history {
        return tasks.iter().filter(is_terminated).map(|task| task.id.clone()).collect();
    }
    let Some((_newest, older)) = tasks.split_last() else { return Vec::new() };
    let mut removable: Vec<TaskId> = older.iter().filter(is_terminated).map(|task| task.id.clone()).collect();
    removable.truncate(removable.len().saturating_sub(HISTORY));
    // Two more tasks stay: the one that `rctl debug` inspects, and the one for whose successor connections wait.
    let needed = [state.kept_task(&service.id, slot), state.replaced_task(service, slot)];
    removable.retain(|id| !needed.iter().flatten().any(|task| task.id == *id));
    removable
}

#[cfg(test)]
mod tests {
    use roster_controller_core::state::{MAX_SERVICES, command::Outcome};
    use roster_model::{cause::Cause, spec::ServiceSpec, task::TaskState};

    use super::*;
    use crate::world::{World, service_id};

    /// The service `web0`, its one-off `running`, and one more finished one-off than the cluster keeps.
    fn world_with_one_offs() -> World {
        let (mut world, spec) = (World::default(), ServiceSpec::of_image("web:1", 0));
        world.describe("a", Default::default());
        world.put(&[("web0", spec)], false);
        world.once("running", "web0", false);
        let one_offs = Vec::from_iter((0..=ONE_OFFS_KEPT).map(|number| format!("run{number}")));
        for name in &one_offs {
            world.once(name, "web0", false);
        }
        world.plan();
        for name in &one_offs {
            let task = world.state.newest_task(&service_id(name), &Slot::Replica(1)).unwrap().clone();
            world.report(&task, TaskState::Complete, Some(Cause::Exited { code: 0 }));
            world.advance(Duration::from_secs(1));
        }
        world.plan();
        world
    }

    #[test]
    fn the_oldest_finished_one_off_is_removed_beyond_the_limit() {
        let world = world_with_one_offs();
        let exists = |name| world.state.services.contains_key(&service_id(name));
        assert_eq!(["running", "run0", "run1"].map(exists), [true, false, true]);
    }

    #[test]
    fn finished_one_offs_do_not_count_toward_the_service_limit() {
        let (mut world, spec) = (world_with_one_offs(), ServiceSpec::of_image("web:1", 0));
        let names: Vec<String> = (0..MAX_SERVICES - 1).map(|number| format!("web{number}")).collect();
        let services: Vec<_> = names.iter().map(|name| (name.as_str(), spec.clone())).collect();
        assert_eq!(world.put(&services, false), Outcome::Applied);
        assert!(matches!(world.once("excess", "web0", false), Outcome::Refused(_)));
    }
}
