//! Access to files that never follows a symlink, crosses a mount point or leaves a root.

use std::{
    ffi::OsStr,
    fs::File,
    os::{fd::AsRawFd, unix::ffi::OsStrExt},
    path::{Path, PathBuf},
};

use nix::{
    dir::Dir,
    errno::Errno,
    fcntl::{AtFlags, OFlag, OpenHow, ResolveFlag, open, openat2},
    libc,
    sys::{
        stat::{FileStat, Mode, SFlag, fstat, fstatat},
        statvfs::fstatvfs,
    },
};

use crate::error::{Context, Result, SyncError};

const PATH_MAX: usize = libc::PATH_MAX as usize;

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
        match open_beneath(&self.file, relative, flags) {
            Ok(file) => Ok(Some(Self { file, path })),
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

    /// A path for the system calls that do not accept an `O_PATH` descriptor. Following it leads to exactly this inode,
    /// even if that is a symlink.
    pub(crate) fn proc_path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.file.as_raw_fd()).into()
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
        match fstatat(&self.file, name, AtFlags::AT_SYMLINK_NOFOLLOW) {
            Err(Errno::ENOENT) => Ok(None),
            Err(error) => Err(error).context("inspect", &self.path.join(name)),
            Ok(stat) => Ok(Some(stat)),
        }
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

/// Resolves the path in several steps if necessary, because trees can be deeper than `PATH_MAX`.
fn open_beneath(directory: &File, path: &Path, flags: OFlag) -> nix::Result<File> {
    let step = |directory: &File, path: &[u8], flags: OFlag| {
        let resolve = ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_SYMLINKS | ResolveFlag::RESOLVE_NO_XDEV;
        let how = OpenHow::new().flags(flags | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC).resolve(resolve);
        openat2(directory, if path.is_empty() { &b"."[..] } else { path }, how).map(File::from)
    };
    let (mut parent, mut rest) = (None, path.as_os_str().as_bytes());
    while let Some(slash) = rest.get(..PATH_MAX).and_then(|head| head.iter().rposition(|byte| *byte == b'/')) {
        parent = Some(step(parent.as_ref().unwrap_or(directory), &rest[..slash], OFlag::O_PATH | OFlag::O_DIRECTORY)?);
        rest = &rest[slash + 1..];
    }
    step(parent.as_ref().unwrap_or(directory), rest, flags)
}
