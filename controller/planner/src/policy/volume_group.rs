//! Decides which volumes and replicas must move together, from the services' mounts and shared namespaces, and which
//! node can take them, with the scheduler's filters and ranking.
//!
//! A replica runs on the node that has its volumes, and on the node of any replica whose namespaces it shares. So one
//! volume can rarely move alone. Its *group* has all volumes on its node that are tied to it in this way, directly or
//! through others. The replicas that tie them together are the group's *members*.
//!
//! For example, `app` mounts `cache` and `uploads`, `worker` mounts `uploads` and `queue`, and `metrics` has
//! `network_mode: service:app`. The group of `cache` has all three volumes, and the replicas of all three services as
//! its members. A move of `cache` takes all of them to a node that suits every member.
//!
//! | constructor | for | another volume that cannot be copied |
//! |---|---|---|
//! | `containing` | a move to another node | is an error |
//! | `on_lost_node` | a revert that leaves an unreachable node | stays in `volumes` |
//! | `in_place` | a snapshot, or a revert on the same node | is listed in `uncopied` |
//! | `unplaced` | a revert or a restore of volumes that have no data yet | is not checked |

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::Arc,
};

use roster_controller_core::state::{ClusterState, Service, command::CommandError};
use roster_model::{
    collect::CollectBTree,
    id::{NodeId, ServiceId, Slot, Version, VolumeName},
    spec::{Mode, TaskSpec},
    task::{Task, TaskState},
};

use super::budget::{Budget, Disruption};
use crate::{
    clock::Clock,
    locality::{
        members,
        volumes::{self, Data},
    },
    replica::{depends_on, desired_slots::DesiredSlots, restart, verdict::judge},
    scheduler::{Hosts, Requirements},
    wait::Wait,
};

/// How many nodes a refusal names.
const MAX_NAMED_NODES: usize = 5;

/// The volumes on one node that mounts or shared namespaces tie to a given one, and the replicas that use them.
#[derive(Debug)]
pub struct VolumeGroup<'a> {
    state: &'a ClusterState,
    name: VolumeName,
    /// The node that has the volumes now. For volumes without data, the node on which they are preferably created.
    pub node: &'a NodeId,
    pub volumes: BTreeSet<VolumeName>,
    /// The volumes that [`Self::in_place`] has left out.
    pub uncopied: BTreeSet<VolumeName>,
    members: Vec<Member<'a>>,
    /// The volumes have no data yet, so `node` is a candidate like any other.
    is_unplaced: bool,
    /// The sources of bind mounts that a revert gives up with a lost node, so that the next node need not have them.
    pub(super) lost_directories: BTreeSet<(ServiceId, PathBuf)>,
}

/// A replica, with the volumes that its service's latest spec or one of its live tasks mounts.
#[derive(Debug)]
struct Member<'a> {
    service: &'a Service,
    slot: Slot,
    volumes: BTreeSet<VolumeName>,
    /// The services whose namespaces it shares.
    partners: BTreeSet<ServiceId>,
}

/// How the group's next node gets the data.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Transfer {
    Copy,
    /// The node has the data already.
    Adoption,
}

impl<'a> VolumeGroup<'a> {
    /// Fails if the group cannot leave its node.
    pub fn containing(state: &'a ClusterState, name: &VolumeName) -> Result<Self, CommandError> {
        let group = Self::find(state, name)?;
        group.volumes.iter().try_for_each(|name| state.owner_of(name).map(drop))?;
        group.check_members()
    }

    /// Like [`Self::containing`], but includes the volumes that cannot be copied, because the replicas leave without them.
    pub(super) fn on_lost_node(state: &'a ClusterState, name: &VolumeName) -> Result<Self, CommandError> {
        Self::find(state, name)?.check_members()
    }

