//! Finds what containers have written to a stored directory.

use std::{
    collections::{BTreeSet, HashMap},
    ffi::OsString,
    io,
    path::{Path, PathBuf},
};

use nix::{
    fcntl::OFlag,
    sys::stat::{FileStat, SFlag},
};
use roster_archive::fd;

use super::StoredDirectory;
use crate::{
    listing::{Entry, Listing, join},
    manifest::stamp,
};

impl StoredDirectory {
    /// The entries at and below the paths that are new, kept or modified. A new directory is entered only if it is one
    /// of the paths, because it may be a large cache that Git ignores.
    pub(crate) fn scan(&self, paths: &BTreeSet<PathBuf>) -> io::Result<Listing> {
        let (mut found, mut pending) = (Listing::new(), paths.clone());
        while let Some(path) = pending.pop_first() {
            let Some(node) = self.tree.find(&path)? else { continue };
            found.extend(self.written_entry(&path, &node.stat)?.map(|entry| (path.clone(), entry)));
            if !node.is_dir() {
                continue;
            }
            let directory = node.open(OFlag::O_DIRECTORY)?;
            for name in fd::names(&directory)? {
                let name = name?;
                let Some(stat) = fd::stat_at(&directory, &name)? else { continue };
                let child = path.join(name);
                match self.written_entry(&child, &stat)? {
                    Some(entry) => _ = found.insert(child, entry),
                    None if fd::is_dir(&stat) => _ = pending.insert(child),
                    None => {}
                }
            }
        }
        Ok(found)
    }

    /// The merged files that no longer exist.
    pub(crate) fn deleted(&self) -> io::Result<Listing> {
        let mut by_parent: HashMap<OsString, Vec<(PathBuf, Entry)>> = HashMap::new();
        for (path, record) in self.records()?.into_iter().filter(|(_, record)| !record.entry.is_directory()) {
            // A source that is a file has no parent, and has records only while it exists.
            let Some(parent) = path.parent() else { continue };
            by_parent.entry(parent.into()).or_default().push((path, record.entry));
        }
        let mut deleted = Listing::new();
        for (parent, files) in by_parent {
            let names = self.tree.names(parent.as_ref())?;
            deleted.extend(files.into_iter().filter(|(path, _)| !names.contains(path.file_name().unwrap_or_default())));
        }
        Ok(deleted)
    }

    /// `None` if the entry is as a merge has left it.
    pub(super) fn written_entry(&self, path: &Path, stat: &FileStat) -> io::Result<Option<Entry>> {
        let is_unchanged = match self.manifest.get(&join(&self.subpath, path)) {
            None => false,
            Some(file) if fd::is_dir(stat) => file.entry().is_directory(),
            Some(file) if file.is_kept => false,
            Some(file) => match file.stamp {
                Some(merged) if merged == stamp(stat) => true,
                Some((size, ..)) if size != stat.st_size => false,
                _ => self.tree.entry(path)?.is_some_and(|entry| entry.has_same_content(&file.entry())),
            },
        };
        Ok((!is_unchanged).then(|| match fd::file_type(stat) {
            SFlag::S_IFDIR => Entry::directory(stat.st_mode & 0o7777),
            SFlag::S_IFREG | SFlag::S_IFLNK => Entry::unread(stat.st_mode & 0o7777),
            _ => Entry::special(),
        }))
    }

    /// Whether another node would get the same files from the images. Owners, modes, sockets and empty directories do
    /// not count, because entrypoints and mounts change them without storing anything.
    pub(crate) fn is_as_sent(&self) -> io::Result<bool> {
        let mut directories = BTreeSet::from([PathBuf::new()]);
        while !directories.is_empty() {
            let entered = std::mem::take(&mut directories);
            for (path, entry) in self.scan(&entered)? {
                if entry.is_directory() {
                    directories.extend((!entered.contains(&path)).then_some(path));
                } else if !entry.is_special() && !self.is_secret_mount_point(&path)? {
                    return Ok(false);
                }
            }
        }
        // The directory may be deleted because of the result, so timestamps are not enough.
        for (path, record) in self.records()? {
            if !self.tree.entry(&path)?.is_some_and(|entry| entry.has_same_content(&record.entry)) {
                return Ok(false);
            }
        }
        Ok(self.replaced()?.is_empty())
    }

    /// `.env` is never sent, so projects mount a secret there.
    fn is_secret_mount_point(&self, path: &Path) -> io::Result<bool> {
        Ok(path.ends_with(".env") && self.tree.find(path)?.is_some_and(|node| node.size() == 0))
    }
}
