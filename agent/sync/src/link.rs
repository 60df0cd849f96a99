//! Copies a tree on one file system without copying its data.

use std::path::Path;

use nix::{
    errno::Errno,
    fcntl::AtFlags,
    sys::stat::{Mode, SFlag, mkdirat},
    unistd::{linkat, syncfs},
};

use crate::{
    attributes,
    error::{Context, Result},
    node::{Node, file_type},
    walk::Walk,
};

/// Fills the empty directory `to` with new directories and hard links to all other entries of `from`, and syncs it.
/// Neither tree may be written to afterwards, except by [`crate::receive`], which replaces files with several links.
pub fn link_tree(from: &Path, to: &Path) -> Result<()> {
    let (source_root, target_root) = (Node::root(from)?, Node::root(to)?);
    let mut walk = Walk::default();
    while let Some(path) = walk.next() {
        let open = |root: &Node| root.directory(&path)?.ok_or(Errno::ENOENT).context("open", &root.path.join(&path));
        let (source, target) = (open(&source_root)?, open(&target_root)?);
        source.for_each_entry(|name| {
            let is_directory = source.stat_entry(name)?.is_some_and(|stat| file_type(stat.st_mode) == SFlag::S_IFDIR);
            let created = if is_directory {
                walk.add(name);
                mkdirat(&target.file, name, Mode::S_IRWXU)
            } else {
                linkat(&source.file, name, &target.file, name, AtFlags::empty())
            };
            created.context("create", &target.path.join(name))
        })?;
        // This comes last, because each new entry changes the directory's time.
        attributes::apply(&target, &attributes::read(&source, &source.stat()?)?)?;
    }
    syncfs(&target_root.file).context("sync", to)
}
