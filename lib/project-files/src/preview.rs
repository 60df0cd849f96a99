//! Predicts the merge of a checkout into a stored directory, and adds what only the checkout knows.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use crate::{
    error::Error,
    fetch::Fetched,
    listing::{Listing, Record, Records, subtree},
    merge::{Action, Actions, Merge},
    remote::Remote,
};

/// One source of a checkout. Paths are relative to it.
#[derive(Debug)]
pub struct Checkout<'a> {
    pub listing: &'a Listing,
    /// What exists, but is not in the listing because Git ignores it.
    pub ignored: &'a BTreeSet<PathBuf>,
    /// The outermost directories in which Git tracks nothing. Each may be a database.
    pub untracked: &'a BTreeSet<PathBuf>,
    pub fetched: &'a Fetched,
}

#[derive(Debug, Default)]
pub struct Preview {
    /// Only those that change a file, and the conflicts.
    pub actions: Actions,
    /// Files that the checkout no longer has, but that stay because a container wrote them.
    pub leftovers: BTreeSet<PathBuf>,
    /// Files whose version from a container is replaced. An earlier apply has sent that version too.
    pub overwritten: BTreeSet<PathBuf>,
    /// The prediction holds once [`Remote::keep`] was called with these.
    pub to_keep: Listing,
    /// The image that each service last merged.
    pub merged_images: BTreeMap<String, String>,
}

impl Preview {
    pub async fn new(checkout: &Checkout<'_>, remote: &Remote<'_>) -> Result<Self, Error> {
        let (mut base, merged_images) = remote.records().await?;
        let mut to_keep = fetched_versions(checkout, &base, remote).await?;
        to_keep.extend(newly_ignored(checkout, &base));
        for (path, entry) in &to_keep {
            base.insert(path.clone(), Record { is_kept: true, ..Record::new(entry.clone()) });
        }
        let merge = Merge::new(&base, checkout.listing);
        let mut current = remote.scan(&merge.directories_to_list()).await?;
        current.extend(remote.inspect(&merge.paths_to_read()).await?);
        let mut this = Self { to_keep, merged_images, ..Self::default() };
        for (path, action) in merge.actions(&current) {
            let found = current.get(&path);
            if action == Action::Replace && base[&path].is_kept && !this.to_keep.contains_key(&path) {
                this.overwritten.insert(path.clone());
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
        for directory in checkout.untracked {
            this.protect_database(directory, &base, checkout.listing, remote).await?;
        }
        Ok(this)
    }

    /// Once a container has changed a sent file in the directory, every change of content in it is a conflict.
    async fn protect_database(
        &mut self,
        directory: &Path,
        base: &Records,
        wanted: &Listing,
        remote: &Remote<'_>,
    ) -> Result<(), Error> {
        let changes = subtree(&self.actions, directory).filter(|(_, action)| **action != Action::SetMode);
        let changed = Vec::from_iter(changes.map(|(path, _)| path.clone()));
        if changed.is_empty() {
            return Ok(());
        }
        let sent = subtree(base, directory).map(|(path, _)| path.clone()).collect();
        let is_written = remote.inspect(&sent).await?.iter().any(|(path, found)| {
            let mut known = base.get(path).map(|record| &record.entry).into_iter().chain(wanted.get(path));
            !known.any(|entry| entry.has_same_content(found))
        });
        if is_written {
            self.actions.extend(changed.into_iter().map(|path| (path, Action::Conflict)));
        }
        Ok(())
    }

    pub fn conflicts(&self) -> impl Iterator<Item = &PathBuf> {
        self.actions.iter().filter(|(_, action)| **action == Action::Conflict).map(|(path, _)| path)
    }

    pub fn changes_content(&self) -> bool {
        self.actions.values().any(|action| matches!(action, Action::Add | Action::Replace | Action::Delete))
    }
}

impl Checkout<'_> {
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
    // Without records, the directory is not the one that they came from.
    for file in checkout.fetched.files().filter(|_| !base.is_empty()) {
        let (path, recorded) = (file.path(), base.get(file.path()).map(|record| &record.entry));
        // After `git restore`, the checkout has the recorded version again, and the container's exists only on the node.
        let is_discarded = !file.is_rejected
            && checkout.listing.get(path).zip(recorded).is_some_and(|(local, entry)| local.has_same_content(entry));
        if file.is_based_on(recorded) && !is_discarded && !checkout.is_ignored(path) {
            files.insert(path.to_owned(), file.entry.clone());
        }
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
