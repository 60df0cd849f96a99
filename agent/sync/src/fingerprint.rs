//! Proves that a tree has not changed, without reading its files.

use std::path::Path;

use nix::sys::stat::SFlag;

use crate::{
    error::Result,
    hash::Hasher,
    node::{Node, file_type},
    stamp::{self, Settler, Stamp},
    walk::Walk,
};

/// Two equal results mean that nothing was written in between. `None` if an entry has changed too recently for that, or
/// the file system's timestamps prove nothing.
pub fn fingerprint(top: &Path) -> Result<Option<String>> {
    let (root, mut walk) = (Node::root(top)?, Walk::default());
    let Some(settler) = Settler::new(&root, stamp::MIN_AGE)? else { return Ok(None) };
    // Names need no hashing, because a new name changes the stamp of its directory.
    let mut digest = blake3::Hasher::new();
    let mut add = |node: &Node| -> Result<bool> {
        let (stat, is_settled) = settler.settle(node)?;
        digest.update(&Stamp::new(&Hasher([0; 32]), &stat).to_bytes());
        Ok(is_settled)
    };
    while let Some(path) = walk.next() {
        let Some(directory) = root.directory(&path)? else { return Ok(None) };
        let mut is_settled = add(&directory)?;
        directory.for_each_entry(|name| {
            match directory.stat_entry(name)? {
                Some(stat) if file_type(stat.st_mode) == SFlag::S_IFDIR => walk.add(name),
                Some(stat) if is_settled => match directory.open_entry(name, &stat)? {
                    Some(node) => is_settled = add(&node)?,
                    None => is_settled = false,
                },
                _ => is_settled = false,
            }
            Ok(())
        })?;
        if !is_settled {
            return Ok(None);
        }
    }
    Ok(Some(digest.finalize().to_string()))
}