    /// The group of volumes that a revert or a restore creates, preferably on `node`. One of them is `name`.
    pub fn unplaced(
        state: &'a ClusterState,
        name: &VolumeName,
        volumes: BTreeSet<VolumeName>,
        node: &'a NodeId,
    ) -> Self {
        let members = state.services.values().flat_map(|service| Member::all(state, service));
        let members = members.filter(|member| !member.volumes.is_disjoint(&volumes)).collect();
        Self { volumes, members, is_unplaced: true, ..Self::new(state, name, node) }
    }

    fn new(state: &'a ClusterState, name: &VolumeName, node: &'a NodeId) -> Self {
        Self {
            state,
            name: name.clone(),
            node,
            volumes: [name.clone()].into(),
            uncopied: BTreeSet::new(),
            members: Vec::new(),
            is_unplaced: false,
            lost_directories: BTreeSet::new(),
        }
    }

    fn check_members(self) -> Result<Self, CommandError> {
        match self.members.iter().find_map(|member| self.reason_to_stay(member)) {
            Some(reason) => Err(self.refusal(reason)),
            None => Ok(self),
        }
    }

    /// The group for a snapshot, or for a revert on its own node: without the volumes that cannot be copied.
    pub fn in_place(state: &'a ClusterState, name: &VolumeName) -> Result<Self, CommandError> {
        let mut group = Self::find(state, name)?;
        (group.volumes, group.uncopied) = group.volumes.into_iter().partition(|name| state.owner_of(name).is_ok());
        Ok(group)
    }

    fn find(state: &'a ClusterState, name: &VolumeName) -> Result<Self, CommandError> {
        let (node, _) = state.owner_of(name)?;
        let mut remaining: Vec<Member<'a>> =
            state.services.values().flat_map(|service| Member::all(state, service)).collect();
        let mut group = Self::new(state, name, node);
        let is_on_group_node = |name: &&VolumeName| is_on_node(state, name, node);
        // Each member may bring further volumes, and each volume further members.
        loop {
            let (joining, others): (Vec<_>, Vec<_>) =
                remaining.into_iter().partition(|member| group.is_tied_to(member));
            if joining.is_empty() {
                break;
            }
            group.volumes.extend(joining.iter().flat_map(|member| &member.volumes).filter(is_on_group_node).cloned());
            group.members.extend(joining);
            remaining = others;
        }
        Ok(group)
    }

    /// Whether the replica mounts one of the group's volumes, or shares namespaces with one of its members.
    fn is_tied_to(&self, other: &Member<'_>) -> bool {
        let shares_namespaces =
            |member: &Member<'_>| member.joins_namespaces_of(other) || other.joins_namespaces_of(member);
        !other.volumes.is_disjoint(&self.volumes) || self.members.iter().any(shares_namespaces)
    }

    /// Why this member keeps the group on its node, if it does.
    fn reason_to_stay(&self, member: &Member<'_>) -> Option<String> {
        let (service, title) = (member.service, member.service.title());
        if service.container.is_some() {
            Some(format!("{title} uses it, and a plain container never leaves its node; remove that first"))
        } else if service.spec.mode == Mode::Global {
            Some(format!("{title} uses it, and a global service has separate data on each node; remove that first"))
        } else {
            // A replica runs wherever the replica does whose namespaces it shares. It can therefore follow the volumes
            // only if that one mounts a volume of the group too.
            let partner = member.partners.first().filter(|_| !self.has_partner_with_group_volume(member))?;
            Some(format!("{title} uses it and runs wherever {partner} does; mount the volume in {partner} too"))
        }
    }

    fn has_partner_with_group_volume(&self, member: &Member<'_>) -> bool {
        self.members
            .iter()
            .any(|partner| member.joins_namespaces_of(partner) && !partner.volumes.is_disjoint(&self.volumes))
    }

    pub(super) fn refusal(&self, reason: String) -> CommandError {
        CommandError::CannotMove { volume: self.name.clone(), why: reason }
    }

