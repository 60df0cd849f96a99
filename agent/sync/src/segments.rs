//! Reads a file as segments, the units in which data is compared and sent.
//!
//! A segment is a range of data within one aligned block of 64 KiB. It is the whole block unless a hole or the end of
//! the file shortens it, so holes of any size are preserved without being read.

use std::os::unix::fs::FileExt;

use nix::{
    errno::Errno,
    unistd::{Whence, lseek},
};

use crate::{
    error::{Context, Result},
    node::Node,
};

pub(crate) const BLOCK: u64 = 64 << 10;

/// Calls `visit` with the offset and the data of each segment below `size`, in order. The file may change meanwhile.
pub(crate) fn read(node: &Node, size: u64, mut visit: impl FnMut(u64, &[u8]) -> Result<()>) -> Result<()> {
    let mut buffer = vec![0; size.min(BLOCK) as usize];
    let mut offset = 0;
    while offset < size {
        let Some(start) = seek(node, offset, Whence::SeekData)? else { break };
        let Some(hole) = seek(node, start, Whence::SeekHole)? else { break };
        offset = start;
        while offset < hole.min(size) {
            let length = block_end(offset).min(hole).min(size) - offset;
            let count = node.file.read_at(&mut buffer[..length as usize], offset).context("read", &node.path)?;
            if count == 0 {
                return Ok(());
            }
            visit(offset, &buffer[..count])?;
            offset += count as u64;
        }
    }
    Ok(())
}

/// The end of the block that contains the offset.
pub(crate) fn block_end(offset: u64) -> u64 {
    (offset | (BLOCK - 1)).saturating_add(1)
}

/// `None` if the file ends first.
pub(crate) fn seek(node: &Node, offset: u64, whence: Whence) -> Result<Option<u64>> {
    match lseek(&node.file, offset.cast_signed(), whence) {
        Err(Errno::ENXIO) => Ok(None),
        found => Ok(Some(found.context("find the data in", &node.path)?.cast_unsigned())),
    }
}
