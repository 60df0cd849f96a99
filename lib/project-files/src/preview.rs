//! Predicts the merge of a checkout into a stored directory, and adds what only the checkout knows.
//!
//! | term | meaning |
//! |---|---|
//! | *record* | the version of a file that the stored directory last got. The records are the base of the [`Merge`] |
//! | *kept* | no merge deletes or replaces the file, because a container wrote it, or Git now ignores it |
//! | *successor* | the only version from the checkout that may replace a kept file |
//! | *replaced version* | a container's version that a successor has replaced. The node retains a copy of it |
//!
//! For example, a container rewrites `schema.rb`, and the user fetches it, edits it and applies. The fetched version
//! becomes the file's record, and is kept. The edit is based on that version, so it becomes the successor, and the
//! preview has `Replace` for the file. A colleague who has neither fetched nor committed the container's version gets a
//! `Conflict` for another edit.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
};

use roster_proto::wire::project_files_request::Operation;

use crate::{
    error::Error,
    history::{AppliedVersions, Fetched, Repository},
    listing::{DELETED, Entry, Listing, Record, Records, split_time, subtree},
    merge::{Action, Actions, Merge, database_siblings},
    remote::Remote,
};

/// One source of a checkout. Paths are relative to it.
#[derive(Debug)]
pub struct Checkout<'a> {
    pub listing: &'a Listing,
    /// What exists, but is not in the listing because Git ignores it.
    pub ignored: &'a BTreeSet<PathBuf>,
    /// The outermost directories in which Git tracks nothing. Each may be a database. `None` outside a work tree.
    pub untracked: Option<&'a BTreeSet<PathBuf>>,
    /// The source is empty because the user has deleted its files, and not because this checkout lacks data.
    pub is_emptied: bool,
    pub fetched: &'a Fetched,
    pub repository: &'a dyn Repository,
}

#[derive(Debug, Default)]
pub struct Preview {
    /// Only those that change a file, and the conflicts.
    pub actions: Actions,
    /// Files that the checkout no longer has, but that stay because a container wrote them or may need them. Each has
    /// its content, unless it is only a part of a database.
    pub leftovers: BTreeMap<PathBuf, Option<Entry>>,
    /// Files whose version from a container is replaced.
    pub replaced: BTreeSet<PathBuf>,
    /// For [`Fetched::mark_applied`].
    pub applied: AppliedVersions,
    /// The image that each service last merged.
    pub merged_images: BTreeMap<String, String>,
    /// The files that the node must record as kept.
    to_keep: Listing,
    /// The successor of each kept file that has one.
    successors: Listing,
    /// The replaced versions that the node may delete, because a commit has them.
    expired: Listing,
    /// The checkout's versions that the merge writes.
    edits: Listing,
    /// `None` if the node has no records.
    untracked: Option<BTreeSet<PathBuf>>,
}

