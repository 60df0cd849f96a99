//! Access to files through descriptors, which keep referring to the same file if a container replaces its name.

use std::{
    ffi::{OsStr, OsString},
    fs::{self, File},
    io,
    os::fd::{AsFd, AsRawFd},
    path::{Path, PathBuf},
};

use nix::{
    errno::Errno,
    fcntl::{OFlag, openat},
    sys::stat::Mode,
};

use crate::{Root, TreeError, unpack::cannot};

/// An `O_PATH` handle to the root directory.
pub(super) fn top(root: &Root) -> Result<File, TreeError> {
    let path = Path::new(".");
    root.directory(path).map(File::from).map_err(|error| cannot("open", path)(error.into()))
}

/// An `O_PATH` handle to an entry of the directory, if it exists. A symlink is not followed.
pub(super) fn child(parent: impl AsFd, name: &OsStr) -> io::Result<Option<File>> {
    match openat(parent, name, OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC, Mode::empty()) {
        Err(Errno::ENOENT) => Ok(None),
        found => Ok(Some(found?.into())),
    }
}

/// A path for system calls that do not accept an `O_PATH` descriptor. It resolves to a symlink itself, not its target.
pub(super) fn proc_path(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// The names in the directory, sorted.
pub(super) fn names(directory: &File) -> io::Result<Vec<OsString>> {
    let entries = fs::read_dir(proc_path(directory))?;
    let mut names = entries.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>()?;
    names.sort_unstable();
    Ok(names)
}
