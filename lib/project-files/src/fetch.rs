//! Merges what containers wrote into a checkout.
//!
//! Guarantees: only the obsolete logs of a fetched database are deleted. Nothing is written outside the source, through a
//! symlink or into `.git`. Each file is replaced atomically. The stored directory does not change.

use std::{
    collections::BTreeSet,
    ffi::OsStr,
    fs::{File, Permissions},
    io::{self, Read, Seek},
    os::unix::{ffi::OsStrExt, fs::PermissionsExt},
    path::{Path, PathBuf},
};

use nix::{
    fcntl::{OFlag, openat, renameat},
    sys::stat::{Mode, mkdirat},
    unistd::{UnlinkatFlags, symlinkat, unlinkat},
};
use roster_archive::fd;

use crate::{
    error::Error,
    history::{Fetched, FetchedFile, Repository},
    listing::{Entry, Listing, Record, Records},
    merge::{Action, Actions, Merge, database_siblings, is_database_log},
    remote::Remote,
    tree::Tree,
};

/// What becomes of a file that both sides have changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnConflict {
    Stop,
    Overwrite,
    KeepLocal,
}

/// What containers have written at and below `paths`. `skipped` selects the entries that are neither fetched nor entered.
pub async fn written_files<E: From<Error>>(
    remote: &Remote<'_>,
    mut paths: BTreeSet<PathBuf>,
    skipped: impl Fn(&Listing) -> Result<BTreeSet<PathBuf>, E>,
) -> Result<Listing, E> {
    let mut written = Listing::new();
    while !paths.is_empty() {
        let mut found = remote.scan(&std::mem::take(&mut paths)).await?;
        found.retain(|path, entry| !entry.is_special() && !is_in_repository(path) && !written.contains_key(path));
        let skipped = skipped(&found)?;
        for (path, entry) in found.into_iter().filter(|(path, _)| !skipped.contains(path)) {
            paths.extend(entry.is_directory().then(|| path.clone()));
            written.insert(path, entry);
        }
    }
    Ok(written)
}

/// Whether the path leads through `.git`. The file systems of macOS ignore case, and some invisible characters.
pub fn is_in_repository(path: &Path) -> bool {
    let is_visible = |c: &char| !matches!(c, '\u{200c}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{206a}'..='\u{206f}' | '\u{feff}');
    path.iter()
        .any(|name| String::from_iter(name.to_string_lossy().chars().filter(is_visible)).eq_ignore_ascii_case(".git"))
}

#[derive(Debug)]
pub struct Fetch {
    /// Each is [`Action::Add`], [`Action::Replace`], [`Action::Delete`] or [`Action::Conflict`].
    pub actions: Actions,
    /// The container's versions that the next apply may overwrite.
    pub rejected: Listing,
    directories: Listing,
    recorded: Listing,
    local: Listing,
}

