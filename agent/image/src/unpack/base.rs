//! Shares a patched layer's unchanged files with its base layer, as hard links. No file of a layer is ever written to.
//!
//! The thread that reassembles the archive reports each file that it reads from the base. An entry whose content begins
//! at the same offset, and has the same size, has that file's content, so nothing is read again to compare them.

use std::{
    collections::HashSet,
    io,
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    sync::mpsc::Receiver,
};

use nix::{errno::Errno, fcntl::AtFlags, sys::stat::FileStat, unistd::linkat};
use roster_archive::read::Entry;
use tar::EntryType;

/// A file of the base that has no extended attributes, and whose whole content is part of the archive.
#[derive(Debug)]
pub(crate) struct BaseFile {
    /// Where its content begins in the archive.
    pub(crate) offset: u64,
    pub(crate) path: PathBuf,
    pub(crate) stat: FileStat,
}

#[derive(Debug)]
pub(crate) struct Base {
    directory: OwnedFd,
    /// In the order of their offsets. Each arrives before its content does.
    files: Receiver<BaseFile>,
    /// The first received file that no entry has reached yet.
    next: Option<BaseFile>,
    /// The inodes that are already in the new layer. Linking one twice would join two files that the archive separates.
    linked: HashSet<u64>,
}

impl Base {
    pub(crate) fn new(directory: OwnedFd, files: Receiver<BaseFile>) -> Self {
        Self { directory, files, next: None, linked: HashSet::new() }
    }

    /// Links the base's file at `path` into the directory `parent`, if it has the entry's metadata and content. That
    /// content begins at `offset` in the archive. Returns whether the file was linked.
    pub(super) fn link_if_same(
        &mut self,
        parent: &OwnedFd,
        path: &Path,
        entry: &Entry,
        offset: u64,
    ) -> io::Result<bool> {
        let Some(file) = self.take_file_at(offset) else { return Ok(false) };
        if file.path != path || !has_metadata(&file.stat, entry) || !self.linked.insert(file.stat.st_ino) {
            return Ok(false);
        }
        match linkat(&self.directory, path, parent, path.file_name().unwrap_or_default(), AtFlags::empty()) {
            // The file has reached the file system's limit of hard links, or its path is longer than `PATH_MAX`.
            Err(Errno::EMLINK | Errno::ENAMETOOLONG) => Ok(false),
            linked => Ok(linked.map(|()| true)?),
        }
    }

    fn take_file_at(&mut self, offset: u64) -> Option<BaseFile> {
        self.next = self.next.take().into_iter().chain(self.files.try_iter()).find(|file| file.offset >= offset);
        self.next.take_if(|file| file.offset == offset)
    }
}

fn has_metadata(stat: &FileStat, entry: &Entry) -> bool {
    entry.kind == EntryType::Regular
        && entry.sparse.is_none()
        && entry.xattrs.is_empty()
        && stat.st_size.cast_unsigned() == entry.size
        && (stat.st_mode & 0o7777, stat.st_uid, stat.st_gid) == (entry.mode, entry.uid, entry.gid)
        && (stat.st_mtime, stat.st_mtime_nsec) == (entry.mtime.0, entry.mtime.1.into())
}
