//! Resolves the symlinks in a directory path of a layer.
//!
//! Packages built for systems where `/lib` is a directory are unpacked where it is a symlink to `/usr/lib`, and their
//! files belong in the symlink's target. Symlinks resolve as they will in the container: an absolute target is relative
//! to the root, `..` cannot go above it, and symlinks of lower layers apply unless this layer hides them.
//!
//! This module only computes paths. They are opened by calls that do not follow symlinks ([`Root`]), so at worst a
//! bug here puts a file into another directory of the same layer.

use std::{
    ffi::{OsStr, OsString},
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

use nix::{errno::Errno, fcntl::readlinkat, sys::stat::SFlag};
use roster_archive::{Root, fd, read::MAX_PATH};

use crate::{limits::Limits, overlay::is_opaque};

/// Maximum number of symlinks in one path, the same as in the kernel.
const LINKS: usize = 40;

#[derive(Debug)]
pub(super) enum ResolveError {
    TooManyLinks,
    TooLong,
    Io(std::io::Error),
}

impl<E: Into<std::io::Error>> From<E> for ResolveError {
    fn from(error: E) -> Self {
        Self::Io(error.into())
    }
}

/// What one path component resolves to.
enum Next {
    Link(OsString),
    /// A directory that exists in these layers. If there are none, it has yet to be created.
    Into(Vec<usize>),
}

/// Resolves `path` in these layers (topmost first). Components that do not exist are kept as they are.
pub(super) fn route(layers: &[&Root], path: &Path, limits: &Limits) -> Result<PathBuf, ResolveError> {
    let mut reached = PathBuf::new();
    // For the root and each resolved component, the layers that have that directory.
    let mut levels: Vec<Vec<usize>> = vec![(0..layers.len()).collect()];
    let mut ahead: Vec<OsString> = path.iter().rev().map(OsStr::to_owned).collect();
    let mut links = 0;
    while let Some(name) = ahead.pop() {
        if name == ".." {
            if reached.pop() {
                levels.pop();
            }
            continue;
        }
        let among = levels.last().map(Vec::as_slice).unwrap_or_default();
        match next(layers, among, &reached, &name)? {
            Next::Into(inside) => {
                reached.push(name);
                levels.push(inside);
            }
            Next::Link(target) => {
                links += 1;
                if links > LINKS {
                    return Err(ResolveError::TooManyLinks);
                }
                if target.as_bytes().starts_with(b"/") {
                    reached.clear();
                    levels.truncate(1);
                }
                let names = target.as_bytes().split(|&b| b == b'/').filter(|name| !matches!(*name, b"" | b"."));
                ahead.extend(names.rev().map(|name| OsStr::from_bytes(name).to_owned()));
            }
        }
        if levels.len() + ahead.len() > limits.path_depth || reached.as_os_str().len() > MAX_PATH {
            return Err(ResolveError::TooLong);
        }
    }
    Ok(reached)
}

fn next(layers: &[&Root], among: &[usize], reached: &Path, name: &OsStr) -> Result<Next, ResolveError> {
    let mut inside = Vec::new();
    for &layer in among {
        let dir = layers[layer].directory(reached)?;
        match fd::stat_at(&dir, name)? {
            None => {}
            Some(stat) if fd::is_dir(&stat) => {
                inside.push(layer);
                if is_opaque(&fd::open_dir_at(&dir, name)?)? {
                    break;
                }
            }
            // A directory in a higher layer hides the symlink.
            Some(stat) if fd::file_type(&stat) == SFlag::S_IFLNK && inside.is_empty() => {
                return Ok(Next::Link(readlinkat(&dir, name)?));
            }
            // A whiteout or a file hides the layers below.
            Some(_) => break,
        }
    }
    Ok(Next::Into(inside))
}

/// Whether an error from opening a path without following symlinks means that resolving them might help.
pub(super) fn may_involve_symlink(errno: Errno) -> bool {
    matches!(errno, Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP)
}
