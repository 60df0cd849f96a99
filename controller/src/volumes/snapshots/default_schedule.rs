//! Decides which volumes need a default copy, when, and on which nodes, and says why a volume has none. Pure.
//!
//! A *default copy* is the one snapshot on another node that a volume with data gets if it has no `x-snapshots`. To
//! finish a copy, the node freezes the containers that write to the volume. The *pause* is the longest time for which
//! it may do so: 1 s at first, and 10 s for a volume for which that has been too short twice.
//!
//! For example, with the default intervals, a new volume gets its first copy when it is five minutes old and its
//! replicas are up, and then one every hour. After failed attempts, the next follows in 1, 4 and 16 minutes, and then
//! hourly. A volume that needs the long pause is copied only once a day.

#[cfg(test)]
mod tests;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use roster_controller_core::{
    protocol::RELEASE_0_8,
    state::{ClusterState, StoredFile, VolumeCopy, VolumeUsers},
};
use roster_controller_planner::VolumeGroup;
use roster_model::{
    collect::CollectBTree,
    id::{NodeId, VolumeName, experiment_with_lock},
    node::Node,
    release::Release,
    report::{CopyRole, RemoteCopy},
    spec::{Attribute, FileKind},
    time::Timestamp,
    units::HumanDuration,
};

use super::{group::Group, schedule::MAX_TARGETS};

const SHORT_PAUSE: Duration = Duration::from_secs(1);
const LONG_PAUSE: Duration = Duration::from_secs(10);
/// A volume gets the long pause after the short one has failed this often, because one failure may be a peak of load.
const SHORT_PAUSE_ATTEMPTS: u32 = 2;
const RETRY_FACTOR: u32 = 4;
/// An experiment that has begun no run for this long has crashed, and left its lock behind.
const ABANDONED_EXPERIMENT: Duration = Duration::from_secs(24 * 3600);
/// Earlier agents do not keep half of their disk free, and do not report a pause that was too short as such.
const FIRST_AGENT_RELEASE: Release = Release { major: 0, minor: 8 };

/// The times of default copies, which all follow from one setting. The comments give their defaults.
#[derive(Clone, Copy, Debug)]
pub(super) struct Intervals {
    /// One hour: between a volume's copies.
    pub regular: Duration,
    /// One day: between the copies of a volume that needs the long pause.
    pub with_long_pause: Duration,
    /// Five minutes: the wait for a new volume to be initialized, and for a node that may only be rebooting.
    pub settling: Duration,
    /// One minute: after the first failure.
    pub first_retry: Duration,
}

impl Intervals {
    pub(super) fn new(regular: Duration) -> Self {
        Self { regular, with_long_pause: regular * 24, settling: regular / 12, first_retry: regular / 60 }
    }
}

/// What the leader remembers of a volume's default copies. The next leader learns it again.
#[derive(Clone, Debug, Default)]
pub(super) struct PastAttempts {
    /// The volume's size when it was last inspected.
    pub bytes: u64,
    /// How often the pause was too short since the last copy for which the short one was enough.
    exceeded_pauses: u32,
    failures: Option<Failures>,
}

/// The attempts that have failed since the last copy.
#[derive(Clone, Debug)]
struct Failures {
    count: u32,
    last_time: Timestamp,
    last_cause: String,
    /// The last one has frozen the writers for the long pause.
    has_used_long_pause: bool,
}

impl PastAttempts {
    fn needs_long_pause(&self) -> bool {
        self.exceeded_pauses >= SHORT_PAUSE_ATTEMPTS
    }

    /// `paused` is `None` if the data was unchanged.
    pub(super) fn record_copy(&mut self, paused: Option<Duration>) {
        self.failures = None;
        if paused.is_some_and(|paused| paused < SHORT_PAUSE) {
            self.exceeded_pauses = 0;
        }
    }

    pub(super) fn record_failure(&mut self, cause: String, now: Timestamp) {
        let count = self.failures.as_ref().map_or(1, |failures| failures.count.saturating_add(1));
        self.failures = Some(Failures { count, last_time: now, last_cause: cause, has_used_long_pause: false });
    }