impl Fetch {
    /// `written` is from [`written_files`].
    pub async fn plan(
        written: Listing,
        checkout: &Tree,
        remote: &Remote<'_>,
        fetched: &Fetched,
        repository: &dyn Repository,
        on_conflict: OnConflict,
    ) -> Result<Self, Error> {
        let (directories, mut wanted): (Listing, Listing) =
            written.into_iter().partition(|(_, entry)| entry.is_directory());
        let local = checkout.entries(&Merge::new(&Records::new(), &wanted).paths_to_read())?;
        let mut paths = BTreeSet::from_iter(wanted.keys().cloned());
        paths.extend(wanted.keys().flat_map(|path| database_siblings(path)).filter(|path| local.contains_key(path)));
        let records = remote.recorded(&paths).await?;
        let recorded = Listing::from_iter(records.iter().map(|(path, record)| (path.clone(), record.entry.clone())));
        // Only the files that both sides have must be read for the comparison.
        paths.retain(|path| local.contains_key(path));
        wanted.retain(|path, _| !paths.contains(path));
        let mut base = Records::new();
        let on_node = remote.inspect(&paths).await?;
        // A log that the node once had, and has deleted since, would corrupt the newer database.
        for path in paths.iter().filter(|path| is_database_log(path) && !on_node.contains_key(*path)) {
            let common = common_version(&local[path], recorded.get(path), fetched.get(path));
            let common = common.filter(|entry| !entry.is_directory());
            base.extend(common.map(|entry| (path.clone(), Record::new(entry.clone()))));
        }
        for (path, theirs) in on_node {
            let Some(ours) = local.get(&path).filter(|_| paths.contains(&path) && !theirs.is_directory()) else {
                continue;
            };
            let mut common = common_version(ours, recorded.get(&path), fetched.get(&path));
            let is_written =
                records.get(&path).is_none_or(|record| record.is_kept || !record.entry.has_same_content(&theirs));
            // What an apply refuses to replace must be a conflict here too, so that the user can decide it.
            if is_written
                && common.is_some_and(|common| common.has_same_content(&theirs))
                && !ours.has_same_content(&theirs)
                && fetched.replacement(&path, &theirs, ours, repository)?.is_none()
            {
                common = None;
            }
            let is_changed = common.is_none_or(|common| !common.has_same_content(&theirs));
            let is_overwritten = on_conflict == OnConflict::Overwrite && is_changed && !ours.is_directory();
            let common = if is_overwritten || ours.has_same_content(&theirs) { Some(ours) } else { common };
            let common = common.filter(|entry| !entry.is_directory());
            base.extend(common.map(|entry| (path.clone(), Record::new(entry.clone()))));
            wanted.insert(path, theirs);
        }
        let (mut actions, mut rejected) = (Actions::new(), Listing::new());
        let merged = Merge::new(&base, &wanted).actions(&local);
        let is_fetched = |path: &PathBuf| matches!(merged.get(path), Some(Action::Add | Action::Replace));
        for (path, action) in merged.clone() {
            match action {
                Action::Delete if database_siblings(&path).iter().any(is_fetched) => _ = actions.insert(path, action),
                Action::Conflict if on_conflict == OnConflict::KeepLocal && local.contains_key(&path) => {
                    rejected.insert(path.clone(), wanted[&path].clone());
                }
                Action::Add | Action::Replace | Action::Conflict => _ = actions.insert(path, action),
                Action::SetMode | Action::Adopt | Action::Delete | Action::Forget => {}
            }
        }
        Ok(Self { actions, rejected, directories, recorded, local })
    }

    pub fn conflicts(&self) -> impl Iterator<Item = &PathBuf> {
        self.actions.iter().filter(|(_, action)| **action == Action::Conflict).map(|(path, _)| path)
    }

