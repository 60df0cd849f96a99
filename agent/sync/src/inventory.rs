//! Counts what a tree contains, so that lost and truncated files can be noticed without reading them.

use std::path::Path;

use nix::sys::stat::SFlag;

use crate::{
    error::Result,
    node::{Node, file_type},
    walk::Walk,
};

/// The number of entries, and the total length of the regular files. Neither depends on the file system.
pub fn inventory(top: &Path) -> Result<(u64, u64)> {
    let (root, mut walk) = (Node::root(top)?, Walk::default());
    let (mut entries, mut bytes) = (0, 0_u64);
    while let Some(path) = walk.next() {
        let Some(directory) = root.directory(&path)? else { continue };
        directory.for_each_entry(|name| {
            let Some(stat) = directory.stat_entry(name)? else { return Ok(()) };
            entries += 1;
            match file_type(stat.st_mode) {
                SFlag::S_IFDIR => walk.add(name),
                SFlag::S_IFREG => bytes = bytes.saturating_add(stat.st_size.unsigned_abs()),
                _ => {}
            }
            Ok(())
        })?;
    }
    Ok((entries, bytes))
}
