//! Tells the sender which data the receiver already has.
//!
//! All of it is read and hashed: after a power cut, sizes and times say nothing about a file's content.

use std::{path::Path, sync::Arc};

use bytes::Bytes;
use nix::{fcntl::OFlag, sys::stat::SFlag};

use crate::{
    channel::Writer,
    error::Result,
    hash::{Hash, Hasher, Key},
    message::{Reply, ReplyRecord, SegmentHash},
    node::{Node, file_type},
    segments,
    walk::Walk,
};

/// Records are small but slow to produce. Sending them early lets both sides notice a cancellation.
const FLUSH_INTERVAL: u64 = 1024;

pub(super) fn send(roots: &[Arc<Node>], hasher: &Hasher, writer: &mut Writer) -> Result<()> {
    let mut inventory = Inventory { hasher, writer, records: 0 };
    for (number, root) in (0..).zip(roots) {
        let mut walk = Walk::default();
        while let Some(path) = walk.next() {
            let Some(directory) = root.directory(&path)? else { continue };
            let key = hasher.directory(number, &path);
            directory.for_each_entry(|name| inventory.entry(&mut walk, &directory, &key, name))?;
        }
    }
    Ok(())
}

struct Inventory<'a> {
    hasher: &'a Hasher,
    writer: &'a mut Writer,
    records: u64,
}

impl Inventory<'_> {
    fn entry(&mut self, walk: &mut Walk, directory: &Node, directory_key: &Key, name: &Path) -> Result<()> {
        let Some(node) = directory.find(name)? else { return Ok(()) };
        let stat = node.stat()?;
        match file_type(stat.st_mode) {
            SFlag::S_IFDIR => walk.add(name),
            // An update in place would also change the other links, which may be separate files on the source, or lie
            // outside the root.
            _ if stat.st_nlink > 1 => directory.remove(name)?,
            SFlag::S_IFREG => {
                segments::read(&node.reopen(OFlag::O_RDONLY)?, stat.st_size.cast_unsigned(), |offset, data| {
                    let hash: Hash = self.hasher.data(data);
                    self.push(Reply::Segment(SegmentHash { offset, hash: Bytes::copy_from_slice(&hash) }))
                })?;
                self.push(Reply::File(Bytes::copy_from_slice(&self.hasher.entry(directory_key, name))))?;
            }
            _ => {}
        }
        Ok(())
    }

    fn push(&mut self, reply: Reply) -> Result<()> {
        self.writer.push(&ReplyRecord::from(reply))?;
        self.records += 1;
        if self.records.is_multiple_of(FLUSH_INTERVAL) { self.writer.flush() } else { Ok(()) }
    }
}
