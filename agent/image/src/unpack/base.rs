//! Shares a new layer's unchanged files with an earlier layer, as hard links. No file of a layer is ever written to.

use std::{
    collections::HashSet,
    fs::File,
    io::{self, Cursor, Read, Seek},
    os::fd::OwnedFd,
    path::Path,
};

use nix::{
    errno::Errno,
    fcntl::{AT_FDCWD, AtFlags, OFlag},
    unistd::linkat,
};
use roster_archive::{Root, Xattrs, fd::proc_path, read::Entry};
use tar::EntryType;

/// Contents are compared in pieces of this size.
const PIECE: u64 = 64 << 10;

#[derive(Debug)]
pub(super) struct Base<'b> {
    root: &'b Root,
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
        Self { root, linked: HashSet::new() }
    }

    /// Links the base's file at `path` into the directory `parent`, if it has the entry's metadata and content.
    pub(super) fn link_if_same(
        &mut self,
        parent: &OwnedFd,
        path: &Path,
        entry: &Entry,
        content: &mut impl Read,
    ) -> io::Result<Outcome> {
        let Some((mut file, inode)) = self.open_candidate(path, entry)? else {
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
        match linkat(AT_FDCWD, &proc_path(&file), parent, name, AtFlags::AT_SYMLINK_FOLLOW) {
            // The file has reached the file system's limit of hard links.
            Err(Errno::EMLINK) => {
                file.rewind()?;
                Ok(Outcome::NotLinked(Box::new(file)))
            }
            linked => {
                linked?;
                self.linked.insert(inode);
                Ok(Outcome::Linked)
            }
        }
    }

    /// The base's file and its inode number, if only its content can differ from the entry.
    fn open_candidate(&self, path: &Path, entry: &Entry) -> io::Result<Option<(File, u64)>> {
        if entry.kind != EntryType::Regular || entry.sparse.is_some() {
            return Ok(None);
        }
        let node = match self.root.find(path, false) {
            Err(Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP) => return Ok(None),
            node => node?,
        };
        let Some(old) = node.entry(Xattrs::Image)? else { return Ok(None) };
        let is_candidate = old.kind == entry.kind
            && node.size() == entry.size
            && (old.mode, old.uid, old.gid, old.mtime) == (entry.mode, entry.uid, entry.gid, entry.mtime)
            && old.xattrs == entry.xattrs
            && !self.linked.contains(&node.stat.st_ino);
        if !is_candidate {
            return Ok(None);
        }
        Ok(Some((node.open(OFlag::empty())?, node.stat.st_ino)))
    }
}
