//! The records of volumes' copies. A node is told to delete a copy only once the log has it as discarded.

use std::{collections::BTreeSet, sync::Arc};

use roster_model::{
    event::Action,
    id::{NodeId, Version, VolumeName},
    report::CopyRole,
};

use super::Edit;
use crate::state::{VolumeCopy, command::Refusal};

impl Edit<'_> {
    pub(super) fn put_copy(&mut self, copy: VolumeCopy) {
        self.changed = true;
        // A copy that is not renamed yet is part of the volume's identity on its node.
        self.refresh_assignments(&copy.of, &copy.node);
        self.state.volume_copies.insert(copy.name.clone(), Arc::new(copy));
    }

    pub(super) fn change_copy_role(&mut self, name: &VolumeName, from: CopyRole, to: CopyRole) {
        if let Some(copy) = self.state.volume_copies.get(name).filter(|copy| copy.role == from) {
            self.put_copy(VolumeCopy { role: to, ..VolumeCopy::clone(copy) });
        }
    }

    /// Gives all old copies of the volume another role.
    pub(super) fn change_old_copies(&mut self, volume: &VolumeName, to: CopyRole) {
        let names: Vec<VolumeName> = self.state.copies_of(volume).map(|copy| copy.name.clone()).collect();
        names.iter().for_each(|name| self.change_copy_role(name, CopyRole::Old, to));
    }

    /// Cancels the deletion of the copies from moves before a lost version. After the lost changes, any of them may
    /// have data that exists nowhere else.
    pub(super) fn keep_copies_before(&mut self, lost: Version) {
        let copies: Vec<_> = self.state.volume_copies.values().filter(|copy| copy.moved_by < lost).cloned().collect();
        for copy in copies {
            if copy.is_renamed && matches!(copy.role, CopyRole::Incoming | CopyRole::Discarded) {
                // It may be incomplete or gone. Without a record, whatever exists is listed as unknown data.
                self.state.volume_copies.remove(&copy.name);
            } else {
                self.change_copy_role(&copy.name, copy.role, CopyRole::Kept);
            }
        }
    }

    pub(super) fn discard_copies(&mut self, names: &BTreeSet<VolumeName>, expired: bool) -> Result<(), Refusal> {
        for name in names {
            let Some(copy) = self.state.volume_copies.get(name).cloned() else { continue };
            if copy.role == CopyRole::Discarded || expired && copy.role != CopyRole::Old {
                continue;
            }
            if self.state.move_of(&copy.of).is_some() {
                return Err(Refusal::VolumeMoving(copy.of.clone()));
            }
            self.change_copy_role(name, copy.role, CopyRole::Discarded);
            let stack = self.state.volumes.get(&copy.of).and_then(|volume| volume.stack.clone());
            self.emit_volume(Action::Remove, stack.as_ref(), || {
                format!("the copy {name} on {} is being deleted", copy.node)
            });
        }
        Ok(())
    }

    pub(super) fn note_copies(&mut self, renamed: &BTreeSet<VolumeName>, gone: &BTreeSet<VolumeName>) {
        for name in renamed {
            if let Some(copy) = self.state.volume_copies.get(name).filter(|copy| !copy.is_renamed) {
                self.put_copy(VolumeCopy { is_renamed: true, ..VolumeCopy::clone(copy) });
            }
        }
        for name in gone {
            if let Some(copy) = self.state.volume_copies.remove(name) {
                self.changed = true;
                self.refresh_assignments(&copy.of, &copy.node);
            }
        }
    }

    /// Forgets the copies on a node that is removed. If it joins again, they are listed as unknown data.
    pub(super) fn forget_copies_on(&mut self, node: &NodeId) {
        let copies: Vec<_> = self.state.volume_copies.values().filter(|copy| copy.node == *node).cloned().collect();
        for copy in copies {
            self.state.volume_copies.remove(&copy.name);
            if let Some(volume) = self.state.volumes.get(&copy.of).filter(|_| !copy.is_renamed).cloned() {
                self.abandon(&volume, node, Version(copy.epoch.0.saturating_add(1)));
            }
        }
    }
}
