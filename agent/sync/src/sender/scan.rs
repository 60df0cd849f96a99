//! One pass over the roots: lists every entry, and sends what differs from the index.

use std::{
    collections::BTreeMap,
    ops::Range,
    path::{Path, PathBuf},
    rc::Rc,
    time::Duration,
};

use bytes::Bytes;
use nix::{
    fcntl::readlinkat,
    sys::stat::{FileStat, SFlag},
};

use super::{
    connection::Connection,
    hard_links::HardLinks,
    index::{Index, Segment},
    pass::{Pass, PassReport},
};
use crate::{
    attributes,
    error::{Context, Result, SyncError},
    hash::{Hasher, Key, Listing},
    message::{self, End, HardLink, Hole, Request, Special, encode_path},
    node::{Node, file_type},
    segments,
    stamp::{Settler, Stamp},
    walk::Walk,
};

pub(super) struct Scan<'a> {
    connection: &'a mut Connection,
    index: &'a mut Index,
    hasher: Hasher,
    pass: Pass,
    listing: Listing,
    report: PassReport,
}

/// The state for the root that is being scanned.
struct Root {
    /// `None` if no stamps are recorded.
    settler: Option<Settler>,
    hard_links: HardLinks,
    walk: Walk,
}

struct Directory {
    node: Node,
    /// Relative to the root.
    path: Rc<Path>,
    key: Key,
}

impl<'a> Scan<'a> {
    pub(super) fn new(connection: &'a mut Connection, index: &'a mut Index, hasher: Hasher, pass: Pass) -> Self {
        Self { connection, index, hasher, pass, listing: Listing::default(), report: PassReport::default() }
    }

    pub(super) fn run(
        mut self,
        roots: &[PathBuf],
        single_entries: &BTreeMap<u64, PathBuf>,
        min_age: Duration,
        after_reading: impl FnOnce() -> Result<()>,
    ) -> Result<PassReport> {
        for (number, path) in (0..).zip(roots) {
            self.root(number, &Node::root(path)?, single_entries.get(&number), min_age)?;
        }
        after_reading()?;
        self.connection.end(End { is_final: self.pass != Pass::Live, digest: self.listing.digest() })?;
        self.index.end_pass();
        Ok(self.report)
    }

    fn root(&mut self, number: u64, top: &Node, single_entry: Option<&PathBuf>, min_age: Duration) -> Result<()> {
        // No pass follows the final one, so settling would only prolong it.
        let settler = if self.pass == Pass::Live { Settler::new(top, min_age)? } else { None };
        let mut root = Root { settler, hard_links: HardLinks::default(), walk: Walk::default() };
        while let Some(path) = root.walk.next() {
            self.connection.check_cancelled()?;
            let Some(node) = top.directory(&path)? else {
                self.changed(top.path.join(path))?;
                continue;
            };
            let (key, stat) = (self.hasher.directory(number, &path), node.stat()?);
            let attributes = attributes::read(&node, &stat)?;
            let request = message::Directory { root: number, path: encode_path(&path), attributes };
            self.connection.send(Request::Directory(request), &node.path)?;
            let directory = Directory { node, path: path.into(), key };
            match single_entry.filter(|_| directory.path.as_os_str().is_empty()) {
                Some(name) => self.entry(&mut root, &directory, name)?,
                None => directory.node.for_each_entry(|name| self.entry(&mut root, &directory, name))?,
            }
            self.listing.add(&key, &stat);
        }
        Ok(())
    }

