//! Extracts an archive into a staging directory, and merges that into its destination.

use std::{
    fs::File,
    io::{self, BufReader, BufWriter, Read, Seek, Write},
    os::unix::ffi::OsStringExt,
    path::{Path, PathBuf},
};

use nix::errno::Errno;
use tar::EntryType;
use xattr::FileExt;

use super::merge;
use crate::{
    MAX_DEPTH, Node, Root, TreeError, Xattrs, create,
    error::Context,
    read::{Bounds, Entry, TarReader, Trailer, relative_path},
    unpack::{Extractor, MAX_ENTRIES, Policy},
    write,
};

/// An extended header has to hold all attributes of a file and, in older formats, its sparse map.
const BOUNDS: Bounds = Bounds { entries: MAX_ENTRIES, extension_bytes: 16 << 20 };

/// An archive that is extracted outside its destination. All state is in the two files, so another process can
/// complete the merge. The caller syncs the files.
#[derive(Debug)]
pub struct Staged {
    files: Root,
    /// The archive's directory entries, as an archive. Their metadata is set last, because adding or moving a file
    /// changes a directory's time, and a default ACL would be inherited. Directories without an entry keep theirs.
    directories: File,
}

impl Staged {
    /// `files` is a directory on the destination's mount, and `directories` a file that only the caller can change.
    /// Both are empty, or as an earlier [`Self::unpack`] left them.
    pub fn new(files: File, directories: File) -> Self {
        Self { files: Root::strict(files), directories }
    }

    /// Extracts the archive into the staging directory.
    pub fn unpack(&self, from: impl Read) -> Result<(), TreeError> {
        let top = Path::new(".");
        self.remove_inherited_acls().context("remove the inherited ACL of", top)?;
        let mut extractor = Extractor::new(&self.files, Path::new(""), Policy::Volume);
        let mut archive = TarReader::new(from, Trailer::Required, BOUNDS);
        let mut directories = BufWriter::new(&self.directories);
        while let Some(entry) = archive.next_entry()? {
            let path = relative_path(&entry.path, MAX_DEPTH)?;
            if entry.kind == EntryType::Directory {
                extractor.create_directories(&path)?;
                let entry = Entry { sparse: None, ..entry };
                write::header(&mut directories, &entry).context("record the directory", &path)?;
            } else {
                extractor.add(&entry, &path, archive.content())?;
            }
        }
        // A compressed stream has its checksum at the end, and the writer must not get a broken pipe.
        io::copy(&mut archive.into_inner(), &mut io::sink()).map_err(TreeError::BrokenOff)?;
        write::trailer(&mut directories).context("record the directory", top)?;
        self.restore_directories(&self.files)
    }

    /// Continues with `files` as the staging directory, after the caller has moved the archive's `from` to `to` in it.
    pub fn relocate(mut self, files: File, from: &Path, to: &Path) -> Result<Self, TreeError> {
        self.directories.rewind().map_err(TreeError::BrokenOff)?;
        let bounds = Bounds { entries: u64::MAX, ..BOUNDS };
        let mut directories = TarReader::new(BufReader::new(&self.directories), Trailer::Required, bounds);
        let mut relocated = Vec::new();
        while let Some(entry) = directories.next_entry()? {
            if let Ok(inner) = relative_path(&entry.path, MAX_DEPTH)?.strip_prefix(from) {
                let path = Path::new(".").join(to).join(inner).into_os_string().into_vec();
                write::header(&mut relocated, &Entry { path, ..entry }).context("record the directory", inner)?;
            }
        }
        let mut record = &self.directories;
        let mut rewrite = || {
            record.set_len(0)?;
            record.rewind()?;
            record.write_all(&relocated)?;
            write::trailer(&mut record)
        };
        rewrite().context("record the directory", to)?;
        self.files = Root::strict(files);
        self.restore_directories(&self.files)?;
        Ok(self)
    }

    /// Fails if a staged file would replace a directory or vice versa, or is at or below a mount point. Otherwise
    /// returns one of the files that a merge would overwrite.
    pub fn check(&self, destination: &Root) -> Result<Option<PathBuf>, TreeError> {
        merge::check(&top(&self.files)?, &top(destination)?)
    }

    /// Makes the merge keep the metadata of directories that the destination already has. New ones still get the
    /// archive's, which they have in the staging directory. This change is synced.
    pub fn keep_existing_directories(&self) -> io::Result<()> {
        let mut directories = &self.directories;
        directories.set_len(0)?;
        directories.rewind()?;
        write::trailer(&mut directories)?;
        directories.sync_all()
    }

    /// Moves the staged files into the destination, replacing files of the same names. If this is interrupted,
    /// repeating it gives the same result.
    pub fn merge(&self, destination: &Root) -> Result<(), TreeError> {
        merge::merge(&top(&self.files)?, &top(destination)?)?;
        self.restore_directories(destination)
    }

    fn restore_directories(&self, root: &Root) -> Result<(), TreeError> {
        (&self.directories).rewind().map_err(TreeError::BrokenOff)?;
        // The number of entries was checked already, and their extended headers must not count again.
        let bounds = Bounds { entries: u64::MAX, ..BOUNDS };
        let mut directories = TarReader::new(BufReader::new(&self.directories), Trailer::Required, bounds);
        while let Some(entry) = directories.next_entry()? {
            let path = relative_path(&entry.path, MAX_DEPTH)?;
            match root.open_directory(&path) {
                // A container has removed or replaced it.
                Err(Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP) => {}
                opened => create::set_metadata(&opened.context("open", &path)?, &path, &entry, Xattrs::Volume)?,
            }
        }
        Ok(())
    }

    /// The staging directory would pass its ACLs on to the files.
    fn remove_inherited_acls(&self) -> io::Result<()> {
        let directory = self.files.open_directory(Path::new(""))?;
        for name in ["system.posix_acl_access", "system.posix_acl_default"] {
            match directory.get_xattr(name) {
                Ok(Some(_)) => directory.remove_xattr(name)?,
                Err(error) if error.kind() != io::ErrorKind::Unsupported => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }
}

fn top(root: &Root) -> Result<Node, TreeError> {
    root.find(Path::new(""), true).context("open", Path::new(""))
}
