//! The temporary copies from which a backup is read. The cluster has no record of them: they exist only while a request
//! of the leader holds them, so that a backup leaves nothing behind, however it ends.

use std::{fs, io, sync::Arc};

use parking_lot::Mutex;
use roster_model::id::VolumeName;

use super::Volumes;
use crate::linux::trash::Trash;

/// The copies may be written and read until this is dropped.
#[derive(Debug)]
pub struct HeldCopies {
    _locks: Vec<Arc<Mutex<()>>>,
}

impl Volumes {
    pub(in crate::linux) fn hold_backup_copies(&self, names: &[VolumeName]) -> HeldCopies {
        HeldCopies { _locks: names.iter().map(|name| self.held.of(name)).collect() }
    }

    /// Removes the copies that are not held. A failure is only logged, because the next backup tries again. Blocks.
    pub(in crate::linux) fn remove_backup_copies(&self, trash: &Trash) {
        let remove = || -> io::Result<()> {
            for entry in fs::read_dir(&self.dir)? {
                let name = entry?.file_name().into_string().ok().and_then(|name| VolumeName::new(name).ok());
                if let Some(name) = name.filter(|name| name.is_of_backup() && !self.held.is_in_use(name)) {
                    // The receiver of a cancelled transfer may still be writing.
                    self.imports.running.with(&name, || trash.take(&self.home(&name)))?;
                }
            }
            Ok(())
        };
        if self.dir.exists()
            && let Err(error) = remove()
        {
            tracing::warn!(%error, "cannot remove the temporary copies of a backup");
        }
    }
}
