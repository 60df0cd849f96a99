//! Applies the steps of a snapshot, and expires earlier ones. Decides from the volume's epoch whether a completed
//! snapshot is still current, and from its policy how many earlier ones stay.
//!
//! A *revision* is a stack as it was applied at one time, and is identified by that time. The snapshot that is taken
//! before the next change has the data with which the revision ended. It is *marked* with the revision, in
//! `VolumeCopy::revisions`, so that `rctl rollback --data` finds it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use roster_model::{
    event::Action,
    id::{NodeId, ServiceId, Version, VolumeName},
    report::CopyRole,
    spec::{SnapshotPolicy, StackSpec, VolumeSpec},
    time::Timestamp,
};

use super::Edit;
use crate::{
    protocol::STACK_SNAPSHOTS,
    state::{
        CopyReason, MAX_REVISIONS, MissedSnapshots, Service, SnapshotStep, Volume, VolumeCopy, command::CommandError,
    },
};

impl Edit<'_> {
    pub(super) fn advance_snapshot(&mut self, step: &SnapshotStep) -> Result<(), CommandError> {
        match step {
            SnapshotStep::Begin { volumes, node, reason, label } => {
                self.begin_snapshot(volumes, node, *reason, label.as_deref())?
            }
            SnapshotStep::Complete { copies, revision } => self.complete_snapshot(copies, *revision)?,
            SnapshotStep::Abort { copies } => {
                for name in copies {
                    match self.incoming_copy(name) {
                        Some(copy) if copy.is_default() => self.abort_default_copy(&copy),
                        Some(copy) => self.expire_snapshot(&copy),
                        None => {}
                    }
                }
            }
            SnapshotStep::EndDefaultCopies { copies, is_data_lost } => self.end_default_copies(copies, *is_data_lost),
            SnapshotStep::Relocate { copies } => self.relocate_snapshot(copies)?,
            SnapshotStep::Miss { volume, cause } => self.miss_snapshot(volume, cause),
            SnapshotStep::KeepAll { volume } => self.keep_snapshots(volume),
            SnapshotStep::NoteSeparate { volume, cause } => {
                self.changed = true;
                let message = format!(
                    "the snapshots of volume {volume} and the stack's other data are not of one moment: {cause}"
                );
                self.emit_for_volume(Action::Warn, volume, message);
            }
        }
        Ok(())
    }

    fn incoming_copy(&self, name: &VolumeName) -> Option<Arc<VolumeCopy>> {
        self.state.volume_copies.get(name).filter(|copy| copy.role == CopyRole::Incoming).cloned()
    }

    fn begin_snapshot(
        &mut self,
        volumes: &BTreeSet<VolumeName>,
        node: &NodeId,
        reason: CopyReason,
        label: Option<&str>,
    ) -> Result<(), CommandError> {
        self.refuse_more_copies()?;
        if !self.state.nodes.contains_key(node) {
            return Err(CommandError::NoSuchNode(node.clone()));
        }
        let epoch = volumes.iter().map(|name| self.next_epoch(name)).fold(self.version, Version::max);
        for volume in volumes {
            self.state.owner_of(volume)?;
            if self.state.is_volume_changing(volume) {
                return Err(CommandError::VolumeMoving(volume.clone()));
            }
            let name = match reason {
                CopyReason::DefaultCopy => volume.default_copy(epoch),
                _ => volume.snapshot(label.unwrap_or(&epoch.to_string())),
            };
            let Ok(name) = name else {
                return Err(CommandError::Limit(format!("the name {volume} is too long to name a snapshot after it")));
            };
            if self.is_volume_name_taken(&name) {
                return Err(CommandError::SnapshotExists(name));
            }
            let copy = VolumeCopy::new(name, volume.clone(), node.clone(), epoch, self.at);
            self.put_copy(VolumeCopy {
                role: CopyRole::Incoming,
                moved_by: self.version,
                reason,
                group: volumes.clone(),
                ..copy
            });
        }
        Ok(())
    }

    fn complete_snapshot(
        &mut self,
        copies: &BTreeMap<VolumeName, Option<String>>,
        revision: Option<Timestamp>,
    ) -> Result<(), CommandError> {
        // Each new snapshot has taken over the directories of its group's expired one.
        let mut groups = BTreeSet::new();
        for name in copies.keys() {
            if let Some(copy) = self.incoming_copy(name).filter(|copy| !copy.is_default())
                && groups.insert(copy.group.clone())
            {
                self.discard_expired_snapshots(&copy.of);
            }
        }
        for (name, fingerprint) in copies {
            let mut copy = VolumeCopy::clone(self.state.volume_copies.get(name).ok_or(CommandError::SnapshotOutdated)?);
            if !self.state.is_current_snapshot(&copy) {
                return Err(CommandError::SnapshotOutdated);
            }
            let volume = copy.of.clone();
            (copy.since, copy.fingerprint) = (self.at, fingerprint.clone());
            if copy.is_default() {
                self.add_default_copy(copy);
                continue;
            }
            if copy.role == CopyRole::Incoming {
                let message = format!("volume {volume} has the snapshot {name} on {}", copy.node);
                self.emit_for_volume(Action::Create, &volume, message);
            }
            if copy.reason == CopyReason::Manual {
                self.put_copy(VolumeCopy { role: CopyRole::Kept, ..copy });
                continue;
            }
            if let Some(revision) = revision {
                self.assign_revision(&mut copy, revision);
            }
            self.add_automatic_snapshot(copy);
            self.set_missed_snapshots(&volume, None);
        }
        Ok(())
    }

    /// Stores a complete snapshot, and expires the volume's earlier ones that it makes unnecessary.
    fn add_automatic_snapshot(&mut self, copy: VolumeCopy) {
        let volume = copy.of.clone();
        let policies = copy.group.iter().filter_map(|member| self.state.snapshot_policy(member));
        let keep = policies.map(|policy| policy.keep).max().unwrap_or(SnapshotPolicy::DEFAULT_KEEP);
        let earlier = self.state.automatic_snapshots(&volume);
        let follows_revert = earlier.first().is_some_and(|last| !self.state.is_current_snapshot(last));
        self.put_copy(VolumeCopy { role: CopyRole::Automatic, ..copy });
        // The snapshot that follows a revert replaces none, because the user may want to try an earlier one next.
        if !follows_revert {
            for surplus in self.state.surplus_snapshots(&volume, keep, self.at) {
                self.expire_snapshot(&surplus);
            }
        }
    }

    /// Replaces each copy of a snapshot with the incoming copy that has the same data on another node.
    fn relocate_snapshot(&mut self, copies: &BTreeMap<VolumeName, VolumeName>) -> Result<(), CommandError> {
        for (old, new) in copies {
            let old = self.state.volume_copies.get(old).filter(|copy| copy.is_restorable()).cloned();
            let new = self.incoming_copy(new);
            let (old, new) = old.zip(new).ok_or(CommandError::SnapshotOutdated)?;
            // A revert may be reading the old copy.
            if self.state.move_of(&old.of).is_some() {
                return Err(CommandError::VolumeMoving(old.of.clone()));
            }
            self.put_copy(VolumeCopy { name: new.name.clone(), node: new.node.clone(), ..VolumeCopy::clone(&old) });
            self.change_copy_role(&old.name, old.role, CopyRole::Discarded);
        }
        Ok(())
    }

    /// Marks the copy as the data with which the revision ended, and removes that mark from any earlier snapshot. An
    /// earlier one has it if it was taken for a change that was then refused, so that the revision went on.
    pub(super) fn assign_revision(&mut self, copy: &mut VolumeCopy, revision: Timestamp) {
        let earlier = self.state.copies_of(&copy.of).find(|other| other.revisions.contains(&revision)).cloned();
        if let Some(mut earlier) = earlier.map(Arc::unwrap_or_clone) {
            earlier.revisions.remove(&revision);
            self.put_copy(earlier);
        }
        if copy.revisions.len() >= MAX_REVISIONS {
            copy.revisions.pop_first();
        }
        copy.revisions.insert(revision);
    }

    /// Moves the mark of the revision that ends now to its volumes' newest snapshots. An older snapshot has the mark if
    /// the change that followed it was refused. The log decides which is newest, because clocks may be wrong.
    pub(super) fn end_revision(&mut self, revision: Timestamp) {
        if !self.state.controllers_support(STACK_SNAPSHOTS) {
            return;
        }
        let before = self.state.clone();
        for marked in before.volume_copies.values().filter(|copy| copy.revisions.contains(&revision)) {
            if let Some(newest) = before.automatic_snapshots(&marked.of).first()
                && newest.order() > marked.order()
            {
                let mut newest = VolumeCopy::clone(newest);
                self.assign_revision(&mut newest, revision);
                self.put_copy(newest);
            }
        }
    }

    /// Gives up a snapshot. With a schedule, one expired directory stays for the next snapshot to reuse. A manual
    /// snapshot is discarded, because its name must become free again.
    fn expire_snapshot(&mut self, copy: &VolumeCopy) {
        let is_scheduled = copy.group.iter().any(|member| self.state.snapshot_policy(member).is_some());
        if is_scheduled && copy.reason != CopyReason::Manual {
            let earlier: Vec<_> = self.state.copies_of(&copy.of).map(|other| other.name.clone()).collect();
            for name in &earlier {
                self.change_copy_role(name, CopyRole::Expired, CopyRole::Discarded);
            }
            self.change_copy_role(&copy.name, copy.role, CopyRole::Expired);
        } else {
            self.change_copy_role(&copy.name, copy.role, CopyRole::Discarded);
        }
    }

    fn set_missed_snapshots(&mut self, name: &VolumeName, missed_snapshots: Option<MissedSnapshots>) {
        if self.state.missed_snapshots(name) == missed_snapshots.as_ref() {
            return;
        }
        match self.state.volumes.get(name) {
            Some(volume) => self.put_volume(Volume { missed_snapshots, ..Volume::clone(volume) }),
            None => self.change_anonymous_volume(name, |record| record.missed_snapshots = missed_snapshots),
        }
    }

    /// Counts a failed scheduled snapshot, and warns once when several in a row have failed.
    fn miss_snapshot(&mut self, name: &VolumeName, cause: &str) {
        if self.state.snapshot_policy(name).is_none() {
            return;
        }
        let count = self.state.missed_snapshots(name).map_or(1, |missed| missed.count.saturating_add(1));
        self.set_missed_snapshots(name, Some(MissedSnapshots { count, cause: cause.to_owned() }));
        if count == MissedSnapshots::WARNING_COUNT {
            self.emit_for_volume(Action::Warn, name, format!("volume {name} has missed {count} snapshots: {cause}"));
        }
    }

    /// Keeps all of the volume's snapshots until a user removes them, because they are newer than its data.
    fn keep_snapshots(&mut self, volume: &VolumeName) {
        let Some(newest) = self.state.expiring_snapshots(volume).into_iter().next().cloned() else { return };
        // A move gives the volume a new epoch, so a volume that is on another node now has started empty there.
        let owner = self.state.owner_of(volume).ok().map(|(node, _)| node);
        let previous_node = newest.volume_node.as_ref().filter(|node| Some(*node) != owner);
        let (reason, cause) = match previous_node {
            Some(node) => (CopyReason::LeftBehind, format!("has started without its data on {node}")),
            None => (
                CopyReason::NewerThanVolume,
                "has older data than its last snapshot, as after its VM was reverted".to_owned(),
            ),
        };
        for copy in self.state.volume_copies.clone().values().filter(|copy| copy.is_sibling(&newest)) {
            self.put_copy(VolumeCopy { reason, ..VolumeCopy::clone(copy) });
        }
        let newest = &newest.name;
        self.change_old_copies(volume, CopyRole::Kept);
        let message = format!(
            "volume {volume} {cause}. Its snapshots are kept: `rctl volume revert {newest}` returns to the last"
        );
        self.emit_for_volume(Action::Warn, volume, message);
    }

    /// Gives the volume the declared snapshot policy. Existing snapshots stay when the policy is removed.
    pub(super) fn set_snapshot_policy(&mut self, name: &VolumeName, declared: &VolumeSpec) {
        let Some(volume) = self.state.volumes.get(name) else { return };
        let spec =
            VolumeSpec { snapshots: declared.snapshots, no_snapshots: declared.no_snapshots, ..volume.spec.clone() };
        if spec == volume.spec {
            return;
        }
        self.put_volume(Volume { spec, missed_snapshots: None, ..Volume::clone(volume) });
        if declared.snapshots.is_none() {
            self.discard_expired_snapshots(name);
        }
    }

    /// Gives the stack's policy to the services of its file, for their anonymous volumes.
    pub(super) fn set_stack_snapshot_policy(&mut self, stack: &StackSpec) {
        for name in stack.services.keys() {
            let service = self.state.services.get(&ServiceId::new(stack.name.clone(), name.clone()));
            let Some(service) = service.filter(|service| service.snapshots != stack.snapshots).cloned() else {
                continue;
            };
            self.put_service(Service { snapshots: stack.snapshots, ..Service::clone(&service) });
            for volume in service.anonymous_volumes.keys() {
                self.set_missed_snapshots(volume, None);
                if stack.snapshots.is_none() {
                    self.discard_expired_snapshots(volume);
                }
            }
        }
    }

    pub(super) fn discard_expired_snapshots(&mut self, volume: &VolumeName) {
        for copy in self.state.volume_copies.clone().values().filter(|copy| copy.group.contains(volume)) {
            if !copy.is_default() {
                self.change_copy_role(&copy.name, CopyRole::Expired, CopyRole::Discarded);
            }
        }
    }
}
