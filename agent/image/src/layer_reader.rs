//! Opens many files of an unpacked layer, with few system calls for each.
//!
//! Only the store changes a layer's directory, and it creates no devices, so a file is opened by its name. Trees that
//! containers write need [`roster_archive::Node`] instead.

use std::{
    fs::File,
    os::fd::OwnedFd,
    path::{Path, PathBuf},
};

use nix::{
    errno::Errno,
    fcntl::{OFlag, ResolveFlag},
    sys::stat::{FileStat, SFlag},
};
use roster_archive::{
    Root,
    fd::{file_type, stat_at},
    open_beneath,
};

#[derive(Debug)]
pub(super) struct LayerReader<'r> {
    root: &'r Root,
    /// The directory of the last file. An archive has the files of a directory one after another.
    parent: Option<(PathBuf, OwnedFd)>,
}

#[derive(Debug)]
pub(super) struct LayerFile {
    pub(super) file: File,
    pub(super) stat: FileStat,
}

impl<'r> LayerReader<'r> {
    pub(super) fn new(root: &'r Root) -> Self {
        Self { root, parent: None }
    }

    /// `None` if the entry at `path` is not a regular file.
    pub(super) fn open(&mut self, path: &Path) -> nix::Result<Option<LayerFile>> {
        let Some((directory, name)) = path.parent().zip(path.file_name()) else { return Ok(None) };
        let parent = match self.parent.take() {
            Some(last) if last.0.as_os_str() == directory.as_os_str() => last,
            _ => (directory.to_owned(), self.root.directory(directory)?),
        };
        let (_, parent) = &*self.parent.insert(parent);
        let stat = stat_at(parent, name)?.ok_or(Errno::ENOENT)?;
        if file_type(&stat) != SFlag::S_IFREG {
            return Ok(None);
        }
        // While a layer is unpacked, a later entry may replace the file with a named pipe.
        let file =
            open_beneath(parent, name.as_ref(), OFlag::O_RDONLY | OFlag::O_NONBLOCK, ResolveFlag::RESOLVE_NO_XDEV)?
                .into();
        Ok(Some(LayerFile { file, stat }))
    }
}
