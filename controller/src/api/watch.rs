//! Streams the current services and tasks, and again whenever they change.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use roster_controller_core::state::{ClusterState, Service};
use roster_controller_planner::{Clock, ServiceViews, current_slots, task_condition};
use roster_model::{collect::CollectBTree, id::Version, task::Task};
use roster_proto::wire;
use tokio::sync::{Mutex, mpsc};
use tonic::Status;

use crate::{
    cluster::Cluster,
    requests::{filter::Selection, redaction::Redaction},
    rpc::{
        pages::{self, Pages},
        status::retry_safe,
    },
};

/// Minimum interval between messages to one caller: no user reads faster, and a busy cluster changes thousands of times
/// per second. The first change after an idle period is sent immediately.
const PAUSE: Duration = Duration::from_millis(5);

/// Sends complete versions. Versions that appear while the caller is reading are skipped, but never the latest. Nothing
/// is sent up to `after`: a controller that lags behind what the caller saw elsewhere waits until it has caught up.
///
/// A change wakes all watches at once. They build their messages one at a time, under `lock`, because hundreds of them
/// would otherwise occupy every thread of the runtime, and delay the pings and heartbeats of other connections.
pub(super) async fn follow(
    cluster: Cluster,
    lock: Arc<Mutex<()>>,
    selection: Selection,
    after: Version,
    redaction: Redaction,
    replies: mpsc::Sender<Result<wire::WatchResponse, Status>>,
) -> Result<(), Status> {
    let mut states = cluster.watch();
    let mut last = None;
    loop {
        // Reserve channel capacity first, so that the state that is sent is as fresh as possible.
        let Ok(room) = replies.reserve().await else { return Ok(()) };
        let guard = lock.lock().await;
        // The runtime polls its sockets before it continues this task.
        tokio::task::yield_now().await;
        let state = states.borrow_and_update().clone();
        if state.version <= after {
            drop(guard);
            states.changed().await.map_err(|_| store_stopped())?;
            continue;
        }
        let clock = cluster.clock(&state);
        let seen = (
            services(&state, &selection, &clock, false, redaction).collect::<Vec<_>>(),
            current_tasks(&state, &selection, &clock).collect::<Vec<_>>(),
        );
        drop(guard);
        if last.as_ref() != Some(&seen) {
            let (services, tasks) = seen.clone();
            let mut parts = parts(state.version, services, tasks).into_iter();
            drop(state);
            if let Some(first) = parts.next() {
                room.send(Ok(first));
            }
            pages::send(parts, replies.clone()).await?;
            last = Some(seen);
            tokio::time::sleep(PAUSE).await;
        }
        states.changed().await.map_err(|_| store_stopped())?;
    }
}

/// Splits one version into as many messages as needed.
fn parts(version: Version, services: Vec<wire::ServiceView>, tasks: Vec<wire::Task>) -> Vec<wire::WatchResponse> {
    let part = |services, tasks| wire::WatchResponse { version: version.0, services, tasks, more: true };
    let (services, mut tasks) = (Pages::of(services), Pages::of(tasks));
    let mut parts: Vec<_> = services.map(|services| part(services, Vec::new())).collect();
    if let (Some(last), Some(first)) = (parts.last_mut(), tasks.next()) {
        last.tasks = first;
    }
    parts.extend(tasks.map(|tasks| part(Vec::new(), tasks)));
    if let Some(last) = parts.last_mut() {
        last.more = false;
    }
    parts
}

/// The next run time of each selected scheduled job.
pub(super) fn next_runs(state: &ClusterState, selection: &Selection, clock: &Clock) -> BTreeMap<String, u64> {
    let jobs = state.services.values().filter(|service| service.runs.is_some() && selection.has_service(&service.id));
    let mut views = ServiceViews::new(state, clock);
    let next = |service: &Arc<Service>| {
        let next = views.get(&service.id)?.runs?.next?;
        Some((service.id.to_string(), next.0))
    };
    jobs.filter_map(next).collect_map()
}

fn store_stopped() -> Status {
    retry_safe("the controller's store stopped: try again")
}

/// A lazy iterator: responses are built from it while they are sent.
type Items<'a, T> = Box<dyn Iterator<Item = T> + Send + 'a>;

