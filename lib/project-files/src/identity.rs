//! Tells whether a node sees the checkout itself, or only another directory at the same path, as a cloned VM does.

use std::{fs, os::unix::fs::MetadataExt, path::Path};

use roster_proto::wire::FileIdentity;

/// `None` if the path cannot be read.
pub fn read(path: &Path, is_on_file_server: bool) -> Option<FileIdentity> {
    let metadata = fs::metadata(path).ok()?;
    // Only Linux has this file, and no other system can be a node.
    let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    Some(FileIdentity { boot_id, device: metadata.dev(), inode: metadata.ino(), is_on_file_server })
}

/// A file server shows the same inode numbers to all its clients.
pub fn is_same(local: &FileIdentity, on_node: &FileIdentity) -> bool {
    let is_same_disk = local.boot_id == on_node.boot_id && local.device == on_node.device;
    local.inode == on_node.inode && (is_same_disk || on_node.is_on_file_server)
}
