//! Prepares the snapshot of one *group*: volumes on one node, their *owner*, that are mounted together.
//!
//! `inspect` reads each volume's size and *fingerprint*. Equal fingerprints prove that no file has changed in between.
//! `prepare` then chooses a node for the copies, and the first of these methods that applies:
//!
//! | method | when |
//! |---|---|
//! | reuse the last snapshot | the request is not manual, and that snapshot is on the node with the same fingerprints |
//! | create hard links | the request is manual, and the node has manual snapshots with the same fingerprints |
//! | open a transfer from the owner | otherwise. It overwrites an expired snapshot, if any, to send only differences |

use std::{collections::BTreeMap, sync::Arc};

use roster_controller_core::state::{ClusterState, CopyReason, SnapshotStep, VolumeCopy, command::CommandError};
use roster_model::{
    collect::CollectBTree,
    id::{NodeId, Version, VolumeName},
    report::CopyRole,
};
use roster_proto::wire::{self, volume_answer::Answer, volume_request::Request};

use super::{
    Snapshots,
    group::{Group, SnapshotRequest},
    incoming, is_same_kind, schedule,
};
use crate::{
    cluster::Cluster,
    volumes::{
        found_copies, survey, volume_copies,
        volume_transfer::{self, Failure, Transfer},
    },
};

/// The first pass of a default copy sends no faster, so that it leaves the link and the disks to the services.
const DEFAULT_COPY_BITS_PER_SECOND: u64 = 400_000_000;

pub(super) struct Attempt<'a> {
    snapshots: &'a Snapshots,
    request: &'a SnapshotRequest,
    group: &'a Group,
    pub owner: NodeId,
    sources: BTreeMap<&'a VolumeName, Source>,
}

struct Source {
    place: wire::VolumePlace,
    content: wire::VolumeContent,
}

/// Where a group's snapshot is stored.
pub(super) struct Destination {
    pub node: NodeId,
    pub copies: Vec<Arc<VolumeCopy>>,
    /// The connection that fills the copies. There is none if nothing has changed since an earlier snapshot.
    pub transfer: Option<Transfer>,
}

impl<'a> Attempt<'a> {
    /// Reads the size and fingerprint of each volume.
    ///
    /// A volume's disk records the epoch of its last snapshot. If the state has a later snapshot, the disk has returned
    /// to an earlier state, as when a VM is reverted. The snapshots may then have the only copy of newer data, so all
    /// of them are kept.
    pub(super) async fn inspect(
        snapshots: &'a Snapshots,
        request: &'a SnapshotRequest,
        group: &'a Group,
    ) -> Result<Self, Failure> {
        let state = snapshots.cluster.read();
        let owner = state.owner_of(&group.name)?.0.clone();
        if !state.node_is_ready(&owner) {
            return Err(Failure::Permanent(format!("its node {owner} is unreachable")));
        }
        let mut sources = BTreeMap::new();
        for name in &group.volumes {
            if state.move_of(name).is_some() {
                return Err(CommandError::VolumeMoving(name.clone()).into());
            }
            let (_, epoch) = state.owner_of(name)?;
            let place = volume_transfer::source(&state, name, &owner, epoch);
            let content = content(snapshots, &owner, &place).await?;
            let newest_on_disk = epoch.max(Version(content.last_snapshot));
            if state.expiring_snapshots(name).iter().any(|copy| copy.epoch > newest_on_disk) {
                snapshots.step(SnapshotStep::KeepAll { volume: name.clone() }).await?;
            }
            if let Some(past) = snapshots.past_attempts.lock().get_mut(name) {
                past.bytes = content.bytes;
            }
            sources.insert(name, Source { place, content });
        }
        Ok(Self { snapshots, request, group, owner, sources })
    }

    pub(super) fn fingerprint(&self, volume: &VolumeName) -> Option<String> {
        self.sources.get(volume)?.content.fingerprint.clone()
    }

    /// Fails if a volume has changed since it was inspected.
    pub(super) async fn check_unchanged(&self) -> Result<(), Failure> {
        for (name, source) in &self.sources {
            if content(self.snapshots, &self.owner, &source.place).await?.fingerprint != source.content.fingerprint {
                return Err(Failure::Transient(format!("volume {name} was written to meanwhile")));
            }
        }
        Ok(())
    }