    pub(super) fn record_exceeded_pause(&mut self, max_pause: Duration, now: Timestamp) {
        let has_used_long_pause = max_pause >= LONG_PAUSE;
        let remedy = if has_used_long_pause { "; set `x-snapshots` with a longer `max_pause`" } else { "" };
        let last_cause = format!("a pause of {} is too short{remedy}", HumanDuration(max_pause));
        self.exceeded_pauses = self.exceeded_pauses.saturating_add(1);
        self.failures = Some(Failures { count: 1, last_time: now, last_cause, has_used_long_pause });
    }

    fn is_backing_off(&self, intervals: Intervals, now: Timestamp) -> bool {
        let Some(failures) = &self.failures else { return false };
        let delay = if failures.has_used_long_pause {
            intervals.with_long_pause
        } else {
            let factor = RETRY_FACTOR.saturating_pow(failures.count - 1);
            intervals.first_retry.saturating_mul(factor).min(intervals.regular)
        };
        is_recent(failures.last_time, delay, now)
    }
}

/// Why a volume gets no default copy now.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("`x-snapshots` is false")]
    Exempt,
    #[error("its first snapshot is pending")]
    HasSnapshots,
    #[error("it has `driver_opts`")]
    OtherFileSystem,
    #[error("it has no data")]
    NoData,
    #[error("it has only the sent files")]
    OnlySentFiles,
    #[error("each node has separate data")]
    SeparateData,
    #[error("it belongs to no replicated service")]
    NoReplica,
    #[error("no service uses it")]
    Unused,
    #[error("{0} is Down")]
    NodeDown(NodeId),
    #[error("it is being moved, restored or removed")]
    Changing,
    #[error("no other node")]
    NoOtherNode,
    #[error("the label constraints allow no other available node")]
    Constraints,
    #[error("an upgrade is under way")]
    Upgrade,
    #[error("{0} is running")]
    Experiment(String),
}

/// A view of one state, indexed so that a pass over all volumes reads each copy once.
pub(super) struct DefaultSchedule<'a> {
    state: &'a ClusterState,
    intervals: Intervals,
    now: Timestamp,
    users: VolumeUsers<'a>,
    /// Each volume's complete snapshots and default copies, newest first.
    snapshots: BTreeMap<&'a VolumeName, Vec<&'a VolumeCopy>>,
    default_copies_per_node: BTreeMap<&'a NodeId, usize>,
    cluster_obstacle: Option<Obstacle>,
}

impl<'a> DefaultSchedule<'a> {
    pub(super) fn new(state: &'a ClusterState, intervals: Intervals, now: Timestamp) -> Self {
        let mut snapshots: BTreeMap<&VolumeName, Vec<&VolumeCopy>> = BTreeMap::new();
        let mut default_copies_per_node = BTreeMap::new();
        for copy in state.volume_copies.values().filter(|copy| copy.reason.is_snapshot() && copy.is_restorable()) {
            snapshots.entry(&copy.of).or_default().push(copy);
            *default_copies_per_node.entry(&copy.node).or_default() += usize::from(copy.is_default());
        }
        snapshots.values_mut().for_each(|copies| copies.sort_by_key(|copy| Reverse(copy.order())));
        let (users, cluster_obstacle) = (state.volume_users(), cluster_obstacle(state, now));
        Self { state, intervals, now, users, snapshots, default_copies_per_node, cluster_obstacle }
    }

