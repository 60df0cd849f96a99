//! Which of the containers' versions a checkout has had. That tells an edit of such a file from an outdated version.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    fmt::Debug,
    io,
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

use serde::{Deserialize, Serialize};

use crate::listing::{Entry, join, key};

/// The version control of one source.
pub trait Repository: Debug {
    /// The file's recent versions on local branches, each with the Unix time of its commit.
    fn committed_versions(&self, path: &Path) -> io::Result<Vec<(Entry, u64)>>;
}

/// The versions that one checkout has fetched. Until they are applied, they are the base of its merges in either
/// direction. Without them, there are only more conflicts.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Fetched(BTreeMap<String, FetchedFile>);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FetchedFile {
    path: OsString,
    pub(crate) entry: Entry,
    /// The Unix time of the fetch.
    time: u64,
    /// The fingerprint in the stored directory's record at that time.
    recorded: Option<String>,
    /// The fingerprints of the versions that came before this one.
    earlier: BTreeSet<String>,
    /// The user chose the checkout's version instead.
    pub(crate) is_rejected: bool,
    is_applied: bool,
}

/// Why a checkout may replace a version that a container wrote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Replacement {
    /// The user has edited or rejected that version.
    Intended,
    /// A commit has that version.
    Recoverable,
}

/// The containers' versions that an apply has in common with the node, each with the record that it supersedes.
pub type AppliedVersions = BTreeMap<PathBuf, (Entry, Option<Entry>)>;

impl Fetched {
    pub fn has_unapplied(&self) -> bool {
        self.unapplied().next().is_some()
    }

    pub(crate) fn unapplied(&self) -> impl Iterator<Item = &FetchedFile> {
        self.0.values().filter(|file| !file.is_applied)
    }

    pub(crate) fn get(&self, path: &Path) -> Option<&FetchedFile> {
        self.0.get(&key(path))
    }

    /// `recorded` and `local` are the stored directory's record and the checkout's version before the fetch.
    pub(crate) fn insert(
        &mut self,
        path: &Path,
        entry: Entry,
        recorded: Option<&Entry>,
        local: Option<&Entry>,
    ) -> &mut FetchedFile {
        let mut earlier = BTreeSet::from_iter(recorded.into_iter().chain(local).map(|entry| entry.fingerprint.clone()));
        if let Some(previous) = self.0.remove(&key(path)) {
            earlier.extend(previous.earlier);
            earlier.insert(previous.entry.fingerprint);
        }
        self.0.entry(key(path)).or_insert(FetchedFile {
            path: path.into(),
            entry,
            time: UNIX_EPOCH.elapsed().unwrap_or_default().as_secs(),
            recorded: recorded.map(|entry| entry.fingerprint.clone()),
            earlier,
            is_rejected: false,
            is_applied: false,
        })
    }

    pub(crate) fn remove(&mut self, path: &Path) {
        self.0.remove(&key(path));
    }

    /// The files below a nested mount, with paths relative to it.
    pub fn inside(&self, mount: &Path) -> Self {
        let files = self.0.values().filter_map(|file| {
            let path = file.path().strip_prefix(mount).ok()?;
            Some((key(path), FetchedFile { path: path.into(), ..file.clone() }))
        });
        Self(files.collect())
    }

    /// The paths are relative to `mount`. A version that came another way, such as `rctl cp`, now counts as fetched.
    pub fn mark_applied(&mut self, mount: &Path, versions: &AppliedVersions) {
        for (path, (entry, superseded)) in versions {
            let path = join(mount, path);
            match self.0.get_mut(&key(&path)) {
                Some(file) if file.entry.has_same_content(entry) => file.is_applied = true,
                _ => self.insert(&path, entry.clone(), superseded.as_ref(), None).is_applied = true,
            }
        }
    }

    /// `None` if replacing the container's version `written` with `local` may lose work.
    pub(crate) fn replacement(
        &self,
        path: &Path,
        written: &Entry,
        local: &Entry,
        repository: &dyn Repository,
    ) -> io::Result<Option<Replacement>> {
        let committed = repository.committed_versions(path)?;
        if let Some(file) = self.get(path).filter(|file| file.entry.has_same_content(written)) {
            let is_outdated = file.earlier.contains(&local.fingerprint)
                || committed.iter().any(|(entry, time)| entry.has_same_content(local) && *time < file.time);
            if file.is_rejected || !is_outdated {
                return Ok(Some(Replacement::Intended));
            }
        }
        Ok(committed.iter().any(|(entry, _)| entry.has_same_content(written)).then_some(Replacement::Recoverable))
    }
}

impl FetchedFile {
    pub(crate) fn path(&self) -> &Path {
        self.path.as_ref()
    }

    /// False once an apply has merged this or another version.
    pub(crate) fn is_based_on(&self, recorded: Option<&Entry>) -> bool {
        !self.is_applied && self.recorded.as_ref() == recorded.map(|entry| &entry.fingerprint)
    }
}
