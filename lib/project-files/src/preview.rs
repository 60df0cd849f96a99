//! Predicts the merge of a checkout into a stored directory, and adds what only the checkout knows.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use crate::{
    error::Error,
    history::{AppliedVersions, Fetched, Replacement, Repository},
    listing::{Entry, Listing, Record, Records, subtree},
    merge::{Action, Actions, Merge},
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
    pub fetched: &'a Fetched,
    pub repository: &'a dyn Repository,
}

#[derive(Debug, Default)]
pub struct Preview {
    /// Only those that change a file, and the conflicts.
    pub actions: Actions,
    /// Files that the checkout no longer has, but that stay because a container wrote them or may need them.
    pub leftovers: BTreeSet<PathBuf>,
    /// Files whose version from a container is replaced only because a commit has it.
    pub overwritten: BTreeSet<PathBuf>,
    /// For [`Fetched::mark_applied`].
    pub applied: AppliedVersions,
    /// The image that each service last merged.
    pub merged_images: BTreeMap<String, String>,
    to_keep: Listing,
    /// The checkout's versions that may replace kept files.
    successors: Listing,
    /// `None` if the node has no records.
    untracked: Option<BTreeSet<PathBuf>>,
}

impl Preview {
    pub async fn new(checkout: &Checkout<'_>, remote: &Remote<'_>) -> Result<Self, Error> {
        let (mut base, merged_images) = remote.records().await?;
        let mut to_keep = fetched_versions(checkout, &base, remote).await?;
        let applied = to_keep.iter().map(|(path, entry)| (path.clone(), (entry.clone(), None))).collect();
        to_keep.extend(newly_ignored(checkout, &base));
        for (path, entry) in &to_keep {
            base.insert(path.clone(), Record { is_kept: true, ..Record::new(entry.clone()) });
        }
        let mut this = Self { to_keep, applied, merged_images, ..Self::default() };
        this.choose_successors(checkout, &mut base)?;
        let untracked = checkout.untracked.cloned().unwrap_or_default();
        let merge = Merge::new(&base, checkout.listing).with_untracked(&untracked);
        let mut current = remote.scan(&merge.directories_to_list()).await?;
        current.extend(remote.inspect(&merge.paths_to_read()).await?);
        // Git tracks nothing in a directory that the checkout lacks, so that may be a database from another checkout.
        let mut databases = merge.directories_to_list();
        databases.retain(|path| {
            checkout.untracked.is_some() && checkout.lacks(path) && merge.has_written_file(path, &current)
        });
        for (path, mut action) in merge.actions(&current) {
            let found = current.get(&path);
            if action == Action::Delete && path.ancestors().any(|ancestor| databases.contains(ancestor)) {
                this.to_keep.insert(path.clone(), base[&path].entry.clone());
                action = Action::Forget;
            }
            if let Some(entry) = found.filter(|entry| action == Action::Adopt && !entry.is_directory()) {
                let superseded = base.get(&path).map(|record| record.entry.clone());
                this.applied.insert(path.clone(), (entry.clone(), superseded));
            }
            match action {
                Action::Forget if found.is_some_and(|entry| !entry.is_directory()) && !checkout.is_ignored(&path) => {
                    this.leftovers.insert(path);
                }
                Action::Adopt
                    if found
                        .is_some_and(|entry| !entry.is_directory() && entry.mode != checkout.listing[&path].mode) =>
                {
                    this.actions.insert(path, Action::SetMode);
                }
                Action::Forget | Action::Adopt => {}
                Action::SetMode if found.is_none_or(|entry| entry.mode == checkout.listing[&path].mode) => {}
                _ => _ = this.actions.insert(path, action),
            }
        }
        this.overwritten.retain(|path| this.actions.get(path) == Some(&Action::Replace));
        this.untracked = (!base.is_empty()).then_some(untracked);
        Ok(this)
    }

    /// Decides which kept files the checkout may replace.
    fn choose_successors(&mut self, checkout: &Checkout<'_>, base: &mut Records) -> Result<(), Error> {
        for (path, record) in base.iter_mut().filter(|(_, record)| record.is_kept && !record.entry.is_directory()) {
            let Some(local) = checkout.listing.get(path) else { continue };
            if !local.has_same_content(&record.entry) {
                let replacement = checkout.fetched.replacement(path, &record.entry, local, checkout.repository)?;
                let Some(replacement) = replacement else { continue };
                record.successor = Some(local.fingerprint.clone());
                self.successors.insert(path.clone(), local.clone());
                if replacement == Replacement::Recoverable {
                    self.overwritten.insert(path.clone());
                    continue;
                }
            }
            self.applied.insert(path.clone(), (record.entry.clone(), None));
        }
        Ok(())
    }

    /// Tells the node what only the checkout knows. The prediction holds from then on.
    pub async fn prepare(&self, remote: &Remote<'_>) -> Result<(), Error> {
        remote.keep(&self.to_keep).await?;
        remote.allow(&self.successors).await?;
        match &self.untracked {
            Some(directories) => remote.set_untracked(directories).await,
            None => Ok(()),
        }
    }

    pub fn conflicts(&self) -> impl Iterator<Item = &PathBuf> {
        self.actions.iter().filter(|(_, action)| **action == Action::Conflict).map(|(path, _)| path)
    }

    pub fn changes_content(&self) -> bool {
        self.actions.values().any(|action| matches!(action, Action::Add | Action::Replace | Action::Delete))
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

fn newly_ignored(checkout: &Checkout<'_>, base: &Records) -> Listing {
    let mut files = Listing::new();
    for (path, record) in checkout.ignored.iter().flat_map(|ignored| subtree(base, ignored)) {
        if !record.is_kept && !record.is_of_nested_mount && !checkout.listing.contains_key(path) {
            files.insert(path.clone(), record.entry.clone());
        }
    }
    files
}

/// The fetched versions that are newer than the stored directory's records.
async fn fetched_versions(checkout: &Checkout<'_>, base: &Records, remote: &Remote<'_>) -> Result<Listing, Error> {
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
