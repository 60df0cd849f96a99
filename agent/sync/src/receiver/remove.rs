//! Removes an entry with everything below it.

use std::path::Path;

use nix::{
    errno::Errno,
    unistd::{UnlinkatFlags, unlinkat},
};

use crate::{
    error::{Context, Result},
    node::Node,
    walk::{Step, Walk},
};

pub(super) fn remove(directory: &Node, name: &Path) -> Result<()> {
    if unlink(directory, name)? {
        return Ok(());
    }
    let mut walk = Walk::new(name);
    while let Some(step) = walk.next() {
        match step {
            Step::Enter(path) => {
                let Some(entered) = directory.directory(&path)? else { continue };
                entered.for_each_entry(|name| {
                    if !unlink(&entered, name)? {
                        walk.add(name);
                    }
                    Ok(())
                })?;
            }
            Step::Leave(path) => {
                if let (Some(parent), Some(name)) = (path.parent(), path.file_name())
                    && let Some(parent) = directory.directory(parent)?
                {
                    unlinkat(&parent.file, name, UnlinkatFlags::RemoveDir)
                        .context("remove", &parent.path.join(name))?;
                }
            }
        }
    }
    Ok(())
}

/// Returns false if the entry is a directory.
fn unlink(directory: &Node, name: &Path) -> Result<bool> {
    match unlinkat(&directory.file, name, UnlinkatFlags::NoRemoveDir) {
        Ok(()) | Err(Errno::ENOENT) => Ok(true),
        Err(Errno::EISDIR) => Ok(false),
        Err(error) => Err(error).context("remove", &directory.path.join(name)),
    }
}
