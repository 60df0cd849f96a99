//! Access to files that never follows a symlink, crosses a mount point or leaves a root.

use std::{
    ffi::OsStr,
    fs::File,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

use nix::{
    dir::Dir,
    errno::Errno,
    fcntl::{OFlag, ResolveFlag, open},
    libc,
    sys::{
        stat::{FileStat, Mode, SFlag, fstat},
        statvfs::fstatvfs,
    },
};
use roster_archive::{TreeError, fd, open_beneath, remove::remove};

use crate::error::{Context, Result, SyncError};

/// An open file of any type.
pub(crate) struct Node {
    pub file: File,
    /// Only for error messages.
    pub path: PathBuf,
}

impl Node {
    pub(crate) fn root(path: &Path) -> Result<Self> {
        let flags = OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        Ok(Self { file: open(path, flags, Mode::empty()).context("open", path)?.into(), path: path.to_owned() })
    }

    /// Opens a directory below this one, or this one again if the path is empty. `None` if there is no directory.
    pub(crate) fn directory(&self, path: &Path) -> Result<Option<Self>> {
        self.open(path, OFlag::O_DIRECTORY | OFlag::O_NOATIME)
    }

    /// Returns a handle that cannot read or write, because opening a device or a pipe has side effects.
    pub(crate) fn find(&self, path: &Path) -> Result<Option<Self>> {
        self.open(path, OFlag::O_PATH)
    }

    fn open(&self, relative: &Path, flags: OFlag) -> Result<Option<Self>> {
        let path = if relative.as_os_str().is_empty() { self.path.clone() } else { self.path.join(relative) };
        match open_beneath(&self.file, relative, flags | OFlag::O_NOFOLLOW, ResolveFlag::RESOLVE_NO_XDEV) {
            Ok(file) => Ok(Some(Self { file: file.into(), path })),
            Err(Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP) => Ok(None),
            Err(Errno::EXDEV) => Err(SyncError::MountPoint { path }),
            Err(error) => Err(error).context("open", &path),
        }
    }

    /// Opens the result of [`Self::find`] for I/O. The caller has checked that it is a regular file.
    pub(crate) fn reopen(self, access: OFlag) -> Result<Self> {
        let file = open(&self.proc_path(), access | OFlag::O_NOATIME | OFlag::O_CLOEXEC, Mode::empty());
        Ok(Self { file: file.context("open", &self.path)?.into(), path: self.path })
    }

    /// `None` if the entry has vanished or changed its type since it had the status `listed`.
    pub(crate) fn open_entry(&self, name: &Path, listed: &FileStat) -> Result<Option<Self>> {
        let Some(node) = self.find(name)? else { return Ok(None) };
        match file_type(node.stat()?.st_mode) {
            found if found != file_type(listed.st_mode) => Ok(None),
            SFlag::S_IFREG => node.reopen(OFlag::O_RDONLY).map(Some),
            _ => Ok(Some(node)),
        }
    }

    pub(crate) fn proc_path(&self) -> PathBuf {
        fd::proc_path(&self.file)
    }

    pub(crate) fn stat(&self) -> Result<FileStat> {
        fstat(&self.file).context("inspect", &self.path)
    }

    /// The available bytes of its file system.
    pub(crate) fn free_space(&self) -> Result<u64> {
        let disk = fstatvfs(&self.file).context("measure the free space of", &self.path)?;
        Ok(disk.blocks_available().saturating_mul(disk.fragment_size()))
    }

    pub(crate) fn stat_entry(&self, name: &Path) -> Result<Option<FileStat>> {
        fd::stat_at(&self.file, name.as_os_str()).context("inspect", &self.path.join(name))
    }

    /// Removes an entry with everything below it.
    pub(crate) fn remove(&self, name: &Path) -> Result<()> {
        remove(&self.file, &self.path.join(name)).map_err(|error| match error {
            TreeError::Mounted(path) => SyncError::MountPoint { path },
            TreeError::Io { action, path, source } => SyncError::Io { action, path, error: source },
            error => SyncError::Io { action: "remove", path: self.path.join(name), error: error.into() },
        })
    }

    /// Calls `visit` with the name of each entry of a [`Self::directory`], without holding all names in memory.
    pub(crate) fn for_each_entry(&self, mut visit: impl FnMut(&Path) -> Result<()>) -> Result<()> {
        let file = self.file.try_clone().context("list", &self.path)?;
        for entry in Dir::from_fd(file.into()).context("list", &self.path)? {
            let entry = entry.context("list", &self.path)?;
            match entry.file_name().to_bytes() {
                b"." | b".." => {}
                name => visit(Path::new(OsStr::from_bytes(name)))?,
            }
        }
        Ok(())
    }
}

pub(crate) fn file_type(mode: u32) -> SFlag {
    SFlag::from_bits_truncate(mode & libc::S_IFMT)
}
