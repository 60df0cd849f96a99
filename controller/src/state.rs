//! The replicated state and the commands that change it. Pure and deterministic: every peer that applies the same
//! log holds the same state, and a command that was logged never panics here.
//!
//! Owns: what users want (services), what is known (tasks, nodes), the cluster itself (controllers, settings, whom it
//! trusts), the recent events and requests, and the indexes over them. Guarantees: a refused command leaves no trace but
//! [`ClusterState::version`] and its request's id; a request that comes again is answered as before and does nothing; task states only move forward; a
//! node's generation grows exactly when its assignment set changes; equal states encode to equal bytes.
//! Absent: clocks, randomness, files, and any decision about what to do next, which is [`crate::plan`]'s.

mod apply;
mod assignments;
mod brake;
mod codec;
pub mod command;
mod compatibility;
pub mod controllers;
mod directories;
mod files;
mod history;
mod index;
mod limits;
mod networks;
mod ports;
mod requests;
mod rollout;
mod security;
#[cfg(test)]
mod tests;
mod timeline;
mod volumes;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    path::PathBuf,
    sync::Arc,
};

use imbl::{OrdMap, Vector};
use roster_model::{
    assignment::PublishedPort,
    fault::Fault,
    feature::Feature,
    id::{FaultId, NetworkName, NodeId, PeerId, ServiceId, ServiceName, Slot, StackName, TaskId, Version, VolumeName},
    incident::Incident,
    node::{Node, NodeState},
    report::Scaled,
    spec::{Autoscale, FileId, Mode, ServiceSpec, TaskSpec, UpdatePolicy},
    task::Task,
    time::Timestamp,
};
use serde::{Deserialize, Serialize};

pub use self::{
    apply::Applied,
    brake::{Brake, WINDOW as BRAKE_WINDOW},
    codec::CodecError,
    directories::{Directory, Presence},
    files::StoredFile,
    history::{History, Record, Revision},
    index::Tasks,
    limits::{
        EVENT_PACKS_KEPT, EVENTS_KEPT, INCIDENTS_KEPT, MAX_AUTHORITIES, MAX_CONTROLLERS, MAX_FAULTS, MAX_FILES,
        MAX_FILES_BYTES, MAX_LABEL_NAME, MAX_LABEL_VALUE, MAX_MISSED, MAX_NODE_LABELS, MAX_NODES, MAX_REPLICAS,
        MAX_REVISIONS, MAX_REVISIONS_BYTES, MAX_REVOKED, MAX_SERVICES, MAX_TOKENS, MAX_USERS, MAX_VOLUMES, MAX_WANTED,
    },
    networks::Network,
    ports::AUTOMATIC_PORTS,
    requests::{MAX_REQUEST_ID, REQUESTS_KEPT},
    rollout::{Earlier, Rollout},
    security::{AuthorityRecord, Grant, Holder, Secret, Security, TokenRecord, TokenRole, UserRecord, UserRole},
    timeline::{Forgotten, Pack},
    volumes::{Abandoned, Hold, Volume},
};
use self::{
    brake::Departed,
    controllers::{ControllerInfo, Settings},
    index::Index,
    networks::Addresses,
    requests::Requests,
    timeline::Timeline,
};
pub(crate) use self::{brake::too_many, ports::overlap};
use crate::protocol::DATA;

