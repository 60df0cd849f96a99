//! Copies a complete snapshot to another node. The new copies replace the old ones in one log entry, and until then are
//! incoming ones, which are discarded after any failure.

use std::sync::Arc;

use roster_controller_core::state::{
    ClusterState, SnapshotStep, VolumeCopy,
    command::{Command, CommandError},
};
use roster_model::{
    collect::CollectBTree,
    id::{NodeId, VolumeName},
    report::CopyRole,
};
use roster_proto::wire;

use super::{Snapshots, attempt, schedule};
use crate::volumes::{
    volume_copies,
    volume_transfer::{self, Failure, Transfer},
};

impl Snapshots {
    /// Relocates the snapshot that has this copy, and returns the new copies. The list is empty if no other node is
    /// Ready. Dropping the future cancels the relocation.
    pub(crate) async fn relocate(&self, copy: &VolumeCopy) -> Result<Vec<Arc<VolumeCopy>>, Failure> {
        let volumes = copy.group.iter().chain([&copy.of]).cloned().collect_set();
        let lock = self.await_lock(volumes).await;
        let mut result = Ok(Vec::new());
        for node in targets(&self.cluster.read(), copy) {
            result = self.relocate_to(copy, &node).await;
            self.abort_incoming(&lock.volumes, copy.reason).await?;
            if result.is_ok() {
                break;
            }
        }
        volume_copies::rename_or_delete_pending(&self.cluster, &self.broker, |other| lock.volumes.contains(&other.of))
            .await;
        result
    }

    async fn relocate_to(&self, copy: &VolumeCopy, node: &NodeId) -> Result<Vec<Arc<VolumeCopy>>, Failure> {
        let state = self.cluster.read();
        if state.move_of(&copy.of).is_some() {
            return Err(CommandError::VolumeMoving(copy.of.clone()).into());
        }
        let mut send = wire::SendVolumes::default();
        let mut receive = wire::ReceiveVolumes { is_snapshot: true, epoch: copy.epoch.0, ..Default::default() };
        let (mut names, mut incoming) = (Vec::new(), Vec::new());
        for old in state.volume_copies.values().filter(|other| other.is_restorable() && is_same_snapshot(other, copy)) {
            let new = incoming_copy(&state, old, node)?;
            let source = volume_transfer::source(&state, &old.name, &old.node, old.epoch);
            receive.bytes += attempt::content(self, &old.node, &source).await?.bytes;
            receive.copies.push(new.name.to_string());
            send.volumes.push(source);
            names.push((old.name.clone(), new.name.clone()));
            incoming.push(new);
        }
        if names.is_empty() {
            return Err(Failure::Transient(format!("{} has just been replaced; try again", copy.name)));
        }
        self.cluster.change(Command::RecordCopies { copies: incoming }).await?;
        if !names.iter().all(|(_, new)| self.cluster.read().volume_copies.contains_key(new)) {
            return Err(Failure::Permanent(
                "there are too many copies of volumes: `rctl volume rm` removes some".to_owned(),
            ));
        }
        let mut transfer = Transfer::open(&self.broker, &state, [&copy.node, node], send, receive).await?;
        transfer.await_connection().await?;
        transfer.final_pass(drop).await?;
        self.step(SnapshotStep::Relocate { copies: names.iter().cloned().collect_map() }).await?;
        let state = self.cluster.read();
        Ok(names.iter().filter_map(|(_, new)| state.volume_copies.get(new).cloned()).collect())
    }
}

/// The groups of a stack's snapshot may share an epoch, but each has its own lock.
fn is_same_snapshot(one: &VolumeCopy, other: &VolumeCopy) -> bool {
    one.is_sibling(other) && one.group == other.group
}

/// The nodes to try, best first. The volume's own node is the last resort.
fn targets(state: &ClusterState, copy: &VolumeCopy) -> Vec<NodeId> {
    let owner = state.owner_of(&copy.of).map_or(&copy.node, |(owner, _)| owner);
    let mut nodes = schedule::targets(state, &copy.of, owner, copy.reason);
    if !nodes.contains(owner) {
        nodes.push(owner.clone());
    }
    nodes.retain(|node| *node != copy.node && state.node_is_ready(node));
    nodes
}

/// The record of the new copy. It keeps the old one's epoch, which tells whether the volume was moved or reverted after
/// the snapshot.
fn incoming_copy(state: &ClusterState, old: &VolumeCopy, node: &NodeId) -> Result<VolumeCopy, Failure> {
    let name: VolumeName = old
        .of
        .snapshot(&format!("{}-{}", old.epoch, state.version))
        .map_err(|_| Failure::Permanent(format!("the name {} is too long to name a snapshot after it", old.of)))?;
    Ok(VolumeCopy { name, node: node.clone(), role: CopyRole::Incoming, revisions: Default::default(), ..old.clone() })
}
