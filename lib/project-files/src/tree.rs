//! Reads a file tree that others may change meanwhile. No symlink is followed, and only regular files are read.

use std::{
    collections::{BTreeSet, HashSet},
    ffi::{OsStr, OsString},
    fs::{File, Permissions},
    io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use nix::{
    errno::Errno,
    fcntl::OFlag,
    sys::stat::{Mode, mkdirat},
};
use roster_archive::{Node, Root, Xattrs, fd};
use tar::EntryType;

use crate::listing::{Entry, Listing, join};

#[derive(Debug)]
pub struct Tree {
    root: Root,
    /// The tree's path below `root`. It may be a file, or not exist yet.
    top: PathBuf,
}

impl Tree {
    pub fn open(directory: &Path, top: &Path) -> io::Result<Self> {
        Ok(Self { root: Root::strict(File::open(directory)?), top: top.to_owned() })
    }

    /// Symlinks in `path` itself are followed.
    pub fn at(path: &Path) -> io::Result<Self> {
        let path = path.canonicalize()?;
        let (parent, name) = split(&path)?;
        if path.is_dir() { Self::open(&path, Path::new("")) } else { Self::open(parent, name.as_ref()) }
    }

    /// `None` if nothing is at the path.
    pub(crate) fn find(&self, path: &Path) -> io::Result<Option<Node>> {
        match self.root.find(&join(Path::new("."), &join(&self.top, path)), false) {
            Err(Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP | Errno::ENAMETOOLONG) => Ok(None),
            node => Ok(Some(node?)),
        }
    }

    pub(crate) fn entry(&self, path: &Path) -> io::Result<Option<Entry>> {
        self.find(path)?.as_ref().map(read_entry).transpose()
    }

    /// The names in the directory. Empty if there is no directory at the path.
    pub fn names(&self, path: &Path) -> io::Result<HashSet<OsString>> {
        let Some(node) = self.find(path)?.filter(Node::is_dir) else { return Ok(HashSet::new()) };
        Ok(fd::names(node.open(OFlag::O_DIRECTORY)?)?.collect::<nix::Result<_>>()?)
    }

    /// Those of the paths that exist.
    pub(crate) fn entries(&self, paths: &BTreeSet<PathBuf>) -> io::Result<Listing> {
        let mut listing = Listing::new();
        for path in paths {
            listing.extend(self.entry(path)?.map(|entry| (path.clone(), entry)));
        }
        Ok(listing)
    }

    pub fn list(&self) -> io::Result<Listing> {
        fn add(node: &Node, path: &Path, entries: &mut Vec<(PathBuf, Entry)>) -> io::Result<()> {
            entries.push((path.to_owned(), read_entry(node)?));
            if node.is_dir() {
                for child in node.children()? {
                    let child = child?;
                    add(&child, &path.join(child.name()), entries)?;
                }
            }
            Ok(())
        }
        let mut entries = Vec::new();
        add(&self.find(Path::new(""))?.ok_or(io::ErrorKind::NotFound)?, Path::new(""), &mut entries)?;
        Ok(entries.into_iter().collect())
    }

    /// Opens the directory that has the path, and creates it if necessary. Also returns the path's name in it.
    pub(crate) fn parent(&self, path: &Path) -> io::Result<(File, PathBuf)> {
        let path = join(&self.top, path);
        let (parent, name) = split(&path)?;
        let mut directory = self.root.open_directory(Path::new("."))?;
        for component in parent {
            let is_missing = fd::stat_at(&directory, component)?.is_none();
            if is_missing {
                mkdirat(&directory, component, Mode::S_IRWXU)?;
            }
            directory = fd::open_dir_at(&directory, component)?;
            if is_missing {
                directory.set_permissions(Permissions::from_mode(0o755))?;
            }
        }
        Ok((directory, name.into()))
    }
}

fn split(path: &Path) -> io::Result<(&Path, &OsStr)> {
    Ok(path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?)
}

fn read_entry(node: &Node) -> io::Result<Entry> {
    let Some(metadata) = node.entry(Xattrs::None)? else { return Ok(Entry::special()) };
    match metadata.kind {
        EntryType::Directory => Ok(Entry::directory(metadata.mode)),
        EntryType::Symlink => Ok(Entry::symlink(&metadata.link)),
        EntryType::Regular => Entry::file(node.open(OFlag::empty())?, metadata.mode),
        _ => Ok(Entry::special()),
    }
}
