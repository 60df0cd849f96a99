//! Finds the entries of a root that share an inode, during one pass.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    rc::Rc,
};

use nix::sys::stat::FileStat;

/// By device and inode number.
#[derive(Default)]
pub(super) struct HardLinks(BTreeMap<(u64, u64), FirstLink>);

struct FirstLink {
    /// Shared by the directory's entries, to save memory.
    directory: Rc<Path>,
    name: Box<Path>,
}

impl HardLinks {
    /// The path under which the inode was already listed.
    pub(super) fn first(&self, stat: &FileStat) -> Option<PathBuf> {
        // In a live pass, a new file can have the number of a deleted one.
        let first = self.0.get(&(stat.st_dev, stat.st_ino)).filter(|_| stat.st_nlink > 1)?;
        Some(first.directory.join(&first.name))
    }

    pub(super) fn add(&mut self, stat: &FileStat, directory: &Rc<Path>, name: &Path) {
        if stat.st_nlink > 1 {
            self.0.insert((stat.st_dev, stat.st_ino), FirstLink { directory: directory.clone(), name: name.into() });
        }
    }
}