impl Preview {
    pub async fn new(checkout: &Checkout<'_>, remote: &Remote<'_>) -> Result<Self, Error> {
        let (mut base, merged_images) = remote.records().await?;
        let mut to_keep = list_fetched_versions(checkout, &base, remote).await?;
        let applied = to_keep.iter().map(|(path, entry)| (path.clone(), (entry.clone(), None))).collect();
        to_keep.extend(list_newly_ignored(checkout, &base));
        for (path, entry) in &to_keep {
            base.insert(path.clone(), Record { is_kept: true, ..Record::new(entry.clone()) });
        }
        let mut preview = Self { to_keep, applied, merged_images, ..Self::default() };
        preview.choose_successors(checkout, &mut base, remote).await?;

        let untracked = checkout.untracked.cloned().unwrap_or_default();
        let merge = Merge::new(&base, checkout.listing).with_untracked(&untracked);
        let mut current = remote.scan(&merge.directories_to_list()).await?;
        current.extend(remote.inspect(&merge.paths_to_read()).await?);
        let databases = find_foreign_databases(checkout, &merge, &current);
        for (path, mut action) in merge.actions(&current) {
            let found = current.get(&path);
            let is_in_database = path.ancestors().any(|ancestor| databases.contains(ancestor));
            if action == Action::Delete && is_in_database {
                // Deleting only the files that are as they were sent would corrupt the database.
                preview.to_keep.insert(path.clone(), base[&path].entry.clone());
                action = Action::Forget;
            }
            if let Some(entry) = found.filter(|entry| action == Action::Adopt && !entry.is_directory()) {
                // The checkout has the container's version, which has reached it by other means than a fetch.
                let superseded = base.get(&path).map(|record| record.entry.clone());
                preview.applied.insert(path.clone(), (entry.clone(), superseded));
            }
            if matches!(action, Action::Add | Action::Replace) {
                preview.edits.insert(path.clone(), checkout.listing[&path].clone());
            }
            match action {
                Action::Forget if found.is_some_and(|entry| !entry.is_directory()) && !checkout.is_ignored(&path) => {
                    // The file stays on the node, although the checkout has deleted it.
                    let has_log = database_siblings(&path).iter().any(|sibling| current.contains_key(sibling));
                    preview.leftovers.insert(path, if is_in_database || has_log { None } else { found.cloned() });
                }
                Action::Adopt
                    if found
                        .is_some_and(|entry| !entry.is_directory() && entry.mode != checkout.listing[&path].mode) =>
                {
                    preview.actions.insert(path, Action::SetMode);
                }
                // These change only the records, or nothing.
                Action::Forget | Action::Adopt => {}
                Action::SetMode if found.is_none_or(|entry| entry.mode == checkout.listing[&path].mode) => {}
                _ => _ = preview.actions.insert(path, action),
            }
        }
        preview.replaced.retain(|path| preview.actions.get(path) == Some(&Action::Replace));
        preview.untracked = (!base.is_empty()).then_some(untracked);
        Ok(preview)
    }

    /// Lets the checkout replace the containers' versions that it has fetched, or that a commit has.
    async fn choose_successors(
        &mut self,
        checkout: &Checkout<'_>,
        base: &mut Records,
        remote: &Remote<'_>,
    ) -> Result<(), Error> {
        let mut differing = Vec::new();
        for (path, record) in base {
            match checkout.listing.get(path) {
                None if checkout.is_emptied && !record.is_kept && !record.is_of_nested_mount => {
                    record.successor = Some(DELETED.to_owned());
                    self.successors.insert(path.clone(), Entry::deleted());
                }
                Some(local) if record.is_kept && !record.entry.is_directory() => {
                    match local.has_same_content(&record.entry) {
                        true => _ = self.applied.insert(path.clone(), (record.entry.clone(), None)),
                        false => differing.push((path, record, local)),
                    }
                }
                _ => {}
            }
        }
        if differing.is_empty() {
            return Ok(());
        }
        let replaced_versions = remote.replaced().await?;
        for (path, record, local) in differing {
            if checkout.fetched.has_seen(path, &record.entry, local) {
                self.applied.insert(path.clone(), (record.entry.clone(), None));
            } else if !checkout.repository.committed_versions(path)?.contains(&record.entry.fingerprint) {
                continue;
            }
            record.successor = Some(local.fingerprint.clone());
            self.successors.insert(path.clone(), local.clone());
            self.replaced.insert(path.clone());
        }
        self.expired = select_committed(checkout, replaced_versions)?;
        Ok(())
    }

    /// The edits that a merge since this preview has left out, because a container changed the files in between.
    pub async fn undelivered(&self, remote: &Remote<'_>) -> Result<Vec<PathBuf>, Error> {
        if self.edits.is_empty() {
            return Ok(Vec::new());
        }
        let (records, merged_images) = remote.recorded_with_images(&self.edits.keys().cloned().collect()).await?;
        // Nothing is merged until a container starts, for example that of a scheduled job.
        if merged_images == self.merged_images {
            return Ok(Vec::new());
        }
        let mut edits = self.edits.clone();
        edits.retain(|path, edit| !records.get(path).is_some_and(|record| record.entry.has_same_content(edit)));
        Ok(edits.into_keys().collect())
    }

    /// Tells the node what only the checkout knows. The prediction holds from then on.
    pub async fn prepare(&self, remote: &Remote<'_>) -> Result<(), Error> {
        remote.send(Operation::Keep, &self.to_keep).await?;
        remote.send(Operation::Allow, &self.successors).await?;
        remote.send(Operation::Expire, &self.expired).await?;
        match &self.untracked {
            Some(directories) => remote.set_untracked(directories).await,
            None => Ok(()),
        }
    }