/// Plain containers are included if `containers` is set, or if the selection names one.
pub(super) fn services<'a>(
    state: &'a ClusterState,
    selection: &'a Selection,
    clock: &'a Clock,
    containers: bool,
    redaction: Redaction,
) -> Items<'a, wire::ServiceView> {
    let is_listed = move |service: &&Arc<Service>| {
        service.container.is_none() || selection.single_service().is_some() || containers && !service.removing
    };
    let selected =
        state.services.values().filter(is_listed).map(|service| &service.id).filter(|id| selection.has_service(id));
    let mut views = ServiceViews::new(state, clock);
    Box::new(selected.filter_map(move |id| views.get(id)).map(move |view| redaction.redact_service(view).into()))
}

/// The current task of each slot, plus any other task still running there: a slot has two while a rollout is in
/// progress or held. A task selected by id is returned even if it has been replaced.
pub(super) fn current_tasks<'a>(
    state: &'a ClusterState,
    selection: &'a Selection,
    clock: &'a Clock,
) -> Items<'a, wire::Task> {
    if selection.single_task().is_some() {
        return all_tasks(state, selection, clock);
    }
    // As in Docker, a plain container that has stopped is listed only on request.
    let is_listed = |service: &&Arc<Service>| {
        let is_hidden = service.container.is_some() && state.is_stopped(service) && !state.has_live_task(&service.id);
        selection.has_service(&service.id) && (!is_hidden || selection.single_service().is_some())
    };
    let services = state.services.values().filter(is_listed).map(|service| &service.id);
    let slots = services.flat_map(|id| current_slots(state, id).map(move |slot| (id, slot)));
    let tasks = slots.flat_map(|(id, slot)| {
        let current = state.current_task(id, slot).map(|task| &task.id);
        let runs = |task: &&Arc<Task>| task.node.is_some() && !task.status.state.is_terminal();
        state.tasks_in(id, slot).filter(move |task| Some(&task.id) == current || runs(task))
    });
    Box::new(tasks.filter(|task| selection.has_task(task)).map(|task| task_view(state, task, clock).into()))
}

/// All selected tasks, including terminated ones that are still in the state. A plain container has one entry, even if
/// it has never run, unless the selection names it.
pub(super) fn all_tasks<'a>(
    state: &'a ClusterState,
    selection: &'a Selection,
    clock: &'a Clock,
) -> Items<'a, wire::Task> {
    let services = state.services.values().filter(|service| selection.has_service(&service.id));
    let tasks = services.flat_map(move |service| {
        let last = state.last_run(&service.id).filter(|_| service.container.is_some());
        let is_listed = move |task: &&Arc<Task>| {
            selection.single_service().is_some() || last.is_none_or(|last| last.id == task.id && !service.removing)
        };
        let created = state.placeholder_task(service).filter(|_| last.is_none() && !service.removing);
        state.tasks_of(&service.id).filter(is_listed).map(|task| task_view(state, task, clock)).chain(created)
    });
    Box::new(tasks.filter(|task| selection.has_task(task)).map(Into::into))
}

fn task_view(state: &ClusterState, task: &Arc<Task>, clock: &Clock) -> Task {
    let mut view = state.task_view(task);
    view.status.condition = task_condition(state, task, clock);
    view
}

#[cfg(test)]
mod tests {
    use roster_controller_planner::world::World;
    use roster_model::{
        cause::Cause,
        node::Capacity,
        spec::{ServiceSpec, UpdateOrder},
        task::TaskState,
    };

    use super::*;

    #[test]
    fn what_still_runs_in_a_held_rollout_is_listed() {
        let mut world = World::default();
        world.register("a", Capacity { nano_cpus: 4_000_000_000, memory: 1 << 30 });
        let mut spec = ServiceSpec::of_image("app:1", 2);
        spec.update.order = UpdateOrder::StartFirst;
        world.put(&[("web", spec.clone())], false);
        world.plan();
        world.simulate_agents();
        spec.task.image = "app:2".to_owned();
        world.put(&[("web", spec)], false);
        world.plan();
        let new = world.state.tasks.values().find(|task| task.replaces.is_some()).cloned().expect("it was begun");
        world.report(&new, TaskState::Rejected, Some(Cause::ShimLost { host_restarted: false }));
        world.plan();

        let listed: Vec<_> = current_tasks(&world.state, &Selection::default(), &world.clock)
            .map(|task| (task.slot.clone(), task.spec_version, task.node.is_some()))
            .collect();
        let (old, new) = (listed[0].1, listed[1].1);
        assert!(old < new, "{listed:?}");
        let slot = |number: u32| wire::Slot::from(roster_model::id::Slot::Replica(number));
        assert_eq!(listed, [(Some(slot(1)), old, true), (Some(slot(1)), new, false), (Some(slot(2)), old, true)]);
    }
}
