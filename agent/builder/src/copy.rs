//! COPY and ADD: copies files from one tree into another.

use std::{
    ffi::{OsStr, OsString},
    io,
    os::fd::{AsFd, OwnedFd},
    path::{Path, PathBuf},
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
    tree::{DIRECTORY_MODE, Owner, Tree, is_dir},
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
        let adjust = |node: &Node, entry: &mut Entry| {
            self.adjust(entry);
            node.depth == 0 || !is_excluded(node, self.exclude)
        };
        let copier = Copier { xattrs: Xattrs::Image, replaces: true, adjust: &adjust };
        match file_type(&fstat(&found)?) {
            // Only the contents are copied, not the directory's own metadata.
            SFlag::S_IFDIR => copier.copy_contents(found, self.directory(Path::new(target))?),
            SFlag::S_IFREG => {
                let (dir, name) = self.place(target, source.file_name().unwrap_or_default())?;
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
        let (dir, name) = self.place(target, OsStr::new(name))?;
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
    fn place(&self, target: &str, name: &OsStr) -> io::Result<(OwnedFd, OsString)> {
        let path = Path::new(target);
        let is_directory =
            target.ends_with('/') || self.to.find(path, true).is_ok_and(|found| is_dir(&found).unwrap_or(false));
        // As in BuildKit, a symlink that `target` names is kept, and the file goes where it points.
        let resolved = self.to.resolve(path)?;
        let (dir, name) = match (is_directory, resolved.parent(), resolved.file_name()) {
            (false, Some(parent), Some(name)) => (parent, name),
            _ => (path, name),
        };
        Ok((self.directory(dir)?, name.to_owned()))
    }

    /// Opens or creates a directory of the target. As in BuildKit, only a numeric `--chmod` applies to new ones.
    fn directory(&self, path: &Path) -> io::Result<OwnedFd> {
        let mode = match self.mode {
            Some(Chmod::Exactly(mode)) => mode & 0o777,
            _ => DIRECTORY_MODE,
        };
        self.to.directory_with_mode(path, self.owner.unwrap_or(Owner { uid: 0, gid: 0 }), mode)
    }

    /// For `--parents`: creates the directories of `kept` below `target`, like those below `base` in `from`.
    pub(super) fn create_parents(&self, from: &Tree, base: &Path, kept: &Path, target: &Path) -> io::Result<()> {
        self.directory(target)?;
        let mut parent = PathBuf::new();
        for name in kept {
            parent.push(name);
            let stat = fstat(from.find(&base.join(&parent), true)?)?;
            let owner = self.owner.unwrap_or(Owner { uid: stat.st_uid, gid: stat.st_gid });
            let mode = stat.st_mode & 0o7777;
            let mode = self.mode.as_ref().map_or(mode, |chmod| chmod.of(mode, true));
            self.to.directory_with_mode(&target.join(&parent), owner, mode)?;
        }
        Ok(())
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
