//! Reads a container's files from the layers of its root file system: the merged view, and the container's changes.
//!
//! The layers are read directly from the host's disk, with overlayfs semantics (the kernel's
//! Documentation/filesystems/overlayfs.rst): the topmost entry of a name wins, a whiteout hides the entries below, and
//! an opaque directory or a non-directory hides whole directories below. So no mount is needed, and the container need
//! not be running.
//!
//! Guarantees: no path escapes a layer and no symlink is followed ([`Root`]); only regular files are opened for
//! reading; memory is bounded for any directory tree. A concurrent change is seen in either its old or its new state.
//! Containers are mounted without `redirect_dir` and `metacopy`, which this module does not understand.

mod diff;
mod export;
mod upper;

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, btree_map},
    ffi::OsString,
    fs::File,
    io,
    path::{Path, PathBuf},
};

use nix::{errno::Errno, sys::stat::FileStat};
use roster_archive::{Root, fd, read::MAX_PATH};

use crate::overlay::is_opaque;

/// Maximum number of entries in one directory. Each takes a few hundred bytes of memory.
const MAX_NAMES: usize = 500_000;

/// The layers of a root file system, topmost first.
#[derive(Debug)]
pub struct Layers(Vec<Root>);

/// How a path changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    Added,
    Changed,
    Deleted,
}

/// A directory of the merged tree that is being walked.
struct Level<T> {
    path: PathBuf,
    /// The layers in which to look for its subdirectories.
    among: Vec<usize>,
    names: btree_map::IntoIter<OsString, T>,
}

impl Layers {
    pub fn open(paths: &[PathBuf]) -> io::Result<Self> {
        paths.iter().map(|path| Root::layer(path)).collect::<io::Result<_>>().map(Self)
    }

    fn all(&self) -> Vec<usize> {
        (0..self.0.len()).collect()
    }

    /// Opens the directories of the layers `among` that merge into the one at `path`, topmost first.
    fn directories(&self, path: &Path, among: &[usize]) -> io::Result<Vec<(usize, File)>> {
        if path.as_os_str().len() >= MAX_PATH {
            let text = format!("directories are nested too deep: a path has more than {MAX_PATH} bytes");
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, text));
        }
        let mut found = Vec::new();
        for layer in among {
            match self.0[*layer].open_directory(path) {
                Ok(dir) => {
                    let opaque = is_opaque(&dir)?;
                    found.push((*layer, dir));
                    if opaque {
                        break;
                    }
                }
                Err(Errno::ENOENT) => {}
                // A non-directory, including a whiteout, hides the layers below.
                Err(Errno::ENOTDIR | Errno::ELOOP) => break,
                Err(errno) => return Err(errno.into()),
            }
        }
        Ok(found)
    }
}

/// Returns the topmost entry of each name in these directories, including whiteouts.
fn names(dirs: &[(usize, File)]) -> io::Result<BTreeMap<OsString, (usize, FileStat)>> {
    let mut found = BTreeMap::new();
    for (layer, dir) in dirs {
        for name in fd::names(dir)? {
            let name = name?;
            if found.contains_key(&name) {
                continue;
            }
            // The entry may have been removed since it was listed.
            let Some(stat) = fd::stat_at(dir, &name)? else { continue };
            if found.len() >= MAX_NAMES {
                let text = format!("a directory has more than {MAX_NAMES} names");
                return Err(io::Error::new(io::ErrorKind::FileTooLarge, text));
            }
            found.insert(name, (*layer, stat));
        }
    }
    Ok(found)
}
