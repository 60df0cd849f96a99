//! Moves the entries of one directory into another, which a container may be using.

use std::path::PathBuf;

use nix::{errno::Errno, fcntl::renameat};

use crate::{Node, TreeError, error::Context, is_mount_point};

/// Finds what would make [`merge`] skip an entry or fail halfway. Returns the first file that it would overwrite.
pub(super) fn check(from: &Node, to: &Node) -> Result<Option<PathBuf>, TreeError> {
    let mut first = None;
    for new in from.children()? {
        let new = new?;
        let Some(old) = to.child(new.name())? else { continue };
        // A Btrfs subvolume is not a mount, but nothing can be renamed into it either.
        let is_subvolume = old.is_dir() && old.stat.st_dev != to.stat.st_dev;
        if is_subvolume || is_mount_point(&to.handle.0, old.name()) == Ok(true) {
            return Err(TreeError::Mounted(old.path));
        }
        let overwritten = match (new.is_dir(), old.is_dir()) {
            (true, true) => check(&new, &old)?,
            (true, false) => return Err(TreeError::InTheWay(old.path)),
            (false, true) => return Err(TreeError::OntoDirectory(old.path)),
            (false, false) => Some(old.path),
        };
        first = first.or(overwritten);
    }
    Ok(first)
}

/// Directories that exist on both sides are merged instead of replaced, because they may be open or mounted.
pub(super) fn merge(from: &Node, to: &Node) -> Result<(), TreeError> {
    for new in from.children()? {
        let new = new?;
        match to.child(new.name())? {
            Some(old) if new.is_dir() && old.is_dir() => merge(&new, &old)?,
            _ => match renameat(&from.handle.0, new.name(), &to.handle.0, new.name()) {
                // A container has created an entry of another type since the check. Keep that, because it is newer.
                Err(Errno::EISDIR | Errno::ENOTDIR) => {}
                renamed => renamed.context("replace", &new.path)?,
            },
        }
    }
    Ok(())
}
