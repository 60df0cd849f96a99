//! Selects the replacements during which a node would have no replica to send connections to.
//!
//! A node holds new connections during such an *interruption*, instead of refusing them. For example, `web` is updated:
//!
//! - If no other replica that should run is up, every node holds the connections to `web`.
//! - If another replica is up, it takes the connections. The exception is a port in host mode or on loopback, which
//!   only the replica's own node serves, so that node holds the connections to it.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use roster_controller_core::state::ClusterState;
use roster_model::{
    assignment::PublishedPort,
    cause::Cause,
    id::{NodeId, ServiceId, TaskId},
    remote::{Replacement, Replacements},
    spec::MAX_DRAIN_TIME,
    task::{Desired, Task},
};

#[derive(Debug, Default)]
pub(super) struct Interruptions {
    /// The services with a replica that is being replaced. Each update examines them again, to notice the end.
    services: BTreeSet<ServiceId>,
    /// The replacements that all nodes get: one for each service that has no other replica up.
    everywhere: Replacements,
    /// The replacements that only the replica's own node gets, because no other node serves one of its ports.
    local: BTreeMap<NodeId, Replacements>,
}

impl Interruptions {
    /// The interruptions in a later state. `changed` has the services with a changed task that does not serve.
    pub(super) fn updated<'a>(&'a self, state: &ClusterState, mut changed: BTreeSet<&'a ServiceId>) -> Self {
        let mut next = Self::default();
        changed.extend(&self.services);
        for service in changed {
            next.add(state, service);
        }
        next
    }

    fn add(&mut self, state: &ClusterState, service: &ServiceId) {
        let replaced = state.tasks_being_replaced(service);
        let Some(first) = replaced.first() else { return };
        self.services.insert(service.clone());
        let replacement = |task: &Task| Replacement {
            service: service.clone(),
            ports: state.ports_of(task),
            stop_time: stop_time(state, task),
            keeps_serving: keeps_serving(state, task),
        };
        if !state.tasks_of(service).any(|task| task.desired == Desired::Run && state.is_up(task)) {
            let mut shared = replacement(first);
            shared.ports.retain(PublishedPort::is_shared);
            self.everywhere.insert(first.id.clone(), shared);
        }
        for task in &replaced {
            if let Some(node) = &task.node
                && !state.task_ports(task).iter().all(PublishedPort::is_shared)
            {
                self.local.entry(node.clone()).or_default().insert(task.id.clone(), replacement(task));
            }
        }
    }

    /// The tasks that stay in load balancing although they were told to stop.
    pub(super) fn serving(&self) -> impl Iterator<Item = &TaskId> {
        self.everywhere.iter().filter(|(_, replacement)| replacement.keeps_serving).map(|(task, _)| task)
    }

    pub(super) fn keeps_serving(&self, task: &TaskId) -> bool {
        self.everywhere.get(task).is_some_and(|replacement| replacement.keeps_serving)
    }

    pub(super) fn for_node(&self, node: &NodeId) -> Replacements {
        let mut replacements = self.everywhere.clone();
        replacements.extend(self.local.get(node).cloned().unwrap_or_default());
        replacements
    }
}

/// Whether the task is a single replica that stays in load balancing although it was told to stop. It does so while its
/// agent waits for its earlier requests, until the agent reports that it is stopping.
fn keeps_serving(state: &ClusterState, task: &Task) -> bool {
    let is_only = state.services.get(&task.service).is_some_and(|service| service.spec.is_single())
        && !state.tasks_of(&task.service).any(|other| other.id != task.id && state.is_up(other));
    is_only
        && task.is_stopped_for_replacement()
        && state.is_up(task)
        && !matches!(task.status.cause, Some(Cause::Stopping { .. }))
}

/// The longest that the task may still take to stop, or zero once it has stopped. A node adds this to the time for
/// which it holds connections.
fn stop_time(state: &ClusterState, task: &Task) -> Duration {
    let node = task.node.as_ref().and_then(|node| state.nodes.get(node));
    let has_stopped = task.status.state.is_terminal() || node.is_some_and(|node| node.has_stopped(&task.id));
    let uses_proxy = state.services.get(&task.service).is_some_and(|service| service.spec.uses_proxy());
    match state.longest_grace_period(task) {
        // Four grace periods: one to wait for its earlier requests, and then up to three as in the next case.
        Some(grace) if keeps_serving(state, task) => grace.saturating_mul(4),
        // Three grace periods: one each for the proxy's requests, the hooks and the main process.
        Some(grace) if !has_stopped && uses_proxy => grace.saturating_mul(3).max(MAX_DRAIN_TIME),
        // The hooks and the main process each get the grace period, after the connections have drained.
        Some(grace) if !has_stopped => grace.saturating_mul(2).saturating_add(MAX_DRAIN_TIME),
        _ => Duration::ZERO,
    }
}

