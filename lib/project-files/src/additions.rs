//! Compares a source that Git ignores with its stored directory, to find the files that can be added there.
//!
//! Such a source may be a large local database, so it has no image and no records, and nothing is replaced or deleted.
//! Guarantee: nothing is added if a file or subdirectory that both sides have differs on the node, because the two may
//! be different databases.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, Metadata},
    path::{Path, PathBuf},
};

use roster_model::spec::sent_files::is_placeholder;

use crate::{
    error::{Error, unreadable},
    layer::is_left_out,
    listing::{Listing, join},
    merge::database_siblings,
    remote::Remote,
    tree::Tree,
};

/// If no file is missing, the comparison only leads to a note, so it reads no more than this.
const MAX_BYTES_FOR_NOTE: u64 = 100 << 20;
/// The comparison ends at the first difference, so one request reads about this much.
const BYTES_PER_REQUEST: u64 = 1 << 20;
const FILES_PER_REQUEST: usize = 500;

#[derive(Debug, PartialEq, Eq)]
pub enum Comparison {
    Additions(Additions),
    /// One of the paths that differ.
    Differs(PathBuf),
}

/// What the stored directory lacks. Paths are relative to the source.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Additions {
    pub files: BTreeSet<PathBuf>,
    /// Has the source itself if the stored directory is empty, so that it gets the source's owner and mode.
    pub directories: BTreeSet<PathBuf>,
    /// The stored directory has entries that the source lacks.
    pub has_other_files: bool,
}

/// `remote` is `None` if no node has the directory yet.
pub async fn compare(source: &Path, remote: Option<&Remote<'_>>) -> Result<Comparison, Error> {
    let local = list(source)?;
    let stored = match remote {
        Some(remote) => list_stored(&local, remote).await?,
        None => Listing::new(),
    };
    let mut additions = Additions::default();
    for (path, entry) in &stored {
        match local.get(path) {
            Some(metadata) if metadata.is_dir() == entry.is_directory() => {}
            None if path.iter().count() == 1 => additions.has_other_files = true,
            _ => return Ok(Comparison::Differs(path.clone())),
        }
    }
    for (path, metadata) in local.iter().filter(|(path, _)| !stored.contains_key(*path)) {
        if metadata.is_dir() {
            additions.directories.insert(path.clone());
        } else if let Some(sibling) = database_siblings(path).into_iter().find(|path| stored.contains_key(path)) {
            return Ok(Comparison::Differs(sibling));
        } else {
            additions.files.insert(path.clone());
        }
    }
    let Some(remote) = remote.filter(|_| !stored.is_empty()) else { return Ok(Comparison::Additions(additions)) };
    additions.directories.remove(Path::new(""));
    let common = local.iter().filter(|(path, metadata)| !metadata.is_dir() && stored.contains_key(*path));
    let common = common.map(|(path, metadata)| (metadata.len(), path.clone())).collect();
    let limit = if additions.files.is_empty() { MAX_BYTES_FOR_NOTE } else { u64::MAX };
    let differing = find_difference(source, remote, common, limit).await?;
    Ok(differing.map_or(Comparison::Additions(additions), Comparison::Differs))
}

/// The image provides the placeholders.
fn is_skipped(path: &Path) -> bool {
    path.iter().any(is_left_out) || path.iter().count() == 1 && is_placeholder(path.as_os_str())
}

fn list(source: &Path) -> Result<BTreeMap<PathBuf, Metadata>, Error> {
    let mut found = BTreeMap::from([(PathBuf::new(), fs::metadata(source).map_err(unreadable(source))?)]);
    let mut pending = vec![PathBuf::new()];
    while let Some(parent) = pending.pop() {
        let directory = join(source, &parent);
        for entry in fs::read_dir(&directory).map_err(unreadable(&directory))? {
            let entry = entry.map_err(unreadable(&directory))?;
            let (path, metadata) = (parent.join(entry.file_name()), entry.metadata().map_err(unreadable(&directory))?);
            if !is_skipped(&path) && (metadata.is_dir() || metadata.is_file() || metadata.is_symlink()) {
                pending.extend(metadata.is_dir().then(|| path.clone()));
                found.insert(path, metadata);
            }
        }
    }
    Ok(found)
}

/// The entries of the directories that both sides have. No file is read.
async fn list_stored(local: &BTreeMap<PathBuf, Metadata>, remote: &Remote<'_>) -> Result<Listing, Error> {
    let directories = local.iter().filter(|(_, metadata)| metadata.is_dir()).map(|(path, _)| path.clone());
    let (records, _) = remote.records().await?;
    // A scan leaves out what was sent before Git ignored it.
    let mut stored = Listing::from_iter(records.into_iter().map(|(path, record)| (path, record.entry)));
    stored.extend(remote.scan(&directories.collect()).await?);
    stored.retain(|path, entry| {
        path.parent().is_some_and(|parent| local.contains_key(parent)) && !is_skipped(path) && !entry.is_special()
    });
    Ok(stored)
}

/// `files` has each path with its size. The smallest are read first, until `limit` bytes are compared.
async fn find_difference(
    source: &Path,
    remote: &Remote<'_>,
    mut files: BTreeSet<(u64, PathBuf)>,
    mut limit: u64,
) -> Result<Option<PathBuf>, Error> {
    let checkout = Tree::at(source).map_err(unreadable(source))?;
    while files.first().is_some_and(|(size, _)| *size <= limit) {
        let (mut batch, mut bytes) = (BTreeSet::new(), 0);
        while batch.len() < FILES_PER_REQUEST
            && let Some((size, path)) = files.pop_first()
        {
            batch.insert(path);
            bytes += size;
            if files.first().is_some_and(|(next, _)| bytes + next > BYTES_PER_REQUEST) {
                break;
            }
        }
        limit = limit.saturating_sub(bytes);
        let (ours, theirs) = (checkout.entries(&batch).map_err(unreadable(source))?, remote.inspect(&batch).await?);
        let is_same = |path: &PathBuf| ours.get(path).zip(theirs.get(path)).is_some_and(|(a, b)| a.has_same_content(b));
        if let Some(path) = batch.into_iter().find(|path| !is_same(path)) {
            return Ok(Some(path));
        }
    }
    Ok(None)
}
