//! Where anonymous volumes are. They have no records: a replica's current ones are on the node where it last ran.

use roster_model::{
    id::{NodeId, Slot, TaskId},
    task::Task,
};
use serde::{Deserialize, Serialize};

use super::{ClusterState, Service};
use crate::protocol::ANONYMOUS_VOLUMES;

/// What remains of a replica's last started task once that is removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastNode {
    pub node: NodeId,
    /// Earlier tasks of the slot that had started and were still stored, such as a failed one that is kept for inspection.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub supersedes: Vec<TaskId>,
}

impl Service {
    /// Whether its spec or its image gives each replica an anonymous volume.
    pub fn has_anonymous_volumes(&self) -> bool {
        self.has_image_volumes || self.spec.task.has_anonymous_volumes()
    }
}

impl ClusterState {
    /// The node on which a container of the replica last started. If the service has anonymous volumes, this is known
    /// even after the replica was scaled away.
    pub fn last_node<'a>(&'a self, service: &'a Service, slot: &Slot) -> Option<&'a NodeId> {
        let Slot::Replica(number) = slot else { return None };
        match self.last_started(service, *number) {
            Some(task) => task.node.as_ref(),
            None => service.last_nodes.get(number).map(|last| &last.node),
        }
    }

    /// The replica's task that started last, if it is still stored.
    fn last_started(&self, service: &Service, number: u32) -> Option<&Task> {
        let task = self.tasks_in(&service.id, &Slot::Replica(number)).rfind(|task| task.status.started.is_some())?;
        service.last_nodes.get(&number).is_none_or(|last| !last.supersedes.contains(&task.id)).then_some(task)
    }

    /// The task's service with a record of its node, if removing the task would lose where the replica's volumes are.
    pub(super) fn with_last_node(&self, task: &Task) -> Option<Service> {
        let (service, Slot::Replica(number)) = (self.services.get(&task.service)?, &task.slot) else { return None };
        let is_needed = service.has_anonymous_volumes() && service.is_applied() && self.records_last_nodes();
        if !is_needed || self.last_started(service, *number)?.id != task.id {
            return None;
        }
        let earlier =
            self.tasks_in(&service.id, &task.slot).filter(|it| it.id != task.id && it.status.started.is_some());
        let last = LastNode { node: task.node.clone()?, supersedes: earlier.map(|it| it.id.clone()).collect() };
        Some(Service { last_nodes: service.last_nodes.update(*number, last), ..Service::clone(service) })
    }

    /// Whether all controllers store [`Service::last_nodes`].
    pub(super) fn records_last_nodes(&self) -> bool {
        self.controllers_support(ANONYMOUS_VOLUMES)
    }
}
