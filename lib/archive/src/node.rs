//! A file of any type in a tree, and the walk through that tree.

use std::{
    ffi::OsStr,
    fs::File,
    os::unix::ffi::{OsStrExt, OsStringExt},
    path::{Path, PathBuf},
};

use nix::{
    errno::Errno,
    fcntl::OFlag,
    libc,
    sys::stat::{FileStat, SFlag},
};
use tar::EntryType;

use crate::{
    MAX_DEPTH, Root, TreeError, Xattrs,
    error::Context,
    fd::{self, file_type},
    read::Entry,
    root::platform::Handle,
};

/// A file that was found but not opened, because opening a device or a named pipe has side effects.
#[derive(Debug)]
pub struct Node {
    pub(crate) handle: Handle,
    pub stat: FileStat,
    /// For messages and archives only. The paths of its children begin with it.
    pub path: PathBuf,
    /// The number of levels below the start of the walk.
    pub depth: usize,
}

impl Root {
    /// Finds `path`. A final symlink is not followed unless `follow` is set.
    pub fn find(&self, path: &Path, follow: bool) -> nix::Result<Node> {
        Node::new(self.handle(path, follow)?, path.to_owned(), 0)
    }
}

impl Node {
    fn new(handle: Handle, path: PathBuf, depth: usize) -> nix::Result<Self> {
        Ok(Self { stat: handle.stat()?, handle, path, depth })
    }

    /// Starts a walk at an open file. Its path is empty.
    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    pub fn from_fd(file: impl std::os::fd::AsFd) -> std::io::Result<Self> {
        Ok(Self::new(Handle(file.as_fd().try_clone_to_owned()?.into()), PathBuf::new(), 0)?)
    }

    pub fn name(&self) -> &OsStr {
        self.path.file_name().unwrap_or_default()
    }

    pub fn is_dir(&self) -> bool {
        fd::is_dir(&self.stat)
    }

    /// An entry of this directory, if it exists. A symlink is not followed.
    pub fn child(&self, name: &OsStr) -> Result<Option<Self>, TreeError> {
        let path = self.path.join(name);
        match self.handle.child(name).and_then(|handle| Self::new(handle, path.clone(), self.depth + 1)) {
            Err(Errno::ENOENT) => Ok(None),
            Ok(child) if child.depth > MAX_DEPTH => Err(TreeError::TooDeep(path)),
            child => child.map(Some).context("open", &path),
        }
    }

    /// The entries of this directory, sorted by name, without those that are removed meanwhile. The depth is limited,
    /// so callers may recurse.
    pub fn children(&self) -> Result<impl Iterator<Item = Result<Self, TreeError>>, TreeError> {
        let names = fd::names(self.open(OFlag::O_DIRECTORY)?).and_then(Iterator::collect::<nix::Result<Vec<_>>>);
        let mut names = names.context("read", &self.path)?;
        names.sort_unstable();
        Ok(names.into_iter().filter_map(|name| self.child(&name).transpose()))
    }

    /// Opens the file for reading. The caller has checked that it is a regular file or a directory.
    pub fn open(&self, flags: OFlag) -> Result<File, TreeError> {
        self.handle.open(flags).context("read", &self.path)
    }

    /// The file's size as reported when it was found.
    pub fn size(&self) -> u64 {
        u64::try_from(self.stat.st_size).unwrap_or(0)
    }

    /// Whether the file takes less space on the disk than its size.
    pub fn may_have_holes(&self) -> bool {
        self.stat.st_blocks.saturating_mul(512) < self.stat.st_size
    }

    /// The file's metadata, without a size. A socket has no entry.
    pub fn entry(&self, xattrs: Xattrs) -> Result<Option<Entry>, TreeError> {
        let stat = &self.stat;
        let kind = match file_type(stat) {
            SFlag::S_IFREG => EntryType::Regular,
            SFlag::S_IFDIR => EntryType::Directory,
            SFlag::S_IFLNK => EntryType::Symlink,
            SFlag::S_IFIFO => EntryType::Fifo,
            SFlag::S_IFCHR => EntryType::Char,
            SFlag::S_IFBLK => EntryType::Block,
            _ => return Ok(None),
        };
        let link = kind.is_symlink().then(|| self.handle.link()).transpose().context("read the link", &self.path)?;
        // The types of modes and device numbers differ between systems.
        #[allow(clippy::unnecessary_cast)]
        let (mode, device) =
            (stat.st_mode as u32, (libc::major(stat.st_rdev) as u32, libc::minor(stat.st_rdev) as u32));
        Ok(Some(Entry {
            link: link.unwrap_or_default().into_vec(),
            mode: mode & 0o7777,
            uid: stat.st_uid,
            gid: stat.st_gid,
            mtime: (stat.st_mtime, u32::try_from(stat.st_mtime_nsec).unwrap_or(0)),
            device,
            xattrs: xattrs.read(&self.handle, kind).context("read the extended attributes of", &self.path)?,
            ..Entry::new(kind, self.path.as_os_str().as_bytes())
        }))
    }
}