    pub fn conflicts(&self) -> impl Iterator<Item = &PathBuf> {
        self.actions.iter().filter(|(_, action)| **action == Action::Conflict).map(|(path, _)| path)
    }

    /// Whether a merge has anything to do, or one of the checkout's files has not arrived.
    pub fn differs_from(&self, listing: &Listing) -> bool {
        self.actions.iter().any(|(path, action)| match action {
            Action::Conflict => listing.contains_key(path),
            action => *action != Action::SetMode,
        })
    }
}

impl Checkout<'_> {
    /// Whether nothing is at the path, and no file replaces a directory above it.
    fn lacks(&self, path: &Path) -> bool {
        !self.listing.contains_key(path)
            && path.ancestors().filter_map(|ancestor| self.listing.get(ancestor)).all(Entry::is_directory)
    }

    fn is_ignored(&self, path: &Path) -> bool {
        path.ancestors().any(|ancestor| self.ignored.contains(ancestor))
    }
}

/// The directories that the checkout lacks, and in which a container has written a file. Git tracks nothing there, so
/// each may be a database that another checkout has sent.
fn find_foreign_databases(checkout: &Checkout<'_>, merge: &Merge<'_>, current: &Listing) -> BTreeSet<PathBuf> {
    let mut directories = merge.directories_to_list();
    directories.retain(|path| checkout.untracked.is_some() && checkout.lacks(path));
    directories.extend(checkout.is_emptied.then(PathBuf::new));
    directories.retain(|path| merge.has_written_file(path, current));
    directories
}

/// Those of the replaced versions that a commit has. Git is asked once for each file.
fn select_committed(checkout: &Checkout<'_>, mut versions: Listing) -> io::Result<Listing> {
    let mut committed = BTreeMap::new();
    for path in BTreeSet::from_iter(versions.keys().map(|version| split_time(version).1)) {
        committed.insert(path.to_owned(), checkout.repository.committed_versions(path)?);
    }
    versions.retain(|version, entry| committed[split_time(version).1].contains(&entry.fingerprint));
    Ok(versions)
}

/// The recorded files that Git has begun to ignore. They are missing from the listing, but must not be deleted.
fn list_newly_ignored(checkout: &Checkout<'_>, base: &Records) -> Listing {
    let mut files = Listing::new();
    for (path, record) in checkout.ignored.iter().flat_map(|ignored| subtree(base, ignored)) {
        if !record.is_kept && !record.is_of_nested_mount && !checkout.listing.contains_key(path) {
            files.insert(path.clone(), record.entry.clone());
        }
    }
    files
}

/// The fetched versions that are newer than the stored directory's records.
async fn list_fetched_versions(checkout: &Checkout<'_>, base: &Records, remote: &Remote<'_>) -> Result<Listing, Error> {
    let mut files = Listing::new();
    for file in checkout.fetched.unapplied() {
        let (path, recorded) = (file.path(), base.get(file.path()).map(|record| &record.entry));
        // After `git restore`, the checkout has the recorded version again, and the container's exists only on the node.
        let is_discarded = !file.is_rejected
            && checkout.listing.get(path).zip(recorded).is_some_and(|(local, entry)| local.has_same_content(entry));
        if file.is_based_on(recorded) && !is_discarded && !checkout.is_ignored(path) {
            files.insert(path.to_owned(), file.entry.clone());
        }
    }
    // A directory without records was imported, perhaps since the fetch, so only the versions that it has now count.
    if base.is_empty() {
        let current = remote.inspect(&files.keys().cloned().collect()).await?;
        files.retain(|path, entry| current.get(path).is_some_and(|found| found.has_same_content(entry)));
        return Ok(files);
    }
    // An undo may have restored the recorded version since the fetch.
    let recorded = files.keys().filter(|path| base.contains_key(*path)).cloned().collect();
    for (path, found) in remote.inspect(&recorded).await? {
        if base.get(&path).is_some_and(|record| record.entry.has_same_content(&found)) {
            files.remove(&path);
        }
    }
    Ok(files)
}