    /// Writes all files but the conflicts. After an error, `fetched` has those that were written.
    pub async fn carry_out(&self, checkout: &Tree, remote: &Remote<'_>, fetched: &mut Fetched) -> Result<(), Error> {
        for (path, entry) in &self.rejected {
            fetched.insert(path, entry.clone(), self.recorded.get(path), None).is_rejected = true;
        }
        for (path, _) in self.actions.iter().filter(|(_, action)| **action == Action::Delete) {
            self.delete(path, checkout).map_err(|source| Error::Fetch { path: path.clone(), source })?;
            fetched.remove(path);
        }
        for (path, _) in self.actions.iter().filter(|(_, action)| matches!(action, Action::Add | Action::Replace)) {
            match self.write(path, checkout, remote).await {
                Ok(Some(entry)) => _ = fetched.insert(path, entry, self.recorded.get(path), self.local.get(path)),
                Ok(None) => {}
                Err(Error::Io(source)) => return Err(Error::Fetch { path: path.clone(), source }),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn require_unchanged(&self, path: &Path, checkout: &Tree) -> io::Result<()> {
        if checkout.entry(path)?.as_ref() != self.local.get(path) {
            return Err(io::Error::other("it has changed in the checkout meanwhile"));
        }
        Ok(())
    }

    fn delete(&self, path: &Path, checkout: &Tree) -> io::Result<()> {
        self.require_unchanged(path, checkout)?;
        let (directory, name) = checkout.parent(path)?;
        Ok(unlinkat(&directory, &name, UnlinkatFlags::NoRemoveDir)?)
    }

    /// `None` if a container has deleted the file meanwhile.
    async fn write(&self, path: &Path, checkout: &Tree, remote: &Remote<'_>) -> Result<Option<Entry>, Error> {
        self.create_directories(path, checkout)?;
        let (directory, name) = checkout.parent(path)?;
        let mut incoming = Incoming::create(&directory)?;
        let Some(theirs) = remote.read(path, &mut incoming.file).await? else { return Ok(None) };
        self.require_unchanged(path, checkout)?;
        let ours = self.local.get(path);
        let mode = ours.filter(|entry| !entry.is_symlink()).map_or(theirs.mode & 0o777 | 0o400, |entry| entry.mode);
        incoming.finish(&name, theirs.is_symlink(), mode)?;
        Ok(checkout.entry(path)?)
    }

    /// New directories get the modes that they have on the node, so that the next apply does not change those.
    fn create_directories(&self, path: &Path, checkout: &Tree) -> io::Result<()> {
        for ancestor in Vec::from_iter(path.ancestors()).into_iter().rev() {
            if let Some(entry) = self.directories.get(ancestor)
                && checkout.find(ancestor)?.is_none()
            {
                let (parent, name) = checkout.parent(ancestor)?;
                mkdirat(&parent, &name, Mode::S_IRWXU)?;
                let permissions = Permissions::from_mode(entry.mode & 0o777 | 0o700);
                fd::open_dir_at(&parent, name.as_os_str())?.set_permissions(permissions)?;
            }
        }
        Ok(())
    }
}

/// The last version that both sides have had.
fn common_version<'a>(
    ours: &Entry,
    recorded: Option<&'a Entry>,
    fetched: Option<&'a FetchedFile>,
) -> Option<&'a Entry> {
    let is_restored = recorded.is_some_and(|entry| entry.has_same_content(ours));
    match fetched {
        Some(file) if file.is_based_on(recorded) && (file.is_rejected || !is_restored) => Some(&file.entry),
        _ => recorded,
    }
}

/// A temporary file, which is removed unless it is finished.
struct Incoming<'a> {
    directory: &'a File,
    name: PathBuf,
    file: File,
}

impl<'a> Incoming<'a> {
    fn create(directory: &'a File) -> io::Result<Self> {
        let name = PathBuf::from(format!(".rctl-fetch-{}", std::process::id()));
        let flags = OFlag::O_RDWR | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_CLOEXEC;
        let file = openat(directory, &name, flags, Mode::S_IRUSR | Mode::S_IWUSR)?.into();
        Ok(Self { directory, name, file })
    }

    fn finish(mut self, name: &Path, is_symlink: bool, mode: u32) -> io::Result<()> {
        if is_symlink {
            let mut target = Vec::new();
            self.file.rewind()?;
            self.file.read_to_end(&mut target)?;
            unlinkat(self.directory, &self.name, UnlinkatFlags::NoRemoveDir)?;
            symlinkat(OsStr::from_bytes(&target), self.directory, &self.name)?;
        } else {
            self.file.set_permissions(Permissions::from_mode(mode))?;
            // After a power failure, the next apply would take a truncated file for an edit.
            self.file.sync_data()?;
        }
        Ok(renameat(self.directory, &self.name, self.directory, name)?)
    }
}

impl Drop for Incoming<'_> {
    fn drop(&mut self) {
        // A finished file no longer has this name.
        _ = unlinkat(self.directory, &self.name, UnlinkatFlags::NoRemoveDir);
    }
}