/// Clones are cheap: a reader keeps a whole version while the log moves on.
///
/// The maps are public to be read; only [`ClusterState::apply`] keeps the indexes in step with them.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClusterState {
    /// The log position of the last command, whatever its outcome was.
    pub version: Version,
    /// Of the last command that a plan's safety rests on: everything but the agents' reports.
    pub plan_base: Version,
    pub services: OrdMap<ServiceId, Arc<Service>>,
    pub tasks: OrdMap<TaskId, Arc<Task>>,
    pub nodes: OrdMap<NodeId, Arc<Node>>,
    pub volumes: OrdMap<VolumeName, Arc<Volume>>,
    pub abandoned: Abandoned,
    /// Secrets and configs.
    pub files: OrdMap<FileId, Arc<StoredFile>>,
    /// What was applied.
    pub history: OrdMap<StackName, Arc<History>>,
    /// Who is wanted as a member, and how.
    pub controllers: OrdMap<PeerId, Arc<ControllerInfo>>,
    pub settings: Settings,
    pub security: Arc<Security>,
    pub brake: Option<Brake>,
    pub networks: OrdMap<NetworkName, Arc<Network>>,
    /// Those that were begun, until their end is known. Kept here because a node that is cut off cannot be asked, and
    /// because whoever leads next has to tell of their end.
    pub faults: OrdMap<FaultId, Arc<Fault>>,
    /// Failures that are over, oldest first: the last [`INCIDENTS_KEPT`].
    pub incidents: Vector<Arc<Incident>>,
    addresses: Addresses,
    departed: Departed,
    requests: Requests,
    /// Of the last change to specs or nodes: what a user's plan rests on.
    intent_base: Version,
    timeline: Timeline,
    index: Index,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    pub id: ServiceId,
    pub spec: ServiceSpec,
    /// Of the last change to the spec.
    pub version: Version,
    /// Of the last change to its task spec: a task of another spec version is outdated.
    pub spec_version: Version,
    /// Every task spec that some task still runs, and the latest.
    pub specs: BTreeMap<Version, Arc<TaskSpec>>,
    /// The latest spec's ports with every host port decided.
    pub ports: Vec<PublishedPort>,
    /// The same for every spec in `specs`: what an outdated task goes on publishing.
    pub published: BTreeMap<Version, Vec<PublishedPort>>,
    /// Being taken down: it goes when its last task has gone.
    pub removing: bool,
    pub created: Timestamp,
    pub updated_at: Timestamp,
    /// Set of what people run once: it has one slot, whose task is never followed by another.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub one_off: Option<OneOff>,
    /// What its name stands for, on each of its networks; none where it stands for its replicas.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub addresses: BTreeMap<NetworkName, Ipv4Addr>,
    /// Of a service that waits for others: the latest spec version of which a task was bound to a node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub begun: Option<Version>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub rollout: Rollout,
    /// When people asked for an even spread, until it is as even as it can be.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rebalance: Option<Timestamp>,
    /// By its load, if that was ever decided.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scaled: Option<Scaled>,
    /// Why its load cannot be told.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unmeasured: Option<String>,
    /// Of a job on a schedule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub runs: Option<Runs>,
    /// The sources that it is pinned to, as far as the nodes have been asked about them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub directories: BTreeMap<PathBuf, Directory>,
    /// A replica was seen with an anonymous volume, which an image's `VOLUME` makes without the spec saying so.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_image_volumes: bool,
    /// It is being removed, and stays reachable by its name until the services that depend on it have stopped.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stops_last: bool,
}

/// How far a job is in its schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Runs {
    /// Every run that was due up to then has begun, or was left out.
    pub reckoned: Timestamp,
    /// Of the run that began last: tasks of a later spec version come with the next one.
    pub latest: Option<Version>,
}

/// A task of a service's spec that runs once, beside the service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OneOff {
    /// Of the same stack.
    pub of: ServiceName,
    /// It is forgotten once its task has ended.
    pub remove_when_ended: bool,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl Service {
    /// The task spec that new tasks run.
    pub fn task_spec(&self) -> &TaskSpec {
        &self.spec.task
    }

    /// A job whose spec, as it is now, is for its next run.
    pub fn awaits_run(&self) -> bool {
        self.runs.is_some_and(|runs| runs.latest != Some(self.spec_version))
    }

    /// With nothing that was decided by an `x-autoscale` that it no longer has.
    fn put_spec(&mut self, spec: ServiceSpec) {
        let is_same = |it: &Autoscale| self.spec.autoscale.as_ref().is_some_and(|before| before.measure == it.measure);
        if !spec.autoscale.as_ref().is_some_and(is_same) {
            self.unmeasured = None;
        }
        if spec.autoscale.is_none() {
            self.scaled = None;
        }
        self.directories.retain(|source, _| spec.pinned_sources().any(|pinned| pinned == source));
        self.spec = spec;
    }

    /// How many it should have now; `None`: one on every node.
    pub fn replicas(&self) -> Option<u32> {
        self.replicas_by(&self.spec)
    }

    /// The same if it had this spec.
    fn replicas_by(&self, spec: &ServiceSpec) -> Option<u32> {
        match (spec.mode, &spec.autoscale) {
            (Mode::Global, _) => None,
            (Mode::Replicated { replicas }, None) => Some(replicas),
            (Mode::Replicated { replicas }, Some(autoscale)) => {
                let wanted = self.scaled.as_ref().map_or(replicas, |scaled| scaled.replicas);
                Some(wanted.min(autoscale.max).max(autoscale.min))
            }
        }
    }

    /// How its tasks are replaced now.
    pub fn update_policy(&self) -> &UpdatePolicy {
        let back = self.spec.rollback.as_ref().filter(|_| self.rollout.goes_back());
        back.unwrap_or(&self.spec.update)
    }
}

