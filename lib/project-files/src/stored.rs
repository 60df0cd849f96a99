//! A stored directory on a node. The caller keeps two changes from running at once.
//!
//! Guarantees: the next merge completes or undoes one that was interrupted. A merge keeps what it replaces of a
//! container's work.
//!
//! ```text
//! VOLUME/files       what containers mount, or a path inside it
//! VOLUME/sent.json   the files as they were last merged
//! VOLUME/incoming    the files that a merge is about to move into place
//! VOLUME/replaced    for the time of each merge, the containers' versions that it has replaced
//! ```

mod interrupted;
mod replaced;
mod scan;
mod staging;

use std::{
    collections::{BTreeSet, HashSet},
    ffi::OsStr,
    fs::{self, File, Permissions},
    io,
    os::unix::fs::{MetadataExt, PermissionsExt, fchown, lchown},
    path::{Path, PathBuf},
};

use jiff::Timestamp;
use nix::{
    errno::Errno,
    fcntl::{AT_FDCWD, OFlag, renameat},
    sys::stat::{SFlag, lstat},
    unistd::{UnlinkatFlags, syncfs, unlinkat},
};
use roster_archive::fd;
use roster_model::spec::sent_files::{ONE_OFF_PREFIX, STORED_ENTRY, VolumeFiles};

use self::staging::Staging;
use crate::{
    listing::{Entry, Listing, Record, Records, has_content, join, key},
    manifest::{self, Manifest},
    merge::{Action, Actions, Merge},
    tree::Tree,
};

pub use crate::manifest::FILE as MANIFEST;

pub const INCOMING: &str = "incoming";

/// The part of a stored directory that one mount shows. Paths are relative to that.
#[derive(Debug)]
pub struct StoredDirectory {
    volume: PathBuf,
    subpath: PathBuf,
    tree: Tree,
    manifest: Manifest,
    /// Names the versions that a merge replaces.
    opened: Timestamp,
}

/// Whether the volume is a stored directory with exactly the files that images have provided.
pub fn is_as_sent(volume: &Path) -> io::Result<bool> {
    Ok(volume.join(manifest::FILE).try_exists()?
        && StoredDirectory::open(volume, STORED_ENTRY.as_ref())?.is_as_sent()?)
}

impl StoredDirectory {
    pub fn open(volume: &Path, subpath: &Path) -> io::Result<Self> {
        let (tree, mut manifest) = (Tree::open(volume, subpath)?, Manifest::read(volume)?);
        interrupted::record_finished(&mut manifest, volume)?;
        Ok(Self { volume: volume.to_owned(), subpath: subpath.to_owned(), tree, manifest, opened: Timestamp::now() })
    }

    /// Empty if a container has deleted the mount's source, so that a merge restores it.
    pub(crate) fn records(&self) -> io::Result<Records> {
        if self.exists()? { self.manifest.records(&self.subpath) } else { Ok(Records::new()) }
    }

    fn exists(&self) -> io::Result<bool> {
        Ok(self.tree.find(Path::new(""))?.is_some())
    }

    pub(crate) fn recorded(&self, path: &Path) -> Option<Record> {
        let file = self.manifest.get(&join(&self.subpath, path))?;
        Some(Record { is_kept: file.is_kept, ..Record::new(file.entry()) })
    }

    /// Each service with the image that it last merged.
    pub(crate) fn merged_images(&self) -> impl Iterator<Item = (String, String)> {
        self.manifest.images.iter().filter_map(|(key, image)| {
            let (service, subpath) = key.split_once(' ')?;
            (subpath == self.subpath.to_string_lossy()).then(|| (service.to_owned(), image.clone()))
        })
    }

    /// Whether the last merge has left files out, because of a conflict or an interruption.
    pub(crate) fn is_incomplete(&self) -> bool {
        self.manifest.is_merging || self.manifest.conflicted.contains(&key(&self.subpath))
    }

    /// Records that a checkout has these versions, and that no merge may delete or replace them.
    pub(crate) fn keep(mut self, files: &Listing) -> io::Result<()> {
        for (path, entry) in files {
            self.manifest.insert(&join(&self.subpath, path), entry, true);
        }
        self.manifest.write(&self.volume)
    }

    /// Lets a merge replace kept files with these versions. If their apply fails, the files stay protected from others.
    pub(crate) fn allow(mut self, successors: Listing) -> io::Result<()> {
        for (path, entry) in successors {
            if let Some(file) = self.manifest.get_mut(&join(&self.subpath, &path)) {
                file.successor = Some(entry.fingerprint);
            }
        }
        self.manifest.write(&self.volume)
    }

    /// Records the directories in which Git tracks nothing, because a rollback has no checkout.
    pub(crate) fn set_untracked(mut self, directories: &BTreeSet<PathBuf>) -> io::Result<()> {
        if self.manifest.untracked(&self.subpath)? == *directories {
            return Ok(());
        }
        self.manifest.set_untracked(&self.subpath, directories);
        self.manifest.write(&self.volume)
    }

