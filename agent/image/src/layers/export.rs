//! A container's files as a tar stream.

use std::{
    collections::HashMap,
    io::{self, Write},
    path::{Path, PathBuf},
};

use nix::{errno::Errno, fcntl::OFlag, sys::stat::FileStat};
use roster_archive::{Xattrs, fd::is_dir, read::Entry, write};
use tar::EntryType;

use super::{Layers, Level, names};
use crate::overlay::is_whiteout;

/// Files below this size are never stored as sparse: their holes are written as zeros.
const MIN_SPARSE_BYTES: u64 = 1 << 20;
/// Maximum number of data extents per sparse file. The rest of the file is written as one extent.
const MAX_EXTENTS: usize = 10_000;
/// Maximum number of hard-linked files tracked. Further ones are written once for each name.
const MAX_LINKED: usize = 100_000;

impl Layers {
    /// Writes all files as the container sees them, without its mounts. Sockets are skipped, because tar cannot
    /// represent them. A file that shrinks during the export is padded with zeros.
    pub fn export(&self, out: impl Write) -> io::Result<()> {
        let mut export = Export::new(self, out);
        let mut levels: Vec<Level<(usize, FileStat)>> = vec![self.level(PathBuf::new(), &self.all())?];
        while let Some(level) = levels.last_mut() {
            let Some((name, (layer, stat))) = level.names.next() else {
                levels.pop();
                continue;
            };
            let path = level.path.join(name);
            export.add(layer, &path)?;
            if is_dir(&stat) {
                let among = level.among.clone();
                levels.push(self.level(path, &among)?);
            }
        }
        write::trailer(&mut export.out)
    }

    fn level(&self, path: PathBuf, among: &[usize]) -> io::Result<Level<(usize, FileStat)>> {
        let dirs = self.directories(&path, among)?;
        let mut found = names(&dirs)?;
        found.retain(|_, (_, stat)| !is_whiteout(stat));
        Ok(Level { path, among: dirs.iter().map(|(layer, _)| *layer).collect(), names: found.into_iter() })
    }
}

pub(super) struct Export<'a, W> {
    layers: &'a Layers,
    pub(super) out: W,
    /// Whether to write holes as zeros instead of using sparse entries.
    pub(super) dense: bool,
    /// Total size of the files written so far.
    pub(super) bytes: u64,
    /// The first path of each hard-linked file, by layer, device and inode.
    linked: HashMap<(usize, u64, u64), Vec<u8>>,
}

impl<'a, W: Write> Export<'a, W> {
    pub(super) fn new(layers: &'a Layers, out: W) -> Self {
        Self { layers, out, dense: false, bytes: 0, linked: HashMap::new() }
    }

    /// The digests of built layers depend on every choice here, even on which hard links are recorded as such.
    pub(super) fn add(&mut self, layer: usize, path: &Path) -> io::Result<()> {
        let node = match self.layers.0[layer].find(path, false) {
            // It was removed or replaced since it was listed.
            Err(Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP) => return Ok(()),
            Ok(node) if is_whiteout(&node.stat) => return Ok(()),
            node => node?,
        };
        let Some(mut entry) = node.entry(Xattrs::Image)? else { return Ok(()) };
        entry.mtime = (entry.mtime.0.max(0), 0);
        if node.is_dir() {
            entry.path.push(b'/');
        }
        if entry.kind != EntryType::Regular {
            return write::header(&mut self.out, &entry);
        }
        if node.stat.st_nlink > 1 {
            let key = (layer, node.stat.st_dev, node.stat.st_ino);
            if let Some(link) = self.linked.get(&key).cloned() {
                return write::header(
                    &mut self.out,
                    &Entry { kind: EntryType::Link, link, xattrs: Vec::new(), ..entry },
                );
            }
            if self.linked.len() < MAX_LINKED {
                self.linked.insert(key, entry.path.clone());
            }
        }
        self.bytes += node.size();
        let is_sparse = !self.dense && node.size() >= MIN_SPARSE_BYTES && node.may_have_holes();
        let file = node.open(OFlag::empty())?;
        Ok(write::file(&mut self.out, entry, &file, node.size(), is_sparse.then_some(MAX_EXTENTS))?)
    }
}
