//! Measures the disk usage of a tree of any depth.

use std::{collections::HashSet, path::Path};

use nix::sys::stat::{SFlag, lstat};

use crate::{
    error::{Context, SyncError},
    node::{Node, file_type},
    walk::Walk,
};

/// The unit of `st_blocks`.
const BLOCK_SIZE: u64 = 512;

/// Disk usage in bytes, without file systems mounted below `top`. Concurrent changes may or may not be counted.
pub fn disk_usage(top: &Path) -> Result<u64, SyncError> {
    let stat = lstat(top).context("inspect", top)?;
    let mut bytes = stat.st_blocks.unsigned_abs() * BLOCK_SIZE;
    if file_type(stat.st_mode) != SFlag::S_IFDIR {
        return Ok(bytes);
    }
    let (root, mut walk, mut seen) = (Node::root(top)?, Walk::default(), HashSet::new());
    while let Some(path) = walk.next() {
        let directory = match root.directory(&path) {
            Ok(Some(directory)) => directory,
            Ok(None) | Err(SyncError::MountPoint { .. }) => continue,
            Err(error) => return Err(error),
        };
        directory.for_each_entry(|name| {
            let Some(stat) = directory.stat_entry(name)? else { return Ok(()) };
            if file_type(stat.st_mode) == SFlag::S_IFDIR {
                walk.add(name);
            } else if stat.st_nlink > 1 && !seen.insert(stat.st_ino) {
                return Ok(());
            }
            bytes += stat.st_blocks.unsigned_abs() * BLOCK_SIZE;
            Ok(())
        })?;
    }
    Ok(bytes)
}