#[cfg(test)]
mod tests {
    use roster_controller_core::state::command::Command;
    use roster_controller_planner::world::{World, node_id, service_id};
    use roster_model::{
        cause::StopReason,
        id::Slot,
        listeners::Listeners,
        node::NodeState,
        spec::ServiceSpec,
        task::{TaskState, TaskStatus},
    };

    use super::*;

    fn serving(replicas: u32) -> World {
        serving_with(ServiceSpec::of_image("app:1", replicas))
    }

    fn serving_with(spec: ServiceSpec) -> World {
        let mut world = World::default();
        world.describe("a", Default::default());
        world.put(&[("web", spec)], false);
        world.plan();
        let listeners = Some(Listeners { any: true, ..Listeners::default() }.into());
        let status = TaskStatus { listeners, ..TaskStatus::new(TaskState::Running, world.now) };
        for task in world.state.tasks.clone().values() {
            world.report_status(task, status.clone());
        }
        world
    }

    fn newest(world: &World) -> Task {
        Task::clone(world.state.newest_task(&service_id("web"), &Slot::Replica(1)).unwrap())
    }

    /// The first replica has been told to stop for an update.
    fn updating(replicas: u32) -> World {
        let mut world = serving(replicas);
        world.put(&[("web", ServiceSpec::of_image("app:2", replicas))], false);
        world.plan();
        world
    }

    fn connections_wait(world: &World) -> bool {
        !Interruptions::default().updated(&world.state, [&service_id("web")].into()).for_node(&node_id("b")).is_empty()
    }

    #[test]
    fn connections_wait_for_the_lease_of_a_singleton() {
        let mut spec = ServiceSpec::of_image("app:1", 1);
        spec.task.singleton = true;
        let mut world = serving_with(spec);
        world.set_node("a", NodeState::Down);
        assert!(connections_wait(&world));
    }

    #[test]
    fn connections_wait_from_the_stop_of_the_last_replica_until_its_replacement_is_up() {
        assert!(!connections_wait(&updating(2)));
        let mut world = updating(1);
        assert!(connections_wait(&world), "while it stops");
        world.simulate_agents();
        assert!(connections_wait(&world), "before the next plan");
        world.plan();
        assert!(connections_wait(&world), "while its replacement starts");
        world.simulate_agents();
        assert!(!connections_wait(&world));
    }

    #[test]
    fn only_an_only_replica_keeps_serving_and_only_until_its_agent_reports_the_stop() {
        let serving = |world: &World| {
            Interruptions::default().updated(&world.state, [&service_id("web")].into()).serving().count()
        };
        assert_eq!(serving(&updating(2)), 0);
        let mut world = updating(1);
        assert_eq!(serving(&world), 1);
        let task = newest(&world);
        let cause = Some(Cause::Stopping { reason: StopReason::Updated, kill_at: world.now });
        world.report_status(&task, TaskStatus { cause, ..task.status.clone() });
        assert_eq!(serving(&world), 0);
        assert!(connections_wait(&world));
    }

    #[test]
    fn a_stopped_or_broken_service_refuses_at_once() {
        let mut stopped = updating(1);
        stopped.apply(Command::Stop { services: [service_id("web")].into(), grace: None });
        assert!(!connections_wait(&stopped));

        let mut broken = updating(1);
        broken.simulate_agents();
        let waits = [(); 3].map(|()| {
            broken.advance(Duration::from_secs(2));
            broken.plan();
            broken.report(&newest(&broken), TaskState::Failed, None);
            connections_wait(&broken)
        });
        assert_eq!(waits, [true, true, true], "the earlier version takes over after the second failure");
        for _ in 0..2 {
            broken.advance(Duration::from_secs(2));
            broken.plan();
            broken.report(&newest(&broken), TaskState::Failed, None);
        }
        assert!(!connections_wait(&broken));
        broken.plan();
        assert!(!connections_wait(&broken), "while it restarts");
    }

    #[test]
    fn connections_wait_after_a_first_crash_and_while_the_host_shuts_down_or_is_lost() {
        let events: [fn(&mut World); 3] = [
            |world| _ = world.report(&newest(world), TaskState::Failed, None),
            |world| {
                _ = world
                    .apply(Command::NoteShutdown { node: node_id("a"), stopping: [newest(world).id.clone()].into() })
            },
            |world| {
                world.set_node("a", NodeState::Down);
                world.plan();
            },
        ];
        for event in events {
            let mut world = serving(1);
            world.describe("c", Default::default());
            assert!(!connections_wait(&world));
            event(&mut world);
            assert!(connections_wait(&world));
            world.plan();
            assert!(connections_wait(&world));
            world.apply(Command::NoteShutdown { node: node_id("a"), stopping: [].into() });
            assert!(connections_wait(&world), "before the next plan");
            world.plan();
            assert!(connections_wait(&world), "while its replacement starts");
            world.simulate_agents();
            assert!(!connections_wait(&world));
        }
    }
}
