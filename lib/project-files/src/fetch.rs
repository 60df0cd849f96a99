//! Merges what containers wrote into a checkout.
//!
//! Guarantees: nothing is deleted, and nothing is written outside the source, through a symlink or into `.git`. Each file
//! is replaced atomically. The stored directory does not change.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::{OsStr, OsString},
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
use serde::{Deserialize, Serialize};

use crate::{
    error::Error,
    listing::{Entry, Listing, Record, Records, key},
    merge::{Action, Actions, Merge, database_siblings},
    remote::Remote,
    tree::Tree,
};

/// The versions that one checkout has fetched since its last apply. They are the base of its next merge in either
/// direction. Without them, there are only more conflicts.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Fetched(BTreeMap<String, FetchedFile>);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FetchedFile {
    path: OsString,
    pub(crate) entry: Entry,
    /// The fingerprint in the stored directory's record at that time.
    recorded: Option<String>,
    /// The user chose the checkout's version instead.
    pub(crate) is_rejected: bool,
}

impl Fetched {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn files(&self) -> impl Iterator<Item = &FetchedFile> {
        self.0.values()
    }

    fn get(&self, path: &Path) -> Option<&FetchedFile> {
        self.0.get(&key(path))
    }

    fn insert(&mut self, path: &Path, entry: Entry, recorded: &Listing, is_rejected: bool) {
        let recorded = recorded.get(path).map(|entry| entry.fingerprint.clone());
        let file = FetchedFile { path: path.into(), entry, recorded, is_rejected };
        self.0.insert(key(path), file);
    }

    /// The files below a nested mount, with paths relative to it.
    pub fn inside(&self, mount: &Path) -> Self {
        let files = self.files().filter_map(|file| {
            let path = file.path().strip_prefix(mount).ok()?;
            Some((key(path), FetchedFile { path: path.into(), ..file.clone() }))
        });
        Self(files.collect())
    }

    /// Forgets the files below `mount` that the stored directory has now recorded. Returns whether there were any.
    pub fn remove(&mut self, mount: &Path, files: &Listing) -> bool {
        let before = self.0.len();
        self.0.retain(|_, file| !file.path().strip_prefix(mount).is_ok_and(|path| files.contains_key(path)));
        self.0.len() < before
    }
}

impl FetchedFile {
    pub(crate) fn path(&self) -> &Path {
        self.path.as_ref()
    }

    /// False once an apply has merged another version.
    pub(crate) fn is_based_on(&self, recorded: Option<&Entry>) -> bool {
        self.recorded.as_ref() == recorded.map(|entry| &entry.fingerprint)
    }
}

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
    /// Each is [`Action::Add`], [`Action::Replace`] or [`Action::Conflict`].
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
        on_conflict: OnConflict,
    ) -> Result<Self, Error> {
        let (directories, mut wanted): (Listing, Listing) =
            written.into_iter().partition(|(_, entry)| entry.is_directory());
        let local = checkout.entries(&Merge::new(&Records::new(), &wanted).paths_to_read())?;
        let mut paths = BTreeSet::from_iter(wanted.keys().cloned());
        paths.extend(wanted.keys().flat_map(|path| database_siblings(path)).filter(|path| local.contains_key(path)));
        let recorded = remote.recorded(&paths).await?;
        // Only the files that both sides have must be read for the comparison.
        paths.retain(|path| local.contains_key(path));
        wanted.retain(|path, _| !paths.contains(path));
        let mut base = Records::new();
        for (path, theirs) in remote.inspect(&paths).await? {
            let Some(ours) = local.get(&path).filter(|_| paths.contains(&path) && !theirs.is_directory()) else {
                continue;
            };
            let common = common_version(ours, recorded.get(&path), fetched.get(&path));
            let is_changed = common.is_none_or(|common| !common.has_same_content(&theirs));
            let is_overwritten = on_conflict == OnConflict::Overwrite && is_changed && !ours.is_directory();
            let common = if is_overwritten || ours.has_same_content(&theirs) { Some(ours) } else { common };
            let common = common.filter(|entry| !entry.is_directory());
            base.extend(common.map(|entry| (path.clone(), Record::new(entry.clone()))));
            wanted.insert(path, theirs);
        }
        let (mut actions, mut rejected) = (Actions::new(), Listing::new());
        for (path, action) in Merge::new(&base, &wanted).actions(&local) {
            match action {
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
            fetched.insert(path, entry.clone(), &self.recorded, true);
        }
        for (path, _) in self.actions.iter().filter(|(_, action)| **action != Action::Conflict) {
            match self.write(path, checkout, remote).await {
                Ok(Some(entry)) => fetched.insert(path, entry, &self.recorded, false),
                Ok(None) => {}
                Err(Error::Io(source)) => return Err(Error::Fetch { path: path.clone(), source }),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// `None` if a container has deleted the file meanwhile.
    async fn write(&self, path: &Path, checkout: &Tree, remote: &Remote<'_>) -> Result<Option<Entry>, Error> {
        self.create_directories(path, checkout)?;
        let (directory, name) = checkout.parent(path)?;
        let mut incoming = Incoming::create(&directory)?;
        let Some(theirs) = remote.read(path, &mut incoming.file).await? else { return Ok(None) };
        let ours = self.local.get(path);
        if checkout.entry(path)?.as_ref() != ours {
            return Err(io::Error::other("it has changed in the checkout meanwhile").into());
        }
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
