//! Merges what containers wrote into a checkout.
//!
//! Guarantees: only the obsolete logs of a fetched database are deleted. Nothing is written outside the source, through a
//! symlink or into `.git`. Each file is replaced atomically, and all fetched files had their contents at one moment.
//! The stored directory does not change.

pub mod abandoned;
mod incoming;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use nix::{
    sys::stat::{Mode, mkdirat},
    unistd::{UnlinkatFlags, unlinkat},
};
use roster_archive::fd;

use self::incoming::Incoming;
use crate::{
    error::Error,
    history::{Fetched, FetchedFile, Repository},
    listing::{Entry, Listing, Record, Records},
    merge::{Action, Actions, Merge, database, database_siblings},
    remote::Remote,
    tree::Tree,
};

/// The directory of a project into which replaced versions are fetched.
pub const REPLACED_DIRECTORY: &str = ".rctl-replaced";
pub(crate) const INCOMING_PREFIX: &str = ".rctl-fetch-";

/// What becomes of a file that both sides have changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnConflict {
    Stop,
    Overwrite,
    KeepLocal,
}

/// What containers have written at and below `paths`. `skipped` selects the entries that are neither fetched nor entered.
/// A database's logs are fetched or skipped together with it.
pub async fn written_files<E: From<Error>>(
    remote: &Remote<'_>,
    mut paths: BTreeSet<PathBuf>,
    skipped: impl Fn(&Listing) -> Result<BTreeSet<PathBuf>, E>,
) -> Result<Listing, E> {
    let mut written = Listing::new();
    paths.extend(Vec::from_iter(paths.iter().flat_map(|path| database_siblings(path))));
    while !paths.is_empty() {
        let mut found = remote.scan(&std::mem::take(&mut paths)).await?;
        found.retain(|path, entry| !entry.is_special() && !is_in_repository(path) && !written.contains_key(path));
        let skipped = skipped(&found)?;
        for (path, entry) in &found {
            let main = database(path);
            let is_log = !entry.is_directory() && found.get(&main).is_some_and(|main| !main.is_directory());
            if !skipped.contains(if is_log { &main } else { path }) {
                paths.extend(entry.is_directory().then(|| path.clone()));
                written.insert(path.clone(), entry.clone());
            }
        }
    }
    Ok(written)
}

