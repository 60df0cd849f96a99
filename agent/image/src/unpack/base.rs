//! Shares a new layer's unchanged files with an earlier layer, as hard links. No file of a layer is ever written to.

use std::{
    collections::HashSet,
    io::{self, Cursor, Read, Seek},
    os::fd::OwnedFd,
    path::Path,
};

use nix::{errno::Errno, fcntl::AtFlags, unistd::linkat};
use roster_archive::{Root, Xattrs, read::Entry};
use tar::EntryType;

use crate::layer_reader::{LayerFile, LayerReader};

/// Contents are compared in pieces of this size.
const PIECE: u64 = 64 << 10;

#[derive(Debug)]
pub(super) struct Base<'b> {
    reader: LayerReader<'b>,
    /// The inodes that are already in the new layer. Linking one twice would join two files that the archive separates.
    linked: HashSet<u64>,
}

pub(super) enum Outcome {
    Linked,
    /// The file must be created. This has the beginning of its content, which the comparison has consumed.
    NotLinked(Box<dyn Read>),
}

impl<'b> Base<'b> {
    pub(super) fn new(root: &'b Root) -> Self {
        Self { reader: LayerReader::new(root), linked: HashSet::new() }
    }

    /// Links the base's file at `path` into the directory `parent`, if it has the entry's metadata and content.
    pub(super) fn link_if_same(
        &mut self,
        parent: &OwnedFd,
        path: &Path,
        entry: &Entry,
        content: &mut impl Read,
    ) -> io::Result<Outcome> {
        let candidate = open_candidate(&mut self.reader, path, entry)?;
        let candidate = candidate.filter(|old| !self.linked.contains(&old.stat.st_ino));
        let Some(LayerFile { mut file, stat, parent: old_parent }) = candidate else {
            return Ok(Outcome::NotLinked(Box::new(io::empty())));
        };
        let mut equal_bytes = 0;
        let mut new = Vec::new();
        while equal_bytes < entry.size {
            let length = PIECE.min(entry.size - equal_bytes) as usize;
            new.resize(length, 0);
            content.read_exact(&mut new)?;
            let mut old = vec![0; length];
            file.read_exact(&mut old)?;
            if old != new {
                file.rewind()?;
                return Ok(Outcome::NotLinked(Box::new(file.take(equal_bytes).chain(Cursor::new(new)))));
            }
            equal_bytes += length as u64;
        }
        let name = path.file_name().unwrap_or_default();
        match linkat(old_parent, name, parent, name, AtFlags::empty()) {
            // The file has reached the file system's limit of hard links.
            Err(Errno::EMLINK) => {
                file.rewind()?;
                Ok(Outcome::NotLinked(Box::new(file)))
            }
            linked => {
                linked?;
                self.linked.insert(stat.st_ino);
                Ok(Outcome::Linked)
            }
        }
    }
}

/// The base's file, if only its content can differ from the entry. Files with extended attributes are not shared.
fn open_candidate<'r>(base: &'r mut LayerReader<'_>, path: &Path, entry: &Entry) -> io::Result<Option<LayerFile<'r>>> {
    if entry.kind != EntryType::Regular || entry.sparse.is_some() || !entry.xattrs.is_empty() {
        return Ok(None);
    }
    let old = match base.open(path) {
        Ok(None) | Err(Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP) => return Ok(None),
        Ok(Some(old)) => old,
        Err(errno) => return Err(errno.into()),
    };
    let stat = &old.stat;
    let is_candidate = stat.st_size.cast_unsigned() == entry.size
        && (stat.st_mode & 0o7777, stat.st_uid, stat.st_gid) == (entry.mode, entry.uid, entry.gid)
        && (stat.st_mtime, stat.st_mtime_nsec) == (entry.mtime.0, entry.mtime.1.into())
        && !Xattrs::Image.is_any_set(&old.file)?;
    Ok(is_candidate.then_some(old))
}
