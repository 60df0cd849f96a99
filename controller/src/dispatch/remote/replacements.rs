//! Selects the replacements during which a node would have no replica to send connections to.

use std::collections::{BTreeMap, BTreeSet};

use roster_controller_core::state::ClusterState;
use roster_model::{
    assignment::PublishedPort,
    id::{NodeId, ServiceId},
    remote::{Replacement, Replacements},
    task::{Desired, Task},
};

#[derive(Debug, Default)]
pub(super) struct Interruptions {
    /// The services that have a replica between two containers.
    services: BTreeSet<ServiceId>,
    /// One for each service that has no other replica.
    everywhere: Replacements,
    /// For the ports that only a replica's own node serves.
    local: BTreeMap<NodeId, Replacements>,
}

impl Interruptions {
    /// The interruptions in a later state. `stopping` has the services with tasks that were stopped since.
    pub(super) fn updated<'a>(&'a self, state: &ClusterState, mut stopping: BTreeSet<&'a ServiceId>) -> Self {
        let mut next = Self::default();
        stopping.extend(&self.services);
        for service in stopping {
            next.add(state, service);
        }
        next
    }

    fn add(&mut self, state: &ClusterState, service: &ServiceId) {
        let replaced = state.tasks_being_replaced(service);
        let Some(first) = replaced.first() else { return };
        self.services.insert(service.clone());
        let replacement = |task: &Task| Replacement { service: service.clone(), ports: state.ports_of(task) };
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

    pub(super) fn for_node(&self, node: &NodeId) -> Replacements {
        let mut replacements = self.everywhere.clone();
        replacements.extend(self.local.get(node).cloned().unwrap_or_default());
        replacements
    }
}

#[cfg(test)]
mod tests {
    use roster_controller_core::state::command::Command;
    use roster_controller_planner::world::{World, node_id, service_id};
    use roster_model::{id::Slot, spec::ServiceSpec, task::TaskState};

    use super::*;

    /// The first replica has been told to stop for an update.
    fn updating(replicas: u32) -> World {
        let mut world = World::default();
        world.describe("a", Default::default());
        world.put(&[("web", ServiceSpec::of_image("app:1", replicas))], false);
        world.plan();
        world.simulate_agents();
        world.put(&[("web", ServiceSpec::of_image("app:2", replicas))], false);
        world.plan();
        world
    }

    fn connections_wait(world: &World) -> bool {
        !Interruptions::default().updated(&world.state, [&service_id("web")].into()).for_node(&node_id("b")).is_empty()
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
    fn a_stopped_or_broken_service_refuses_at_once() {
        let mut stopped = updating(1);
        stopped.apply(Command::Stop { services: [service_id("web")].into(), grace: None });
        assert!(!connections_wait(&stopped));

        let mut broken = updating(1);
        broken.simulate_agents();
        broken.plan();
        let replacement = broken.state.newest_task(&service_id("web"), &Slot::Replica(1)).unwrap().clone();
        broken.report(&replacement, TaskState::Failed, None);
        assert!(!connections_wait(&broken));
        broken.plan();
        assert!(!connections_wait(&broken), "while it restarts");
    }
}
