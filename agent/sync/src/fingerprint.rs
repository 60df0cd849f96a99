//! Proves that a tree has not changed, without reading its files.
//!
//! A fingerprint is a digest of all stamps. It proves something only once each file has been settled (see [`stamp`]),
//! which takes ten times as long as reading the stamps. A file stays settled for as long as its stamp is the same. So a
//! tree is not settled again if its stamps give a digest that this process has already returned.

use std::{collections::VecDeque, path::Path, time::Duration};

use nix::sys::stat::{FileStat, SFlag};
use parking_lot::Mutex;

use crate::{
    error::Result,
    hash::Hasher,
    node::{Node, file_type},
    stamp::{self, Settler, Stamp},
    walk::Walk,
};

const MAX_REMEMBERED: usize = 256;

/// The latest fingerprints, the oldest first. They include devices and inodes, so each belongs to one tree.
static SETTLED: Mutex<VecDeque<blake3::Hash>> = Mutex::new(VecDeque::new());

/// Two equal results mean that nothing was written in between. `None` if an entry has changed too recently for that, or
/// the file system's timestamps prove nothing.
pub fn fingerprint(top: &Path) -> Result<Option<String>> {
    fingerprint_with_min_age(top, stamp::MIN_AGE)
}

pub(crate) fn fingerprint_with_min_age(top: &Path, min_age: Duration) -> Result<Option<String>> {
    let root = Node::root(top)?;
    let Some(settler) = Settler::new(&root, min_age)? else { return Ok(None) };
    let Some(digest) = hash_stamps(&root, &settler, |_, _, listed| Ok(Some(listed)))? else { return Ok(None) };
    if SETTLED.lock().contains(&digest) {
        return Ok(Some(digest.to_string()));
    }
    let settle = |directory: &Node, name: &Path, listed: FileStat| {
        let Some(node) = directory.open_entry(name, &listed)? else { return Ok(None) };
        let (stat, is_settled) = settler.settle(&node)?;
        Ok(is_settled.then_some(stat))
    };
    let Some(digest) = hash_stamps(&root, &settler, settle)? else { return Ok(None) };
    let mut settled = SETTLED.lock();
    if settled.len() == MAX_REMEMBERED {
        settled.pop_front();
    }
    settled.push_back(digest);
    Ok(Some(digest.to_string()))
}

/// `inspect` gets each entry that is not a directory, with its parent and its listed status, and returns the status to
/// hash. The result is `None` if that returns `None`, or if the tree is changing.
fn hash_stamps(
    root: &Node,
    settler: &Settler,
    inspect: impl Fn(&Node, &Path, FileStat) -> Result<Option<FileStat>>,
) -> Result<Option<blake3::Hash>> {
    // Names need no hashing, because a new name changes the stamp of its directory.
    let (mut digest, mut walk) = (blake3::Hasher::new(), Walk::default());
    let mut add = |stat: &FileStat| _ = digest.update(&Stamp::new(&Hasher([0; 32]), stat).to_bytes());
    while let Some(path) = walk.next() {
        let Some(directory) = root.directory(&path)? else { return Ok(None) };
        let (stat, mut is_settled) = settler.settle(&directory)?;
        add(&stat);
        directory.for_each_entry(|name| {
            match directory.stat_entry(name)? {
                Some(stat) if file_type(stat.st_mode) == SFlag::S_IFDIR => walk.add(name),
                Some(stat) if is_settled => match inspect(&directory, name, stat)? {
                    Some(stat) => add(&stat),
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
    Ok(Some(digest.finalize()))
}
