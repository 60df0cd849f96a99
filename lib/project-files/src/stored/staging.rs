//! Creates a merge's new entries outside the files that containers see, so that one sync serves all of them.

use std::{
    collections::HashMap,
    fs::{self, File},
    io,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    time::SystemTime,
};

use super::INCOMING;
use crate::{
    listing::{Entry, join},
    sync_batch::SyncBatch,
};

/// The volume's directory [`INCOMING`]. Its entries have numbers as names.
pub(super) struct Staging<'a> {
    directory: PathBuf,
    /// The image's files.
    source: &'a Path,
    /// The synced copies of regular files, by their path in the mount.
    copies: HashMap<PathBuf, PathBuf>,
    entries: usize,
}

impl<'a> Staging<'a> {
    /// Replaces what an interrupted merge has left.
    pub(super) fn create(volume: &Path, source: &'a Path) -> io::Result<Self> {
        let directory = volume.join(INCOMING);
        roster_archive::remove::remove(File::open(volume)?, &directory)?;
        fs::create_dir(&directory)?;
        Ok(Self { directory, source, copies: HashMap::new(), entries: 0 })
    }

    /// Copies these regular files and syncs them. After a power failure, a truncated file would count as written by a
    /// container.
    pub(super) fn copy_files(&mut self, paths: &[&PathBuf]) -> io::Result<()> {
        let mut batch = SyncBatch::new(paths.len());
        for path in paths {
            let copy = self.next_path();
            let mut file = File::create_new(&copy)?;
            io::copy(&mut File::open(join(self.source, path))?, &mut file)?;
            // The kernel's own timestamps are coarse, so a container's first write might get the same one.
            file.set_modified(SystemTime::now())?;
            batch.add(file)?;
            self.copies.insert(path.to_path_buf(), copy);
        }
        batch.finish()
    }

    /// Returns the entry that is to be moved to `path`: a file's copy, or a new directory or symlink.
    pub(super) fn take(&mut self, path: &Path, entry: &Entry) -> io::Result<PathBuf> {
        if let Some(copy) = self.copies.remove(path) {
            return Ok(copy);
        }
        let staged = self.next_path();
        if entry.is_directory() {
            fs::create_dir(&staged)?;
        } else if entry.is_symlink() {
            symlink(fs::read_link(join(self.source, path))?, &staged)?;
        } else {
            return Err(io::Error::other(format!("{path:?} in the image is not a file, directory or symlink")));
        }
        Ok(staged)
    }

    fn next_path(&mut self) -> PathBuf {
        self.entries += 1;
        self.directory.join(self.entries.to_string())
    }

    pub(super) fn remove(self) -> io::Result<()> {
        fs::remove_dir_all(&self.directory)
    }
}
