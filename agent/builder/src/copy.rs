//! COPY and ADD: copies files from one tree into another.

use std::{
    ffi::{OsStr, OsString},
    io,
    os::fd::{AsFd, OwnedFd},
    path::Path,
};

use nix::{
    fcntl::OFlag,
    sys::{
        stat::{SFlag, UtimensatFlags, fstat, utimensat},
        time::TimeSpec,
    },
};
use roster_archive::{Copier, Node, TreeError, Xattrs, create, fd::file_type, read::Entry};
use roster_dockerfile::Ignore;
use tar::EntryType;

use super::{
    chmod::Chmod,
    content::is_excluded,
    tree::{Owner, Tree, is_dir},
};

/// The destination of a copy, with owner and mode overrides and exclude patterns.
#[derive(Debug)]
pub(super) struct Copying<'a> {
    pub(super) to: &'a Tree,
    pub(super) owner: Option<Owner>,
    pub(super) mode: Option<Chmod>,
    pub(super) exclude: &'a Ignore,
}

impl Copying<'_> {
    /// `target` is treated as a directory if it ends in a slash or is an existing directory.
    pub(super) fn copy(&self, from: &Tree, source: &Path, target: &str) -> io::Result<()> {
        let found = from.find(source, true)?;
        let made_by = self.owner.unwrap_or(Owner { uid: 0, gid: 0 });
        let adjust = |node: &Node, entry: &mut Entry| {
            self.adjust(entry);
            // Named pipes are skipped, as in Docker.
            entry.kind != EntryType::Fifo && !(node.depth > 0 && is_excluded(node, self.exclude))
        };
        let copier = Copier { xattrs: Xattrs::Image, replaces: true, adjust: &adjust };
        match file_type(&fstat(&found)?) {
            // Only the contents are copied, not the directory's own metadata: a new target gets the defaults.
            SFlag::S_IFDIR => copier.copy_contents(found, self.to.directory(Path::new(target), made_by)?),
            SFlag::S_IFREG => {
                let (dir, name) = self.place(target, source.file_name().unwrap_or_default(), made_by)?;
                copier.copy(found, dir, &name)
            }
            _ => Err(io::Error::other(format!("{} is neither a file nor a directory", source.display()))),
        }
    }

    /// Writes a file with the given content.
    pub(super) fn write(
        &self,
        mut content: impl io::Read,
        name: &str,
        target: &str,
        looks: (u32, i64),
    ) -> io::Result<()> {
        let made_by = self.owner.unwrap_or(Owner { uid: 0, gid: 0 });
        let (dir, name) = self.place(target, OsStr::new(name), made_by)?;
        let mut entry = Entry { mode: looks.0, mtime: (looks.1, 0), ..Entry::new(EntryType::Regular, "") };
        self.adjust(&mut entry);
        let path = Path::new(&name);
        create::clear(&dir, path)?;
        Ok(create::file(&dir, path, &entry, Xattrs::None, |mut file| {
            let copied = io::copy(&mut content, &mut file);
            copied.map(drop).map_err(|source| TreeError::Io { action: "write", path: path.to_owned(), source })
        })?)
    }

    /// Returns the parent directory and the name of a file that is copied to `target`.
    fn place(&self, target: &str, name: &OsStr, made_by: Owner) -> io::Result<(OwnedFd, OsString)> {
        let path = Path::new(target);
        let is_directory =
            target.ends_with('/') || self.to.find(path, true).is_ok_and(|found| is_dir(&found).unwrap_or(false));
        let (dir, name) = match (is_directory, path.parent(), path.file_name()) {
            (false, Some(parent), Some(name)) => (parent, name),
            _ => (path, name),
        };
        Ok((self.to.directory(dir, made_by)?, name.to_owned()))
    }

    fn adjust(&self, entry: &mut Entry) {
        let is_directory = entry.kind == EntryType::Directory;
        if let Some(owner) = self.owner {
            (entry.uid, entry.gid) = (owner.uid, owner.gid);
        }
        if let Some(chmod) = &self.mode {
            entry.mode = chmod.of(entry.mode, is_directory);
        }
        // A directory's attributes are not part of the content digest, so the build cache would miss their changes.
        if is_directory {
            entry.xattrs.clear();
        }
    }
}

/// Lowers every mtime below the directory to at most `latest`.
pub(super) fn clamp_times(dir: impl AsFd, latest: i64) -> io::Result<()> {
    clamp_children(&Node::from_fd(dir)?, latest)
}

fn clamp_children(node: &Node, latest: i64) -> io::Result<()> {
    let (dir, limit) = (node.open(OFlag::O_DIRECTORY)?, TimeSpec::new(latest, 0));
    for child in node.children()? {
        let child = child?;
        if child.is_dir() {
            clamp_children(&child, latest)?;
        }
        if child.stat.st_mtime > latest {
            utimensat(&dir, child.name(), &limit, &limit, UtimensatFlags::NoFollowSymlink)?;
        }
    }
    Ok(())
}