    /// Checks that `requested` can run the replicas, or picks the node that suits them best.
    pub fn target(&self, requested: Option<&NodeId>) -> Result<NodeId, CommandError> {
        self.choose_node(requested, Transfer::Copy)
    }

    /// Checks that the node can run the replicas with the data that it already has.
    pub fn check_adoption(&self, node: &NodeId) -> Result<(), CommandError> {
        self.choose_node(Some(node), Transfer::Adoption).map(drop)
    }

    fn choose_node(&self, requested: Option<&NodeId>, transfer: Transfer) -> Result<NodeId, CommandError> {
        if requested == Some(self.node) && !self.is_unplaced {
            return Err(self.refusal(format!("it is already on {}", self.node)));
        }
        let requirements = self.requirements();
        let hosts = Hosts::from_state(self.state);
        let mut eligible = BTreeSet::new();
        let mut rejections = Vec::new();
        let is_candidate = |node: &NodeId| match requested {
            Some(requested) => node == requested,
            None => node != self.node || self.is_unplaced,
        };
        for (node, rank) in hosts.ranks_for_all(self.state, &requirements).filter(|(node, _)| is_candidate(node)) {
            if transfer == Transfer::Copy
                && let Some(volume) = self.anonymous_volume_with_data_on(node)
            {
                rejections.push(format!(
                    "{node} has earlier data of it; choose one with `rctl volume revert --node NODE {volume}`"
                ));
                continue;
            }
            match rank {
                Ok(rank) => _ = eligible.insert((rank, node)),
                Err(reason) => rejections.push(format!("{node} {reason}")),
            }
        }
        match eligible.first() {
            Some((_rank, node)) => Ok(NodeId::clone(node)),
            None => Err(self.no_eligible_node_error(requested, &rejections)),
        }
    }

    fn no_eligible_node_error(&self, requested: Option<&NodeId>, rejections: &[String]) -> CommandError {
        if !rejections.is_empty() {
            return self.refusal(rejections[..rejections.len().min(MAX_NAMED_NODES)].join("; "));
        }
        match requested {
            Some(node) => CommandError::NoSuchNode(node.clone()),
            None => self.refusal("there is no other node".to_owned()),
        }
    }

    /// What each replica requires of the next node apart from the group's data, and whether it needs capacity there.
    fn requirements(&self) -> Vec<(Requirements<'_>, bool)> {
        let mut group = Vec::new();
        for member in self.members.iter().filter(|member| member.service.is_applied() && !member.service.removing) {
            let Member { service, slot, .. } = member;
            let Some(requirements) = Requirements::new(self.state, service, slot, service.spec_version) else {
                continue;
            };
            let requirements = requirements.without_volumes(&self.volumes).without_directories(&self.lost_directories);
            group.push((requirements, member.needs_capacity(self.state)));
        }
        group
    }

    /// One of the group's anonymous volumes that already has data on the node, from a time when its replica ran there.
    fn anonymous_volume_with_data_on(&self, node: &NodeId) -> Option<&VolumeName> {
        let mut anonymous = self.volumes.iter().filter_map(|name| self.state.anonymous_volume(name));
        anonymous.find(|volume| volume.has_data_on(node)).map(|volume| volume.name)
    }

