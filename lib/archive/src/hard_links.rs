//! Recognizes the hard links of a tree during a walk.

use std::{
    collections::{HashMap, hash_map},
    os::unix::fs::MetadataExt,
    path::PathBuf,
    time::SystemTime,
};

use crate::{Node, TreeError, error::Context};

/// Device, inode number and creation time. The time distinguishes a new file that reuses a deleted one's number.
type Inode = (u64, u64, Option<SystemTime>);

/// The first path of each file with several hard links, and the number of its links that are still to come.
#[derive(Default)]
pub(crate) struct HardLinks(HashMap<Inode, (PathBuf, u64)>);

impl HardLinks {
    /// The path under which the walk has already met this file.
    pub(crate) fn earlier(&mut self, node: &Node) -> Result<Option<PathBuf>, TreeError> {
        if node.is_dir() || node.stat.st_nlink < 2 {
            return Ok(None);
        }
        let stat = node.handle.0.metadata().context("stat", &node.path)?;
        Ok(match self.0.entry((stat.dev(), stat.ino(), stat.created().ok())) {
            hash_map::Entry::Vacant(first) => {
                first.insert((node.path.clone(), stat.nlink().saturating_sub(1)));
                None
            }
            hash_map::Entry::Occupied(last) if last.get().1 <= 1 => Some(last.remove().0),
            hash_map::Entry::Occupied(mut known) => {
                known.get_mut().1 -= 1;
                Some(known.get().0.clone())
            }
        })
    }
}
