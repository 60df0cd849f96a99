//! Makes the contents of many new files durable with one flush of the disk, instead of one for each file.

use std::{
    collections::{BTreeMap, btree_map},
    fs::File,
    io,
    os::unix::fs::MetadataExt,
};

/// Up to this many files are synced one by one, because syncing a file system also waits for other programs' writes.
const MAX_SINGLE_SYNCS: usize = 8;

pub(crate) struct SyncBatch {
    is_small: bool,
    /// One open file of each file system, by device number.
    file_systems: BTreeMap<u64, File>,
}

impl SyncBatch {
    /// `files` is the number of files that will be added.
    pub(crate) fn new(files: usize) -> Self {
        Self { is_small: files <= MAX_SINGLE_SYNCS, file_systems: BTreeMap::new() }
    }

    /// Adds a file that is completely written.
    pub(crate) fn add(&mut self, file: File) -> io::Result<()> {
        if self.is_small {
            return file.sync_data();
        }
        // macOS has no `syncfs`. Its `fsync` only passes the data to the disk, whose cache `finish` flushes.
        #[cfg(not(target_os = "linux"))]
        nix::unistd::fsync(&file)?;
        if let btree_map::Entry::Vacant(entry) = self.file_systems.entry(file.metadata()?.dev()) {
            entry.insert(file);
        }
        Ok(())
    }

    /// Returns once all added files are on disk.
    pub(crate) fn finish(self) -> io::Result<()> {
        for file in self.file_systems.values() {
            #[cfg(target_os = "linux")]
            nix::unistd::syncfs(file)?;
            #[cfg(not(target_os = "linux"))]
            file.sync_all()?;
        }
        Ok(())
    }
}