    /// Chooses the node for the copies, trying the best one first. Without `may_reuse`, the data is always transferred.
    pub(super) async fn prepare(&self, may_reuse: bool) -> Result<Destination, Failure> {
        let Snapshots { cluster, broker, .. } = self.snapshots;
        let mut failure =
            Failure::Permanent("no other node can store it: they are Down, or need an upgrade".to_owned());
        let mut nodes = self.targets()?;
        // Nodes that can create the snapshot from hard links come first. The others keep their order.
        nodes.sort_by_key(|node| self.identical_snapshots(&cluster.read(), node).is_none());
        for node in nodes {
            // The node may have lost the last snapshot, or have an unrecorded one that must not be overwritten.
            if let Err(error) = found_copies::search(cluster, broker, &node, None).await {
                failure = error;
                continue;
            }
            if may_reuse && let Some(copies) = self.unchanged_snapshot(&cluster.read(), &node) {
                return Ok(Destination { node, copies, transfer: None });
            }
            if may_reuse && let Some(copies) = self.link_identical_snapshots(&node).await? {
                return Ok(Destination { node, copies, transfer: None });
            }
            let copies = self.begin(&node).await?;
            let connected = while_valid(cluster, &copies, self.connect(&copies, &node)).await;
            match connected {
                Ok(transfer) => return Ok(Destination { node, copies, transfer: Some(transfer) }),
                Err(error) => failure = error,
            }
            self.abort(&node).await?;
        }
        Err(failure)
    }

    /// Gives up the incoming copies on the node.
    async fn abort(&self, node: &NodeId) -> Result<(), Failure> {
        let Snapshots { cluster, broker, .. } = self.snapshots;
        self.snapshots.abort_incoming(&self.group.volumes, self.request.reason).await?;
        if self.is_default_copy() {
            self.free_space_on(node).await?;
        }
        volume_copies::rename_or_delete_pending(cluster, broker, |copy| self.sources.contains_key(&copy.of)).await;
        Ok(())
    }

    fn is_default_copy(&self) -> bool {
        self.request.reason == CopyReason::DefaultCopy
    }

    fn targets(&self) -> Result<Vec<NodeId>, Failure> {
        let state = self.snapshots.cluster.read();
        if self.is_default_copy() {
            let nodes = self.snapshots.default_schedule(&state).targets(&self.group.volumes, &self.owner);
            nodes.map_err(|obstacle| Failure::Permanent(obstacle.to_string()))
        } else {
            Ok(schedule::targets(&state, &self.group.name, &self.owner, self.request.reason))
        }
    }

    /// Gives up the incomplete default copies on a node that has refused them, usually for lack of space.
    async fn free_space_on(&self, node: &NodeId) -> Result<(), Failure> {
        let state = self.snapshots.cluster.read();
        let copies = self.group.volumes.iter().flat_map(|name| state.copies_of(name));
        let expired = copies.filter(|copy| copy.is_default() && copy.role == CopyRole::Expired && copy.node == *node);
        let copies = expired.map(|copy| copy.name.clone()).collect_set();
        self.snapshots.step(SnapshotStep::EndDefaultCopies { copies, is_data_lost: false }).await
    }

    /// The last snapshot's copies, if they are on the node and still have the present data.
    fn unchanged_snapshot(&self, state: &ClusterState, node: &NodeId) -> Option<Vec<Arc<VolumeCopy>>> {
        if self.request.reason == CopyReason::Manual {
            return None;
        }
        let mut copies: Vec<Arc<VolumeCopy>> = Vec::new();
        for (name, source) in &self.sources {
            let copy =
                state.expiring_snapshots(name).into_iter().find(|copy| is_same_kind(copy, self.request.reason))?;
            let is_unchanged = copy.fingerprint.is_some() && copy.fingerprint == source.content.fingerprint;
            let is_usable = copy.node == *node && state.is_current_snapshot(copy);
            if !is_unchanged || !is_usable || copies.iter().any(|other| !other.is_sibling(copy)) {
                return None;
            }
            copies.push(Arc::clone(copy));
        }
        Some(copies)
    }

    /// For a manual snapshot: each volume's manual snapshot on the node that has its present data. `None` unless every
    /// volume has one. Automatic snapshots cannot be linked to, because a later snapshot overwrites their files in
    /// place.
    fn identical_snapshots(
        &self,
        state: &ClusterState,
        node: &NodeId,
    ) -> Option<BTreeMap<VolumeName, Arc<VolumeCopy>>> {
        if self.request.reason != CopyReason::Manual {
            return None;
        }
        let mut snapshots = BTreeMap::new();
        for (&name, Source { content, .. }) in &self.sources {
            let fingerprint = content.fingerprint.as_ref()?;
            let is_identical = |copy: &&Arc<VolumeCopy>| {
                copy.reason == CopyReason::Manual
                    && copy.role == CopyRole::Kept
                    && copy.node == *node
                    && copy.fingerprint.as_ref() == Some(fingerprint)
                    // A snapshot with a later epoch may have writes that a reverted disk has lost.
                    && copy.epoch.0 <= content.last_snapshot
            };
            let newest = state.copies_of(name).filter(is_identical).max_by_key(|copy| copy.order())?;
            snapshots.insert(name.clone(), Arc::clone(newest));
        }
        Some(snapshots)
    }

