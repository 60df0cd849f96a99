//! A regular file whose content is being received.

use std::os::unix::fs::FileExt;

use nix::fcntl::{FallocateFlags, fallocate};

use crate::{
    attributes,
    error::{Context, Result, SyncError},
    hash::{Key, Listing},
    message::{Attributes, Data, Hole},
    node::Node,
};

pub(super) struct OpenFile {
    pub node: Node,
    pub key: Key,
    pub size: u64,
    pub attributes: Attributes,
}

impl OpenFile {
    pub(super) fn write(&self, data: &Data) -> Result<()> {
        self.check_range(data.offset, data.bytes.len() as u64)?;
        self.node.file.write_all_at(&data.bytes, data.offset).context("write", &self.node.path)
    }

    pub(super) fn punch(&self, hole: &Hole) -> Result<()> {
        self.check_range(hole.offset, hole.length)?;
        let flags = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
        fallocate(&self.node.file, flags, hole.offset.cast_signed(), hole.length.cast_signed())
            .context("make a hole in", &self.node.path)
    }

    /// Sets the attributes last, because writing changes the time and clears capabilities.
    pub(super) fn finish(self, listing: &mut Listing) -> Result<()> {
        if self.node.stat()?.st_size.cast_unsigned() != self.size {
            self.node.file.set_len(self.size).context("set the size of", &self.node.path)?;
        }
        listing.add(&self.key, &attributes::apply(&self.node, &self.attributes)?);
        Ok(())
    }

    fn check_range(&self, offset: u64, length: u64) -> Result<()> {
        match offset.checked_add(length) {
            Some(end) if end <= self.size => Ok(()),
            _ => Err(SyncError::Protocol("a range is outside its file")),
        }
    }
}