    fn entry(&mut self, root: &mut Root, directory: &Directory, name: &Path) -> Result<()> {
        self.connection.check_cancelled()?;
        let (key, parent) = (self.hasher.entry(&directory.key, name), &directory.node);
        // A directory that changes while it is read can return a name twice.
        if self.index.is_listed(&key) {
            return Ok(());
        }
        let Some(mut stat) = parent.stat_entry(name)? else { return self.changed(parent.path.join(name)) };
        if file_type(stat.st_mode) == SFlag::S_IFSOCK {
            return Ok(());
        }
        if file_type(stat.st_mode) == SFlag::S_IFDIR {
            root.walk.add(name);
            self.index.insert(key, None, None);
            return self.connection.send(Request::Subdirectory(encode_path(name)), &parent.path);
        }
        self.report.files += 1;
        if let Some(target) = root.hard_links.first(&stat) {
            let link = HardLink { name: encode_path(name), target: encode_path(target) };
            self.listing.add_hard_link(&key, &link.target);
            self.index.insert(key, None, None);
            return self.connection.send(Request::HardLink(link), &parent.path);
        }
        let trusts_stamps = self.pass != Pass::Final { verify: true };
        if trusts_stamps && self.index.keep_if_unchanged(&key, Stamp::new(&self.hasher, &stat)) {
            self.connection.send(Request::Unchanged(encode_path(name)), &parent.path)?;
        } else {
            let Some(node) = parent.open_entry(name, &stat)? else { return self.changed(parent.path.join(name)) };
            stat = self.send(root.settler.as_ref(), key, name, &node)?;
        }
        self.listing.add(&key, &stat);
        root.hard_links.add(&stat, &directory.path, name);
        Ok(())
    }

    /// Sends an entry that may have changed, and returns the status that it was sent with.
    fn send(&mut self, settler: Option<&Settler>, key: Key, name: &Path, node: &Node) -> Result<FileStat> {
        let (stat, is_settled) = match settler {
            Some(settler) => settler.settle(node)?,
            None => (node.stat()?, false),
        };
        let (name, attributes) = (encode_path(name), attributes::read(node, &stat)?);
        let segments = if file_type(stat.st_mode) == SFlag::S_IFREG {
            let (size, old) = (stat.st_size.cast_unsigned(), self.index.take_segments(&key));
            let file = message::File { name, attributes, size, in_place: old.is_some() };
            self.connection.send(Request::File(file), &node.path)?;
            Some(self.send_content(node, size, &old.unwrap_or_default())?)
        } else {
            let symlink_target = match file_type(stat.st_mode) {
                SFlag::S_IFLNK => encode_path(readlinkat(&node.file, "").context("read the symlink", &node.path)?),
                _ => Bytes::new(),
            };
            let special = Special { name, attributes, symlink_target, device: stat.st_rdev };
            self.connection.send(Request::Special(special), &node.path)?;
            None
        };
        let stamp = Stamp::new(&self.hasher, &stat);
        if self.pass != Pass::Live && Stamp::new(&self.hasher, &node.stat()?) != stamp {
            self.changed(node.path.clone())?;
        }
        self.index.insert(key, is_settled.then_some(stamp), segments);
        Ok(stat)
    }

    /// Sends the differences from the `old` segments, and returns the new ones.
    fn send_content(&mut self, node: &Node, size: u64, old: &[Segment]) -> Result<Vec<Segment>> {
        let (mut new, mut end) = (Vec::with_capacity(old.len()), 0);
        segments::read(node, size, |offset, data| {
            self.connection.check_cancelled()?;
            self.send_hole(node, end..offset, old)?;
            let hash = self.hasher.data(data);
            if !old.binary_search_by_key(&offset, |segment| segment.offset).is_ok_and(|found| old[found].hash == hash) {
                self.connection.send_data(offset, data, &node.path)?;
                self.report.sent += data.len() as u64;
            }
            new.push(Segment { offset, hash });
            end = offset + data.len() as u64;
            Ok(())
        })?;
        self.send_hole(node, end..size, old)?;
        Ok(new)
    }

    /// Sends a hole if the receiver may have data there. The index has no lengths, so a segment may fill its block.
    fn send_hole(&mut self, node: &Node, hole: Range<u64>, old: &[Segment]) -> Result<()> {
        let next = old.partition_point(|segment| segments::block_end(segment.offset) <= hole.start);
        if hole.is_empty() || old.get(next).is_none_or(|segment| segment.offset >= hole.end) {
            return Ok(());
        }
        self.connection.send(Request::Hole(Hole { offset: hole.start, length: hole.end - hole.start }), &node.path)
    }

    /// Handles an entry that changed or vanished during the pass. After a live pass, the next one copies the change.
    fn changed(&self, path: PathBuf) -> Result<()> {
        if self.pass == Pass::Live { Ok(()) } else { Err(SyncError::Changed { path }) }
    }
}