    /// Creates the copies from hard links to [`Self::identical_snapshots`]. `None` if the data must be sent.
    async fn link_identical_snapshots(&self, node: &NodeId) -> Result<Option<Vec<Arc<VolumeCopy>>>, Failure> {
        let Snapshots { cluster, broker, .. } = self.snapshots;
        let state = cluster.read();
        let Some(originals) = self.identical_snapshots(&state, node) else { return Ok(None) };
        let copies = self.begin(node).await?;
        let link = async {
            for copy in &copies {
                let original = &originals[&copy.of];
                let order = wire::LinkSnapshot {
                    original: Some(volume_transfer::source(&state, &original.name, node, original.epoch)),
                    copy: copy.name.to_string(),
                    epoch: copy.epoch.0,
                };
                survey::send_query(broker, node, Request::LinkSnapshot(order)).await?;
            }
            Ok(())
        };
        if let Err(error) = while_valid(cluster, &copies, link).await {
            tracing::warn!(%node, %error, "cannot share the files of an earlier snapshot; copying the data instead");
            self.abort(node).await?;
            return Ok(None);
        }
        Ok(Some(copies))
    }

    async fn begin(&self, node: &NodeId) -> Result<Vec<Arc<VolumeCopy>>, Failure> {
        let (volumes, SnapshotRequest { reason, label, .. }) = (self.group.volumes.clone(), self.request);
        self.snapshots
            .step(SnapshotStep::Begin { volumes, node: node.clone(), reason: *reason, label: label.clone() })
            .await?;
        let state = self.snapshots.cluster.read();
        let copies: Vec<_> =
            incoming(&state, *reason).filter(|copy| self.sources.contains_key(&copy.of)).cloned().collect();
        if copies.len() == self.sources.len() { Ok(copies) } else { Err(CommandError::SnapshotOutdated.into()) }
    }

    async fn connect(&self, copies: &[Arc<VolumeCopy>], node: &NodeId) -> Result<Transfer, Failure> {
        let state = self.snapshots.cluster.read();
        let is_default_copy = self.is_default_copy();
        let bits_per_second = is_default_copy.then_some(DEFAULT_COPY_BITS_PER_SECOND);
        let mut send = wire::SendVolumes { bits_per_second, ..Default::default() };
        let mut receive = wire::ReceiveVolumes { is_snapshot: true, is_default_copy, ..Default::default() };
        for copy in copies {
            let Source { place, content } = &self.sources[&copy.of];
            send.volumes.push(place.clone());
            receive.copies.push(copy.name.to_string());
            receive.bytes += content.bytes;
            receive.epoch = copy.epoch.0;
            let mut earlier = state.copies_of(&copy.of).filter(|other| is_same_kind(other, copy.reason));
            if let Some(expired) = earlier.find(|other| other.role == CopyRole::Expired && other.node == *node) {
                receive.reused.insert(copy.name.to_string(), expired.name.to_string());
            }
        }
        let max_pause_ms = u64::try_from(self.group.max_pause.as_millis()).unwrap_or(u64::MAX);
        send.snapshot = Some(wire::SnapshotOrder { epoch: receive.epoch, max_pause_ms });
        let mut transfer = Transfer::open(&self.snapshots.broker, &state, [&self.owner, node], send, receive).await?;
        transfer.await_connection().await?;
        Ok(transfer)
    }
}

pub(super) async fn content(
    snapshots: &Snapshots,
    node: &NodeId,
    place: &wire::VolumePlace,
) -> Result<wire::VolumeContent, Failure> {
    match survey::send_query(&snapshots.broker, node, Request::InspectContent(place.clone())).await?.pop() {
        Some(Answer::Content(content)) => Ok(content),
        _ => Err(volume_transfer::unexpected(node)),
    }
}

/// Ends `work` if a node is lost, or a volume is moved, reverted or removed: a snapshot delays none of those.
pub(super) async fn while_valid<T>(
    cluster: &Cluster,
    copies: &[Arc<VolumeCopy>],
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let (mut states, mut work) = (cluster.watch(), std::pin::pin!(work));
    loop {
        let state = states.borrow_and_update().clone();
        for copy in copies {
            let owner = state.owner_of(&copy.of).ok().map(|(node, _)| node);
            if let Some(node) = owner.into_iter().chain([&copy.node]).find(|node| !state.node_is_ready(node)) {
                return Err(Failure::Transient(format!("node {node} is unreachable")));
            }
            if !state.volume_copies.get(&copy.name).is_some_and(|copy| state.is_current_snapshot(copy)) {
                return Err(CommandError::SnapshotOutdated.into());
            }
        }
        tokio::select! {
            result = &mut work => return result,
            Ok(()) = states.changed() => {}
        }
    }
}