    /// The volumes that should be copied now. `past_attempts` lacks those that this leader has not inspected yet.
    pub(super) fn due(&self, past_attempts: &BTreeMap<VolumeName, PastAttempts>) -> Vec<&'a VolumeName> {
        let anonymous = self.state.services.values().flat_map(|service| service.anonymous_volumes.keys());
        let volumes = self.state.volumes.keys().chain(anonymous);
        volumes.filter(|name| self.is_due(name, past_attempts.get(*name))).collect()
    }

    /// Whether the volume should be copied now: it has no default copy yet, or that is too old, is on a node that no
    /// longer suits, or is from before a move or a revert.
    fn is_due(&self, name: &VolumeName, past: Option<&PastAttempts>) -> bool {
        let Ok((owner, nodes)) = self.check(name) else { return false };
        if past.is_some_and(|past| past.is_backing_off(self.intervals, self.now)) {
            return false;
        }
        let Some(copy) = self.default_copy(name) else { return self.is_initialized(name, owner) };
        let needs_long_pause = past.is_some_and(PastAttempts::needs_long_pause);
        let interval = if needs_long_pause { self.intervals.with_long_pause } else { self.intervals.regular };
        let is_on_suitable_node = nodes.contains(&copy.node) || self.may_be_rebooting(&copy.node);
        !(is_recent(copy.since, interval, self.now) && is_on_suitable_node && self.state.is_current_snapshot(copy))
    }

    fn may_be_rebooting(&self, node: &NodeId) -> bool {
        let since = self.state.nodes.get(node).filter(|_| !self.state.node_is_ready(node)).map(|node| node.since);
        since.is_some_and(|since| is_recent(since, self.intervals.settling, self.now))
    }

    /// Whether the volume is ready for its first copy. A copy of a database that is still creating its files could not
    /// be started, and a volume that is removed again after a few minutes needs none. So the volume must have the age
    /// `settling`, and its replicas must be up. From the age `regular` on, it is copied even if they are not.
    fn is_initialized(&self, name: &VolumeName, owner: &NodeId) -> bool {
        let created = match self.state.anonymous_volume(name) {
            Some(volume) => volume.service.created,
            None => self.state.volumes.get(name).map(|volume| volume.created).unwrap_or_default(),
        };
        let is_younger_than = |age: Duration| is_recent(created, age, self.now);
        let are_replicas_up = || self.state.tasks_on(owner).all(|task| task.is_up() || !self.state.mounts(task, name));
        !is_younger_than(self.intervals.settling) && (!is_younger_than(self.intervals.regular) || are_replicas_up())
    }

    /// The volume, and those that are mounted together with it and get default copies too.
    pub(super) fn group(&self, name: &VolumeName, past_attempts: &BTreeMap<VolumeName, PastAttempts>) -> Option<Group> {
        let mut volumes = VolumeGroup::in_place(self.state, name).ok()?.volumes;
        volumes.retain(|other| self.owner_if_covered(other).is_ok());
        let needs_long_pause =
            volumes.iter().filter_map(|it| past_attempts.get(it)).any(PastAttempts::needs_long_pause);
        let max_pause = if needs_long_pause { LONG_PAUSE } else { SHORT_PAUSE };
        Some(Group { name: name.clone(), volumes, max_pause })
    }

    /// The nodes to try, best first: that of the last copy, which needs only the differences, and then the emptiest.
    pub(super) fn targets(&self, volumes: &BTreeSet<VolumeName>, owner: &NodeId) -> Result<Vec<NodeId>, Obstacle> {
        let mut nodes = self.suitable_nodes(volumes, owner)?;
        let last_nodes = volumes.iter().filter_map(|name| Some(&self.default_copy(name)?.node)).collect_set();
        nodes.sort_by_key(|node| (!last_nodes.contains(node), self.default_copies_per_node.get(node).copied()));
        nodes.truncate(MAX_TARGETS);
        Ok(nodes)
    }

    /// The other Ready nodes that may store a copy of these volumes. They must meet the label constraints of the
    /// services that use the volumes. Other kinds of constraints do not apply to copies.
    fn suitable_nodes(&self, volumes: &BTreeSet<VolumeName>, owner: &NodeId) -> Result<Vec<NodeId>, Obstacle> {
        let state = self.state;
        let others = state.snapshot_nodes(owner).into_iter().filter(|node| *node != owner && state.node_is_ready(node));
        let mut nodes: Vec<&Node> = others.filter_map(|node| state.nodes.get(node)).map(Arc::as_ref).collect();
        if nodes.is_empty() {
            return Err(Obstacle::NoOtherNode);
        }
        for name in volumes {
            let users = self.users.get(name);
            if users.is_empty() {
                // The constraints of a removed service are unknown, so the copy of its volume stays on its node.
                nodes.retain(|node| self.default_copy(name).is_some_and(|copy| copy.node == node.id));
            }
            for constraint in users.iter().flat_map(|(service, _)| &service.spec.placement.constraints) {
                if matches!(constraint.attribute, Attribute::Label(_) | Attribute::OwnLabel(_)) {
                    nodes.retain(|node| constraint.is_met(node, state.has_controller(node)));
                }
            }
            if nodes.is_empty() {
                return Err(if users.is_empty() { Obstacle::Unused } else { Obstacle::Constraints });
            }
        }
        nodes.retain(|node| node.description.agent_release() >= FIRST_AGENT_RELEASE);
        if nodes.is_empty() { Err(Obstacle::Upgrade) } else { Ok(nodes.iter().map(|node| node.id.clone()).collect()) }
    }

    /// The volume's node and the nodes for its copy, if a default copy of it could begin now.
    fn check(&self, name: &VolumeName) -> Result<(&'a NodeId, Vec<NodeId>), Obstacle> {
        let owner = self.owner_if_covered(name)?;
        let Some(node) = self.state.nodes.get(owner).filter(|_| self.state.node_is_ready(owner)) else {
            return Err(Obstacle::NodeDown(owner.clone()));
        };
        let nodes = self.suitable_nodes(&[name.clone()].into(), owner)?;
        if self.state.is_volume_changing(name) {
            return Err(Obstacle::Changing);
        }
        if node.description.agent_release() < FIRST_AGENT_RELEASE {
            return Err(Obstacle::Upgrade);
        }
        self.cluster_obstacle.clone().map_or(Ok((owner, nodes)), Err)
    }

    /// The volume's node, if the volume is one of those that get default copies.
    fn owner_if_covered(&self, name: &VolumeName) -> Result<&'a NodeId, Obstacle> {
        let state = self.state;
        if state.snapshot_policy(name).is_some() || self.is_in_scheduled_snapshots(name) {
            return Err(Obstacle::HasSnapshots);
        }
        if state.is_exempt_from_default_copies(name) {
            return Err(Obstacle::Exempt);
        }
        if name.is_of_replica() {
            let volume = state.anonymous_volume(name).ok_or(Obstacle::NoReplica)?;
            return volume.node.filter(|node| volume.has_data_on(node)).ok_or(Obstacle::NoData);
        }
        let volume = state.volumes.get(name).ok_or(Obstacle::Unused)?;
        match state.owner_of(name) {
            _ if volume.spec.file_system.is_some() => Err(Obstacle::OtherFileSystem),
            _ if volume.removing => Err(Obstacle::Changing),
            _ if volume.is_as_sent => Err(Obstacle::OnlySentFiles),
            Ok((node, _)) if volume.has_data() => Ok(node),
            Err(_) if !volume.all_nodes().is_empty() => Err(Obstacle::SeparateData),
            _ => Err(Obstacle::NoData),
        }
    }

    /// Whether the volume's newest automatic snapshot was taken for a policy that still exists. That may be the policy
    /// of a volume that is mounted together with it.
    fn is_in_scheduled_snapshots(&self, name: &VolumeName) -> bool {
        let newest = self.snapshots_of(name).find(|copy| copy.role == CopyRole::Automatic && !copy.is_default());
        let has_policy = |member: &VolumeName| self.state.snapshot_policy(member).is_some();
        // A volume that is no longer mounted together with the others is missing from their later snapshots.
        let has_no_later_snapshot = |member: &VolumeName, copy: &VolumeCopy| {
            let mut later = self.snapshots_of(member).take_while(|other| other.order() > copy.order());
            !later.any(|other| other.role == CopyRole::Automatic && !other.is_default())
        };
        newest.is_some_and(|copy| copy.group.iter().any(|it| has_policy(it) && has_no_later_snapshot(it, copy)))
    }

    fn snapshots_of(&self, name: &VolumeName) -> impl Iterator<Item = &'a VolumeCopy> {
        self.snapshots.get(name).into_iter().flatten().copied()
    }

    fn default_copy(&self, name: &VolumeName) -> Option<&'a VolumeCopy> {
        self.snapshots_of(name).find(|copy| copy.is_default())
    }

    /// Whether the volumes' running copy must end, because it is no longer wanted or would disturb an experiment.
    pub(super) fn must_cancel(&self, volumes: &BTreeSet<VolumeName>) -> bool {
        self.cluster_obstacle.is_some() || volumes.iter().any(|name| self.owner_if_covered(name).is_err())
    }

    /// The default copies of the volumes that are exempt now, or have snapshots on another node instead. Also
    /// the expired ones that no later copy will update.
    pub(super) fn obsolete_copies(&self) -> BTreeSet<VolumeName> {
        let is_obsolete = |name: &VolumeName| {
            let Ok((owner, _)) = self.state.owner_of(name) else { return false };
            let is_remote_snapshot =
                |copy: &VolumeCopy| !copy.is_default() && copy.node != *owner && self.state.is_current_snapshot(copy);
            // While the volume's node is Down, its copy may be all that is left of the data.
            self.state.node_is_ready(owner)
                && !self.state.is_volume_changing(name)
                && match self.owner_if_covered(name) {
                    Err(Obstacle::Exempt) => true,
                    Err(Obstacle::HasSnapshots) => self.snapshots_of(name).any(is_remote_snapshot),
                    _ => false,
                }
        };
        let copies = self.state.volume_copies.values().filter(|copy| copy.is_default());
        let obsolete = copies.filter(|copy| match copy.role {
            CopyRole::Automatic => is_obsolete(&copy.of),
            CopyRole::Expired => is_obsolete(&copy.of) || self.state.owner_of(&copy.of).is_err(),
            _ => false,
        });
        obsolete.map(|copy| copy.name.clone()).collect_set()
    }

    /// The newest snapshot or default copy that would outlast the volume's node.
    pub(super) fn remote_copy(&self, name: &VolumeName) -> Option<RemoteCopy> {
        let (owner, _) = self.state.owner_of(name).ok()?;
        let newest = self.snapshots_of(name).filter(|copy| copy.node != *owner).max_by_key(|copy| copy.since)?;
        Some(RemoteCopy { node: newest.node.clone(), since: newest.since })
    }

    /// Tells users why the volume has no copy on another node, or why that is not being updated.
    pub(super) fn describe_obstacle(&self, name: &VolumeName, past: Option<&PastAttempts>) -> Option<String> {
        let has_copy = self.remote_copy(name).is_some();
        let owner = match self.check(name) {
            Ok((owner, _)) => owner,
            Err(Obstacle::HasSnapshots) => return self.describe_snapshot_obstacle(name, has_copy),
            Err(obstacle) => return Some(obstacle.to_string()),
        };
        match past {
            Some(PastAttempts { failures: Some(failures), .. }) => Some(failures.last_cause.clone()),
            Some(past) if past.needs_long_pause() => Some(format!(
                "copied every {}, because a pause of {} is too short",
                HumanDuration(self.intervals.with_long_pause),
                HumanDuration(SHORT_PAUSE)
            )),
            _ if has_copy => None,
            _ if !self.is_initialized(name, owner) => Some("it is new".to_owned()),
            _ => Some("its first copy is pending".to_owned()),
        }
    }

    /// Like [`Self::describe_obstacle`], for a volume with `x-snapshots`.
    fn describe_snapshot_obstacle(&self, name: &VolumeName, has_copy: bool) -> Option<String> {
        if let Some(missed) = self.state.missed_snapshots(name) {
            return Some(missed.cause.clone());
        }
        let obstacle = match self.state.owner_of(name) {
            _ if has_copy => return None,
            _ if self.state.volumes.get(name).is_some_and(|volume| volume.is_as_sent) => Obstacle::OnlySentFiles,
            _ if self.users.get(name).is_empty() => Obstacle::Unused,
            Ok((owner, _)) if self.state.snapshot_nodes(owner) == [owner] => Obstacle::NoOtherNode,
            Ok((owner, _)) if self.state.anonymous_volume(name).is_none_or(|it| it.has_data_on(owner)) => {
                Obstacle::HasSnapshots
            }
            _ => Obstacle::NoData,
        };
        Some(obstacle.to_string())
    }
}

/// What keeps all volumes from being copied.
fn cluster_obstacle(state: &ClusterState, now: Timestamp) -> Option<Obstacle> {
    // A controller of an earlier release could not read the log entries.
    if state.common_protocol() < RELEASE_0_8 {
        return Some(Obstacle::Upgrade);
    }
    let experiment = state.files.values().find_map(|file| running_experiment(state, file, now))?;
    Some(Obstacle::Experiment(experiment.to_owned()))
}

/// The stack of the experiment, if the file is the lock of one that has begun a run recently.
fn running_experiment<'a>(state: &ClusterState, file: &'a StoredFile, now: Timestamp) -> Option<&'a str> {
    let stack = experiment_with_lock(file.id.name.as_str()).filter(|_| file.id.kind == FileKind::Config)?;
    let services = state.services.values().filter(|service| service.id.stack.as_str() == stack);
    let mut beginnings = services.map(|service| service.created).chain([file.created]);
    beginnings.any(|began| is_recent(began, ABANDONED_EXPERIMENT, now)).then_some(stack)
}

/// A time that is far in the future comes from a wrong clock, and is not recent either.
fn is_recent(time: Timestamp, limit: Duration, now: Timestamp) -> bool {
    now.since(time).max(time.since(now)) < limit
}