    /// Those of the files that a merge would not update.
    pub fn conflicts(&self, wanted: &Listing) -> io::Result<Vec<PathBuf>> {
        // The listing may be partial, so a path that it lacks counts as removed only below a replaced directory.
        let mut base = self.records()?;
        for (path, record) in &mut base {
            let mut ancestors = path.ancestors().filter_map(|ancestor| wanted.get(ancestor));
            record.is_of_nested_mount = ancestors.all(Entry::is_directory);
        }
        Ok(conflicts(self.actions(&base, wanted)?))
    }

    fn actions(&self, base: &Records, wanted: &Listing) -> io::Result<Actions> {
        let untracked = self.manifest.untracked(&self.subpath)?;
        let merge = Merge::new(base, wanted).with_untracked(&untracked);
        let mut current = self.scan(&merge.directories_to_list())?;
        if self.exists()? {
            current.extend(self.tree.entries(&merge.paths_to_read())?);
        }
        Ok(merge.actions(&current))
    }

    /// Merges the image's files, which are at `source`, unless the service has already done so. Returns the conflicts.
    pub fn merge(mut self, files: &VolumeFiles, source: &Path) -> io::Result<Vec<PathBuf>> {
        let mount = format!("{} {}", files.service, self.subpath.display());
        if self.manifest.images.get(&mount) == Some(&files.image) && !self.manifest.is_merging && self.exists()? {
            return Ok(Vec::new());
        }
        let (image, name) = source.parent().zip(source.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
        let wanted = Tree::open(image, name.as_ref())?.list()?;
        let mut actions = self.actions(&self.records()?, &wanted)?;
        // After an interruption, files with the wanted content are from the earlier merge, and not from a container.
        let was_interrupted = std::mem::replace(&mut self.manifest.is_merging, true);
        for (path, _) in actions.iter().filter(|(_, action)| **action == Action::Adopt) {
            self.adopt(path, &wanted[path], source, !was_interrupted)?;
        }
        if was_interrupted {
            actions = self.actions(&self.records()?, &wanted)?;
        }
        interrupted::record_pending(&mut self.manifest, &self.subpath, &actions, &wanted);
        self.manifest.write(&self.volume)?;
        self.carry_out(&actions, &wanted, source)?;
        self.record_provider(&wanted)?;
        // A one-off task does not restart, so its key is needed only while its files are the latest.
        let suffix = format!(" {}", self.subpath.display());
        self.manifest.images.retain(|key, _| !(key.starts_with(ONE_OFF_PREFIX) && key.ends_with(&suffix)));
        self.manifest.images.insert(mount, files.image.clone());
        let conflicts = conflicts(actions);
        self.manifest.conflicted.remove(&key(&self.subpath));
        self.manifest.conflicted.extend(conflicts.first().map(|_| key(&self.subpath)));
        self.manifest.is_merging = false;
        self.manifest.pending.clear();
        // The files go first: a file that the manifest has but the disk lacks would count as deleted by a container.
        syncfs(File::open(&self.volume)?)?;
        self.manifest.write(&self.volume)?;
        Ok(conflicts)
    }

    fn carry_out(&mut self, actions: &Actions, wanted: &Listing, source: &Path) -> io::Result<()> {
        for (path, action) in actions.iter().rev() {
            if *action == Action::Delete {
                self.delete(path)?;
            }
        }
        let mut staging = Staging::create(&self.volume, source)?;
        let written = self.write_all(actions, wanted, source, &mut staging);
        // The copies are removed after an error too, because they may have filled the disk.
        written.and(staging.remove())
    }

    /// Carries out the actions that remain after the deletions.
    fn write_all(
        &mut self,
        actions: &Actions,
        wanted: &Listing,
        source: &Path,
        staging: &mut Staging<'_>,
    ) -> io::Result<()> {
        let written = actions.iter().filter(|(_, action)| matches!(action, Action::Add | Action::Replace));
        let files = written.map(|(path, _)| path).filter(|path| wanted[*path].is_regular_file());
        staging.copy_files(&Vec::from_iter(files))?;
        for (path, action) in actions {
            let in_volume = join(&self.subpath, path);
            match action {
                Action::Add | Action::Replace => self.write(path, &wanted[path], source, staging)?,
                Action::SetMode => {
                    self.set_mode(path, &wanted[path])?;
                    self.manifest.set_mode(&in_volume, &wanted[path]);
                }
                Action::Delete | Action::Forget => self.manifest.remove(&in_volume),
                Action::Adopt | Action::Conflict => {}
            }
        }
        Ok(())
    }

    /// Records which files this mount provides. Those that an empty source has left are in no deployed image.
    fn record_provider(&mut self, wanted: &Listing) -> io::Result<()> {
        let (depth, is_empty) = (self.subpath.iter().count(), !has_content(wanted));
        if !self.exists()? {
            return Ok(());
        }
        // Looking up bytes is much faster than comparing paths.
        let provided: HashSet<&OsStr> = wanted.keys().map(|path| path.as_os_str()).collect();
        self.manifest.update_files(&self.subpath, |path, file| {
            if provided.contains(path.as_os_str()) {
                file.depth = Some(file.depth.map_or(depth, |earlier| earlier.min(depth)));
            } else if is_empty && file.depth.is_none_or(|provider| provider == depth) && !file.entry().is_directory() {
                file.is_kept = true;
            }
        })
    }

    fn adopt(&mut self, path: &Path, entry: &Entry, source: &Path, is_written: bool) -> io::Result<()> {
        // Roster creates the parents of a nested mount as root.
        if let Some(node) = self.tree.find(path)?.filter(|node| node.is_dir() && node.stat.st_uid == 0) {
            let (uid, gid) = self.new_owner(path, source)?;
            fchown(node.open(OFlag::O_DIRECTORY)?, Some(uid), Some(gid))?;
        }
        // A database may insist on the mode that it has given to its directory, of which a checkout has nothing.
        if !entry.is_directory() || entry.mode != 0o755 {
            self.set_mode(path, entry)?;
        }
        self.manifest.insert(&join(&self.subpath, path), entry, is_written && !entry.is_directory());
        Ok(())
    }

    /// Does nothing if a container has deleted the file, or replaced it with one of another type.
    fn set_mode(&self, path: &Path, entry: &Entry) -> io::Result<()> {
        let expected = if entry.is_directory() { SFlag::S_IFDIR } else { SFlag::S_IFREG };
        match self.tree.find(path)?.filter(|node| fd::file_type(&node.stat) == expected) {
            Some(node) => node.open(OFlag::empty())?.set_permissions(Permissions::from_mode(entry.mode)),
            None => Ok(()),
        }
    }

    fn delete(&self, path: &Path) -> io::Result<()> {
        let Some(node) = self.tree.find(path)? else { return Ok(()) };
        // A container that has a deleted directory mounted can no longer write to it.
        if node.is_dir() && self.manifest.mounts().any(|mount| mount == join(&self.subpath, path)) {
            return Ok(());
        }
        self.keep_if_written(path)?;
        let (parent, name) = self.tree.parent(path)?;
        let flag = if node.is_dir() { UnlinkatFlags::RemoveDir } else { UnlinkatFlags::NoRemoveDir };
        match unlinkat(parent, &name, flag) {
            Err(Errno::ENOTEMPTY | Errno::EBUSY | Errno::ENOENT) => Ok(()),
            result => Ok(result?),
        }
    }

    /// A new file gets the owner of its directory, because many entrypoints give all files to the user that they run as.
    /// One that has another owner than its directory in the checkout was given that owner on purpose.
    fn new_owner(&self, path: &Path, source: &Path) -> io::Result<(u32, u32)> {
        let owner = |path| fs::symlink_metadata(join(source, path)).map(|metadata| (metadata.uid(), metadata.gid()));
        let original = owner(path)?;
        if let Some(parent) = path.parent()
            && owner(parent)? == original
            && let Some(directory) = self.tree.find(parent)?
        {
            return Ok((directory.stat.st_uid, directory.stat.st_gid));
        }
        Ok(original)
    }

    /// Creates or replaces one file or directory. A replacement keeps the owner.
    fn write(&mut self, path: &Path, entry: &Entry, source: &Path, staging: &mut Staging<'_>) -> io::Result<()> {
        if let Some(parent) = path.parent()
            && self.tree.find(parent)?.is_none()
        {
            // A container has deleted the directory.
            let mode = fs::symlink_metadata(join(source, parent))?.mode() & 0o7777;
            self.write(parent, &Entry::directory(mode), source, staging)?;
        }
        let incoming = staging.take(path, entry)?;
        let replaced = self.tree.find(path)?;
        let (uid, gid) = match &replaced {
            Some(node) => (node.stat.st_uid, node.stat.st_gid),
            None => self.new_owner(path, source)?,
        };
        lchown(&incoming, Some(uid), Some(gid))?;
        if !entry.is_symlink() {
            fs::set_permissions(&incoming, Permissions::from_mode(entry.mode))?;
        }
        let (stamp, (parent, name)) = (manifest::stamp(&lstat(&incoming)?), self.tree.parent(path)?);
        self.keep_if_written(path)?;
        match replaced {
            Some(node) if node.is_dir() => unlinkat(&parent, &name, UnlinkatFlags::RemoveDir)?,
            Some(_) if entry.is_directory() => unlinkat(&parent, &name, UnlinkatFlags::NoRemoveDir)?,
            _ => {}
        }
        renameat(AT_FDCWD, &incoming, &parent, &name)?;
        let in_volume = join(&self.subpath, path);
        self.manifest.insert(&in_volume, entry, false);
        if let Some(file) = self.manifest.get_mut(&in_volume) {
            file.stamp = Some(stamp);
        }
        Ok(())
    }
}

fn conflicts(actions: Actions) -> Vec<PathBuf> {
    actions.into_iter().filter(|(_, action)| *action == Action::Conflict).map(|(path, _)| path).collect()
}
