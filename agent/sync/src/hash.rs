//! The BLAKE3 hashes of paths, data and listings.

use std::{os::unix::ffi::OsStrExt, path::Path};

use bytes::Bytes;
use nix::sys::stat::{FileStat, SFlag};

use crate::node::file_type;

/// Identifies a path within all roots.
pub(crate) type Key = [u8; 12];
pub(crate) type Hash = [u8; 16];

/// Hashes with a random key for each connection. The programs that write the files do not know it and cannot search
/// for collisions, so hashes can be truncated to save memory.
#[derive(Clone, Copy)]
pub(crate) struct Hasher(pub [u8; 32]);

impl Hasher {
    pub(crate) fn directory(&self, root: u64, path: &Path) -> Key {
        self.child(&root.to_le_bytes(), path)
    }

    pub(crate) fn entry(&self, directory: &Key, name: &Path) -> Key {
        self.child(directory, name)
    }

    pub(crate) fn data<const N: usize>(&self, data: &[u8]) -> [u8; N] {
        truncate(&blake3::keyed_hash(&self.0, data))
    }

    fn child(&self, parent: &[u8], path: &Path) -> Key {
        let mut hasher = blake3::Hasher::new_keyed(&self.0);
        hasher.update(&[parent.len() as u8]).update(parent).update(path.as_os_str().as_bytes());
        truncate(&hasher.finalize())
    }
}

fn truncate<const N: usize>(hash: &blake3::Hash) -> [u8; N] {
    std::array::from_fn(|index| hash.as_bytes()[index])
}

/// The digest of a pass: the path, type, mode, owner, mtime, size and device number of each entry, in order.
#[derive(Default)]
pub(crate) struct Listing(blake3::Hasher);

impl Listing {
    pub(crate) fn add(&mut self, key: &Key, stat: &FileStat) {
        // The size of other types depends on the file system.
        let size = if file_type(stat.st_mode) == SFlag::S_IFREG { stat.st_size } else { 0 };
        let [mode, uid, gid] = [stat.st_mode, stat.st_uid, stat.st_gid].map(i64::from);
        let fields = [mode, uid, gid, stat.st_mtime, stat.st_mtime_nsec, size, stat.st_rdev.cast_signed()];
        self.0.update(b"e").update(key).update(fields.map(i64::to_le_bytes).as_flattened());
    }

    pub(crate) fn add_hard_link(&mut self, key: &Key, target: &[u8]) {
        self.0.update(b"l").update(key).update(target).update(&[0]);
    }

    pub(crate) fn digest(&self) -> Bytes {
        Bytes::copy_from_slice(self.0.finalize().as_bytes())
    }
}