    /// The sources of bind mounts that pin the group's replicas to its node, each with all the nodes that have the
    /// files.
    pub(super) fn directories(&self) -> BTreeMap<(ServiceId, PathBuf), BTreeSet<&'a NodeId>> {
        let mut directories = BTreeMap::new();
        for member in self.members.iter().filter(|member| member.service.is_applied() && !member.service.removing) {
            let service = member.service;
            for pin in volumes::pins(self.state, service, service.task_spec(), &member.slot) {
                if let Data::Directory(source) = pin.data
                    && pin.nodes.contains(self.node)
                {
                    directories.insert((service.id.clone(), source.to_owned()), pin.nodes);
                }
            }
        }
        directories
    }

    /// Whether one of the group's services should be running.
    pub(crate) fn should_run(&self) -> bool {
        self.members
            .iter()
            .any(|Member { service, .. }| !service.stopped && !service.removing && service.replicas() != Some(0))
    }

    /// The tasks that a move stops.
    pub fn tasks(&self) -> impl Iterator<Item = &'a Arc<Task>> {
        let tasks = self.members.iter().flat_map(|member| self.state.tasks_in(&member.service.id, &member.slot));
        tasks.filter(|task| !task.status.state.is_terminal() && task.node.as_ref() == Some(self.node))
    }

    /// A task that must exit by itself first, because it would not be started again or would repeat its work.
    pub fn awaited_task(&self) -> Option<&'a Arc<Task>> {
        let runs_once =
            |service: &Arc<Service>, task: &Task| service.spec.is_job() || restart::runs_once(service, task);
        self.tasks().find(|task| self.state.services.get(&task.service).is_some_and(|service| runs_once(service, task)))
    }

    /// What the group's replicas wait for before they may stop: the end of a migration, and their disruption budgets.
    pub fn waits_for(&self, clock: &Clock) -> Option<String> {
        if let Some(task) = self.members.iter().find_map(|member| member.migrating_task(self.state, clock)) {
            return Some(format!("{} to be up, because it may be migrating its data", task.name()));
        }
        let serving = self.tasks().filter(|task| self.state.is_up(task));
        let versions = serving.map(|task| (&task.service, task.spec_version)).collect_set();
        let wait = versions.into_iter().find_map(|(id, version)| self.check_stop(id, version, clock).err())?;
        Some(wait.to_string())
    }

    /// Whether the group's replicas of this service may stop together, and could start again with this version.
    fn check_stop(&self, id: &ServiceId, version: Version, clock: &Clock) -> Result<(), Wait> {
        let Some(service) = self.state.services.get(id) else { return Ok(()) };
        depends_on::check(self.state, service, version, clock).map_err(Wait::Dependencies)?;
        let members = self.members.iter().filter(|member| member.service.id == *id);
        let slots: Vec<&Slot> = members.map(|member| &member.slot).collect();
        Budget::new(self.state, service, Disruption::Move, &BTreeSet::new(), clock).allows(&slots)
    }

    /// The images that the replicas need on the new node. One that runs keeps its version until a later one is
    /// prepared.
    pub fn images(&self) -> BTreeSet<String> {
        let members = self.members.iter().filter(|member| member.service.is_applied());
        let specs = members.map(|member| member.next_spec(self.state));
        specs.flat_map(TaskSpec::images).map(ToString::to_string).collect_set()
    }

    /// The other members of a replicated database that have their data on the node.
    pub fn peers_on(&self, node: &NodeId) -> BTreeSet<&'a ServiceId> {
        let peers = self.members.iter().flat_map(|member| members::other_members(self.state, member.service));
        peers.filter(|peer| members::nodes(self.state, peer).any(|other| other == node)).map(|peer| &peer.id).collect()
    }

    /// The data of each service that stays behind.
    pub fn left_behind(&self) -> BTreeMap<&'a ServiceId, Vec<String>> {
        let left =
            self.members.iter().map(|member| (&member.service.id, self.state.local_data_warnings(member.service)));
        left.filter(|(_, data)| !data.is_empty()).collect_map()
    }
}