/// Copies the node's file to `path` in the project's [`REPLACED_DIRECTORY`], unless that exists.
pub async fn save_replaced(remote: &Remote<'_>, from: &Path, project: &Path, path: &Path) -> Result<(), Error> {
    let tree = Tree::open(project, REPLACED_DIRECTORY.as_ref())?;
    if tree.find(path)?.is_none() {
        let mut incoming = Incoming::new(&tree);
        let received = incoming.receive(remote, [(from.to_owned(), path.to_owned())].into(), &Listing::new()).await?;
        if received.is_empty() {
            return Err(unwritable(from)(io::Error::other("it has just been deleted")));
        }
        incoming.rename(path)?;
        fs::write(project.join(REPLACED_DIRECTORY).join(".gitignore"), "*\n")?;
    }
    Ok(())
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
        for path in paths.iter().filter(|path| database(path) != **path && !on_node.contains_key(*path)) {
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
                && !fetched.has_seen(&path, &theirs, ours)
                && !repository.committed_versions(&path)?.contains(&theirs.fingerprint)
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

    /// Leaves these local files alone, and lets the next apply send them over whatever a container has made of them.
    pub async fn keep_local(
        &mut self,
        paths: &BTreeSet<PathBuf>,
        checkout: &Tree,
        remote: &Remote<'_>,
    ) -> Result<(), Error> {
        let mut local = checkout.entries(paths)?;
        local.retain(|_, entry| !entry.is_directory());
        self.actions.retain(|path, _| !local.contains_key(path) && !local.contains_key(&database(path)));
        let paths = local.keys().cloned().collect();
        let (on_node, records) = (remote.inspect(&paths).await?, remote.recorded(&paths).await?);
        for (path, ours) in local {
            let theirs = on_node.get(&path).cloned().unwrap_or_else(Entry::deleted);
            let is_written = match records.get(&path) {
                Some(record) => record.is_kept || !record.entry.has_same_content(&theirs),
                None => on_node.contains_key(&path),
            };
            if theirs.is_directory() {
                self.actions.insert(path, Action::Conflict);
            } else if is_written && !ours.has_same_content(&theirs) {
                self.recorded.extend(records.get(&path).map(|record| (path.clone(), record.entry.clone())));
                self.rejected.insert(path, theirs);
            }
        }
        Ok(())
    }

    pub fn conflicts(&self) -> impl Iterator<Item = &PathBuf> {
        self.actions.iter().filter(|(_, action)| **action == Action::Conflict).map(|(path, _)| path)
    }

    /// Writes all files but the conflicts. Returns those that are skipped, because a container changed them or their
    /// database meanwhile, and removes their actions. After an error, `fetched` has those that were written.
    pub async fn carry_out(
        &mut self,
        checkout: &Tree,
        remote: &Remote<'_>,
        fetched: &mut Fetched,
    ) -> Result<Vec<PathBuf>, Error> {
        let mut destinations = BTreeMap::new();
        let mut parents = BTreeSet::new();
        for (path, _) in self.actions.iter().filter(|(_, action)| matches!(action, Action::Add | Action::Replace)) {
            if parents.insert(path.parent()) {
                self.create_directories(path, checkout).map_err(unwritable(path))?;
            }
            destinations.insert(path.clone(), path.clone());
        }
        let mut received = Listing::from_iter(destinations.keys().map(|path| (path.clone(), Entry::deleted())));
        let mut incoming = Incoming::new(checkout);
        received.extend(incoming.receive(remote, destinations, &self.local).await?);
        let changed = self.changed_databases(&received, remote).await?;
        let skipped = Vec::from_iter(self.actions.keys().filter(|path| changed.contains(&database(path))).cloned());
        self.actions.retain(|path, _| !changed.contains(&database(path)));
        for (path, entry) in &self.rejected {
            fetched.insert(path, entry.clone(), self.recorded.get(path)).is_rejected = true;
        }
        for (path, _) in self.actions.iter().filter(|(_, action)| **action == Action::Delete) {
            self.delete(path, checkout).map_err(unwritable(path))?;
            fetched.remove(path);
        }
        for (path, entry) in received.into_iter().filter(|(path, _)| self.actions.contains_key(path)) {
            self.require_unchanged(&path, checkout).and_then(|()| incoming.rename(&path)).map_err(unwritable(&path))?;
            fetched.insert(&path, entry, self.recorded.get(&path));
        }
        Ok(skipped)
    }

    /// Reads the files a second time. Those that are the same had these contents at the moment between the two reads.
    /// The other files of their databases are read at that moment, and must be absent or equal the checkout's.
    async fn changed_databases(&self, received: &Listing, remote: &Remote<'_>) -> Result<BTreeSet<PathBuf>, Error> {
        let paths = BTreeSet::from_iter(received.keys().cloned());
        let siblings = &BTreeSet::from_iter(paths.iter().flat_map(|path| database_siblings(path))) - &paths;
        let mut changed = BTreeSet::new();
        for (path, found) in remote.inspect(&siblings).await? {
            if !found.is_directory() && !self.local.get(&path).is_some_and(|local| local.has_same_content(&found)) {
                changed.insert(database(&path));
            }
        }
        let current = remote.inspect(&paths).await?;
        for (path, entry) in received {
            if !current.get(path).is_some_and(|found| found.has_same_content(entry)) {
                changed.insert(database(path));
            }
        }
        Ok(changed)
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

fn unwritable(path: &Path) -> impl Fn(io::Error) -> Error {
    move |source| Error::Fetch { path: path.to_owned(), source }
}
