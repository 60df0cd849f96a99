//! Moves the entries of one directory into another, which a container may be using.

use std::{ffi::OsStr, fs::File, io, os::unix::fs::MetadataExt, path::Path};

use nix::{
    errno::Errno,
    fcntl::{OFlag, OpenHow, ResolveFlag, openat2, renameat},
};

use super::handle;
use crate::{MAX_DEPTH, TreeError, unpack::cannot};

/// Finds what would make [`merge`] skip an entry or fail halfway.
pub(super) fn check(from: &File, to: &File, path: &Path, depth: usize) -> Result<(), TreeError> {
    each_entry(from, path, depth, |name, path| {
        let Some([new, old]) = both(from, to, name).map_err(cannot("open", path))? else { return Ok(()) };
        if is_on_other_mount(to, name, &old.0).map_err(cannot("open", path))? {
            return Err(TreeError::Mounted(path.to_owned()));
        }
        match (new.1, old.1) {
            (true, true) => check(&new.0, &old.0, path, depth + 1),
            (true, false) => Err(TreeError::InTheWay(path.to_owned())),
            (false, true) => Err(TreeError::OntoDirectory(path.to_owned())),
            (false, false) => Ok(()),
        }
    })
}

/// Directories that exist on both sides are merged instead of replaced, because they may be open or mounted.
pub(super) fn merge(from: &File, to: &File, path: &Path, depth: usize) -> Result<(), TreeError> {
    each_entry(from, path, depth, |name, path| {
        if let Some([(new, true), (old, true)]) = both(from, to, name).map_err(cannot("open", path))? {
            return merge(&new, &old, path, depth + 1);
        }
        match renameat(from, name, to, name) {
            // A container has created an entry of another type since the check. Keep that, because it is newer.
            Ok(()) | Err(Errno::EISDIR | Errno::ENOTDIR) => Ok(()),
            Err(error) => Err(cannot("replace", path)(error.into())),
        }
    })
}

fn each_entry(
    directory: &File,
    path: &Path,
    depth: usize,
    visit: impl Fn(&OsStr, &Path) -> Result<(), TreeError>,
) -> Result<(), TreeError> {
    if depth > MAX_DEPTH {
        return Err(TreeError::TooDeep(path.to_owned()));
    }
    let names = handle::names(directory).map_err(cannot("read", path))?;
    names.iter().try_for_each(|name| visit(name, &path.join(name)))
}

/// The entries of this name in the two directories, if both exist, and whether each is a directory.
fn both(from: &File, to: &File, name: &OsStr) -> io::Result<Option<[(File, bool); 2]>> {
    let Some(old) = handle::child(to, name)? else { return Ok(None) };
    let Some(new) = handle::child(from, name)? else { return Ok(None) };
    let typed = |file: File| file.metadata().map(|stat| (file, stat.is_dir()));
    Ok(Some([typed(new)?, typed(old)?]))
}

/// A bind mount has its parent's device number, and a Btrfs subvolume is not a mount, so both tests are needed.
fn is_on_other_mount(parent: &File, name: &OsStr, found: &File) -> io::Result<bool> {
    let flags = OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    let opened = openat2(parent, name, OpenHow::new().flags(flags).resolve(ResolveFlag::RESOLVE_NO_XDEV));
    let stat = found.metadata()?;
    Ok(matches!(opened, Err(Errno::EXDEV)) || stat.is_dir() && stat.dev() != parent.metadata()?.dev())
}