impl<'a> Member<'a> {
    /// The service's replicas as possible members: those that should run, those with a live task, and those that were
    /// scaled away but have left anonymous volumes. Empty if the service has no volumes and shares no namespaces.
    fn all(state: &'a ClusterState, service: &'a Service) -> Vec<Self> {
        let has_volumes_or_partner =
            |spec: &Arc<TaskSpec>| spec.volumes().next().is_some() || spec.shares_with().is_some();
        let anonymous = state.with_followers(service).flat_map(|service| service.anonymous_volumes.keys());
        let replicas_with_data: Vec<_> =
            anonymous.filter_map(|name| Some(state.anonymous_volume(name)?.replica)).collect();
        if !service.specs.values().any(has_volumes_or_partner) && replicas_with_data.is_empty() {
            return Vec::new();
        }
        let live_tasks = state.tasks_of(&service.id).filter(|task| !task.status.state.is_terminal());
        let live_specs: Vec<(Slot, &TaskSpec)> =
            live_tasks.filter_map(|task| Some((task.slot.clone(), &**state.task_spec(task)?))).collect();
        let live_slots = live_specs.iter().map(|(slot, _)| slot.clone()).collect();
        let latest_slots = list_slots_with_latest_spec(service, live_slots, replicas_with_data);
        let latest_specs = latest_slots.into_iter().map(|slot| (slot, service.task_spec()));
        let mut members = BTreeMap::new();
        for (slot, spec) in live_specs.into_iter().chain(latest_specs) {
            let new_member =
                || Self { service, slot: slot.clone(), volumes: BTreeSet::new(), partners: BTreeSet::new() };
            let member = members.entry(slot.clone()).or_insert_with(new_member);
            member.volumes.extend(spec.volumes_in(&slot));
            member.volumes.extend(state.anonymous_volumes(service, &slot).iter().map(|volume| volume.name.clone()));
            member.partners.extend(spec.shares_with().map(|name| restart::sibling_id(service, name)));
        }
        members.into_values().collect()
    }

    /// The spec of the replica's running task, or else the latest.
    fn next_spec(&self, state: &'a ClusterState) -> &'a TaskSpec {
        let running = state.tasks_in(&self.service.id, &self.slot).find(|task| task.status.state == TaskState::Running);
        running.and_then(|task| state.task_spec(task)).map_or(self.service.task_spec(), Arc::as_ref)
    }

    /// The replica's newest task, if that may be migrating its data.
    fn migrating_task(&self, state: &ClusterState, clock: &Clock) -> Option<Arc<Task>> {
        let Self { service, slot, .. } = self;
        if !service.can_task_fail_update(state.newest_task(&service.id, slot)?) {
            return None;
        }
        let update = judge(state, service, &DesiredSlots::new(state, service, clock), clock);
        let replica = update.replicas.into_iter().find(|replica| replica.slot() == slot)?;
        replica.may_be_migrating(state, service).then_some(replica.newest.task)
    }

    /// Whether this replica shares the namespaces of the other.
    fn joins_namespaces_of(&self, other: &Member<'_>) -> bool {
        self.slot == other.slot && self.partners.contains(&other.service.id)
    }

    /// Whether the replica runs, or is about to run again.
    fn needs_capacity(&self, state: &ClusterState) -> bool {
        let tasks = || state.tasks_in(&self.service.id, &self.slot);
        tasks().any(|task| !task.status.state.is_terminal()) && tasks().any(|task| task.node.is_some())
    }
}

/// The slots whose members get the volumes and partners of the service's latest spec. May repeat a slot.
fn list_slots_with_latest_spec(service: &Service, live_slots: Vec<Slot>, replicas_with_data: Vec<u32>) -> Vec<Slot> {
    if service.removing || service.one_off.is_some() {
        return Vec::new();
    }
    // With a volume template, each replica from 1 to the count has its own volumes. Without one, all replicas mount the
    // same named volumes, and their numbers may have gaps. The slots of the live tasks then represent the service, or
    // slot 1 if there are none.
    let count = if service.spec.task.has_volume_templates() {
        service.replicas().unwrap_or_default()
    } else if live_slots.is_empty() {
        1
    } else {
        0
    };
    (1..=count).chain(replicas_with_data).map(Slot::Replica).chain(live_slots).collect()
}

fn is_on_node(state: &ClusterState, name: &VolumeName, node: &NodeId) -> bool {
    state.volumes.get(name).is_some_and(|volume| volume.nodes.contains_key(node))
        || state.anonymous_volume(name).is_some_and(|volume| volume.node == Some(node))
}