impl ClusterState {
    /// Every task of the service that is kept, slot by slot, oldest first in each.
    pub fn tasks_of<'a>(&'a self, service: &ServiceId) -> impl Iterator<Item = &'a Arc<Task>> + use<'a> {
        self.index.slots(service).flat_map(|(_, tasks)| tasks)
    }

    /// The same at once, to be compared with what they are later.
    pub fn tasks_now(&self, service: &ServiceId) -> Tasks {
        self.index.service(service)
    }

    /// The slots of the service that have tasks, in order.
    pub fn slots_of<'a>(&'a self, service: &ServiceId) -> impl Iterator<Item = &'a Slot> + use<'a> {
        self.index.slots(service).map(|(slot, _)| slot)
    }

    /// The tasks of one slot, oldest first.
    pub fn tasks_in<'a>(
        &'a self,
        service: &ServiceId,
        slot: &Slot,
    ) -> impl DoubleEndedIterator<Item = &'a Arc<Task>> + use<'a> {
        self.index.slot(service, slot).iter()
    }

    /// The task that stands for a slot: the newest that has not ended, else the newest.
    pub fn current_task(&self, service: &ServiceId, slot: &Slot) -> Option<&Arc<Task>> {
        let live = self.tasks_in(service, slot).rfind(|task| !task.status.state.is_terminal());
        live.or_else(|| self.newest_task(service, slot))
    }

    /// The task of the slot that was made last.
    pub fn newest_task(&self, service: &ServiceId, slot: &Slot) -> Option<&Arc<Task>> {
        self.tasks_in(service, slot).next_back()
    }

    /// The tasks bound to the node that have not ended.
    pub fn tasks_on<'a>(&'a self, node: &NodeId) -> impl Iterator<Item = &'a Arc<Task>> + use<'a> {
        self.index.node(node)
    }

    /// The last task of the slot that ran and failed: its container is kept for inspection.
    pub fn kept_task(&self, service: &ServiceId, slot: &Slot) -> Option<&Arc<Task>> {
        self.index.kept(service, slot)
    }

    /// What the task runs; `None` only for a task that is not of this state.
    pub fn task_spec(&self, task: &Task) -> Option<&Arc<TaskSpec>> {
        self.services.get(&task.service)?.specs.get(&task.spec_version)
    }

    /// The host ports the task publishes.
    pub fn task_ports(&self, task: &Task) -> &[PublishedPort] {
        self.services.get(&task.service).and_then(|s| s.published.get(&task.spec_version)).map_or(&[], Vec::as_slice)
    }

    /// The same as nodes are told of them, with what the service's latest spec says of how clients are led to it.
    pub fn ports_of(&self, task: &Task) -> Vec<PublishedPort> {
        let affinity = self.services.get(&task.service).is_some_and(|service| service.spec.affinity);
        self.task_ports(task).iter().map(|port| PublishedPort { affinity, ..port.clone() }).collect()
    }

    /// The service's latest spec, the one that it may go back to, and what tasks that have not ended run. Those of ended tasks are history.
    pub(crate) fn specs_in_force<'a>(&'a self, service: &'a Service) -> impl Iterator<Item = &'a Arc<TaskSpec>> {
        let latest = (!service.removing).then_some(service.spec_version);
        let running = self.tasks_of(&service.id).filter(|task| !task.status.state.is_terminal());
        let earlier = service.rollout.needed();
        let running = running.map(|task| task.spec_version);
        let versions: BTreeSet<Version> = latest.into_iter().chain(earlier).chain(running).collect();
        versions.into_iter().filter_map(|version| service.specs.get(&version))
    }

    /// Whether a request of this id was applied before.
    pub fn has_answered(&self, request: &str) -> bool {
        self.requests.get(request).is_some()
    }

    /// Whether all controllers know [`DATA`]. Until then, each must make the same state of the log as the earlier ones.
    pub fn tracks_data(&self) -> bool {
        self.controllers.values().all(|controller| controller.protocol >= DATA)
    }

    /// Whether its agent does.
    pub fn node_knows(&self, node: &NodeId, feature: Feature) -> bool {
        self.nodes.get(node).is_some_and(|node| node.description.features.iter().any(|known| known == feature.name()))
    }

    pub fn node_is_ready(&self, node: &NodeId) -> bool {
        self.nodes.get(node).is_some_and(|node| node.state == NodeState::Ready)
    }

    /// Runs, is well as far as is known, and its node answers.
    pub fn is_up(&self, task: &Task) -> bool {
        task.is_up() && task.node.as_ref().is_some_and(|node| self.node_is_ready(node))
    }
}
