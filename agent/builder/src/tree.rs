//! A directory treated as `/`: the source or destination of a copy.
//!
//! Guarantees: no symlink can lead outside, because each path is resolved within the root by openat2(2).

use std::{
    collections::BTreeSet,
    ffi::OsStr,
    fs::{self, File},
    io,
    os::fd::OwnedFd,
    path::{Component, Path, PathBuf},
};

use nix::{
    errno::Errno,
    fcntl::OFlag,
    sys::stat::{Mode, SFlag, fchmod, fstat, mkdirat},
    unistd::{Gid, Uid, fchown},
};
use roster_agent_containers::linux::containers::kept::merged;
use roster_agent_image::Digest;
pub(super) use roster_archive::fd::proc_path as fd_path;
use roster_archive::{create, fd, links};
use roster_dockerfile::Ignore;

/// Maximum number of paths that one pattern may match.
const MAX_MATCHES: usize = 100_000;
pub(super) const DIRECTORY_MODE: u32 = 0o755;
const MAX_ACCOUNTS_BYTES: u64 = 16 << 20;

#[derive(Debug)]
pub(super) struct Tree(OwnedFd);

/// A user and a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Owner {
    pub(super) uid: u32,
    pub(super) gid: u32,
}

impl Tree {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        Ok(Self(File::open(path)?.into()))
    }

    pub(super) fn of(root: File) -> Self {
        Self(root.into())
    }

    /// Opens a path with `O_PATH`. `follow` decides whether a symlink in the last component is followed.
    pub(super) fn find(&self, path: &Path, follow: bool) -> nix::Result<OwnedFd> {
        links::open(&self.0, path, if follow { OFlag::O_PATH } else { OFlag::O_PATH | OFlag::O_NOFOLLOW })
    }

    /// The path without symlinks. Its target need not exist.
    pub(super) fn resolve(&self, path: &Path) -> nix::Result<PathBuf> {
        links::resolve(&self.0, path, true)
    }

    /// The first of the path's ancestors, or the path itself, that is a symlink.
    pub(super) fn first_symlink(&self, path: &Path) -> io::Result<Option<PathBuf>> {
        let mut prefix = PathBuf::new();
        for component in path.components() {
            prefix.push(component);
            match self.find(&prefix, false) {
                Ok(found) if fd::file_type(&fstat(&found)?) == SFlag::S_IFLNK => return Ok(Some(prefix)),
                Ok(_) => {}
                Err(Errno::ENOENT | Errno::ENOTDIR) => break,
                Err(errno) => return Err(errno.into()),
            }
        }
        Ok(None)
    }

    pub(super) fn remove_file(&self, path: &Path) -> io::Result<()> {
        let parent = self.find(path.parent().unwrap_or(path), true)?;
        Ok(create::clear(&parent, path)?)
    }

    /// The content of `/etc/passwd` or `/etc/group`, which an earlier step may have made huge, or a named pipe.
    fn read_accounts(&self, path: &Path) -> io::Result<Vec<u8>> {
        let found = match self.find(path, true) {
            Err(Errno::ENOENT) => return Ok(Vec::new()),
            found => found?,
        };
        let metadata = fs::metadata(fd_path(&found))?;
        if !metadata.is_file() || metadata.len() > MAX_ACCOUNTS_BYTES {
            return Err(io::Error::other(format!("it is not a regular file of at most {MAX_ACCOUNTS_BYTES} bytes")));
        }
        fs::read(fd_path(&found))
    }

    /// Opens the directory, creating it and its parents if they are missing. For a dangling symlink, creates its
    /// target.
    pub(super) fn directory(&self, path: &Path, owner: Owner) -> io::Result<OwnedFd> {
        self.directory_with_mode(path, owner, DIRECTORY_MODE)
    }

    /// Like [`Self::directory`]. The directories that it creates get `mode`.
    pub(super) fn directory_with_mode(&self, path: &Path, owner: Owner, mode: u32) -> io::Result<OwnedFd> {
        match self.find(path, true) {
            Ok(found) if is_dir(&found)? => return Ok(found),
            Ok(_) => return Err(not_a_directory(path)),
            Err(Errno::ENOENT) => {}
            Err(errno) => return Err(errno.into()),
        }
        let mut dir = self.0.try_clone()?;
        for name in self.resolve(path)?.iter().skip(1) {
            let is_new = match mkdirat(&dir, name, Mode::S_IRWXU) {
                Ok(()) => true,
                Err(Errno::EEXIST) => false,
                Err(errno) => return Err(errno.into()),
            };
            dir = open_dir(&dir, name)?.into();
            if is_new {
                fchown(&dir, Some(Uid::from_raw(owner.uid)), Some(Gid::from_raw(owner.gid)))?;
                fchmod(&dir, Mode::from_bits_truncate(mode))?;
            }
        }
        Ok(dir)
    }

    /// Returns the existing paths that match a pattern, sorted. A pattern without `*`, `?` and `[` is a literal path.
    /// With `is_recursive`, `**` matches any number of directories.
    pub(super) fn matching(&self, pattern: &str, is_recursive: bool) -> io::Result<Vec<PathBuf>> {
        let mut found = vec![PathBuf::from("/")];
        let mut parts = Path::new(pattern).components().peekable();
        while let Some(part) = parts.next() {
            // As in BuildKit, `..` removes the name before it, and is ignored at the root.
            if part == Component::ParentDir {
                found.iter_mut().for_each(|path| _ = path.pop());
            }
            let Component::Normal(part) = part else { continue };
            let Some(wild) = part.to_str().filter(|part| part.contains(['*', '?', '['])) else {
                found.iter_mut().for_each(|path| path.push(part));
                continue;
            };
            // A final `**` needs no search, because directories are copied with their content.
            if is_recursive && wild.starts_with("**") && (wild != "**" || parts.peek().is_some()) {
                found = self.with_subdirectories(found)?;
                if wild == "**" {
                    continue;
                }
            }
            let fits = Ignore::of(&[wild.to_owned()]).map_err(io::Error::other)?;
            let mut next = Vec::new();
            for dir in &found {
                let Some(dir_fd) = self.existing_directory(dir)? else { continue };
                let names = fd::names(&dir_fd)?.collect::<nix::Result<Vec<_>>>()?;
                next.extend(
                    names.iter().filter(|name| fits.excludes_path(&name.to_string_lossy())).map(|name| dir.join(name)),
                );
                if next.len() > MAX_MATCHES {
                    return Err(io::Error::other(format!("{pattern} matches more than {MAX_MATCHES} names")));
                }
            }
            found = next;
        }
        found.sort_unstable();
        found.dedup();
        let mut there = Vec::new();
        for path in found {
            match self.find(&path, true) {
                Ok(_) => there.push(path),
                Err(Errno::ENOENT | Errno::ENOTDIR) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
        Ok(there)
    }

    /// Returns these directories and all their subdirectories. Symlinks below them are not followed.
    fn with_subdirectories(&self, mut pending: Vec<PathBuf>) -> io::Result<Vec<PathBuf>> {
        let mut all = BTreeSet::new();
        while let Some(dir) = pending.pop() {
            let Some(dir_fd) = self.existing_directory(&dir)? else { continue };
            if !all.insert(dir.clone()) {
                continue;
            }
            for entry in fs::read_dir(fd_path(&dir_fd))? {
                let entry = entry?;
                pending.extend(entry.file_type()?.is_dir().then(|| dir.join(entry.file_name())));
            }
            if all.len() + pending.len() > MAX_MATCHES {
                return Err(io::Error::other(format!("** matches more than {MAX_MATCHES} directories")));
            }
        }
        Ok(all.into_iter().collect())
    }

    pub(super) fn existing_directory(&self, path: &Path) -> io::Result<Option<OwnedFd>> {
        match self.find(path, true) {
            Ok(found) => Ok(is_dir(&found)?.then_some(found)),
            Err(Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP) => Ok(None),
            Err(errno) => Err(errno.into()),
        }
    }

    /// Resolves `USER[:GROUP]`, given as numbers or as names from the tree's passwd and group files. Without a group, a
    /// named user gets its primary group and a numeric user gets gid = uid.
    pub(super) fn owner(&self, text: &str) -> io::Result<Owner> {
        let (user, group) = text.split_once(':').map_or((text, None), |(user, group)| (user, Some(group)));
        let of_file = |file: &str, name: &str| -> io::Result<(u32, Option<u32>)> {
            let content = self
                .read_accounts(Path::new(file))
                .map_err(|error| io::Error::new(error.kind(), format!("cannot read the image's {file}: {error}")))?;
            let content = String::from_utf8_lossy(&content);
            let mut lines = content.lines().map(|line| line.split(':').collect::<Vec<_>>());
            let found = lines.find(|fields| fields.first() == Some(&name));
            let number = |at: usize| found.as_ref().and_then(|fields| fields.get(at)?.parse().ok());
            number(2)
                .map(|id| (id, number(3)))
                .ok_or_else(|| io::Error::other(format!("the image's {file} has no {name:?}")))
        };
        let numbered = |text: &str| text.parse::<u32>().ok();
        let (uid, own) = match (user, numbered(user)) {
            ("", _) => (0, None),
            (_, Some(uid)) => (uid, None),
            (name, None) => of_file("/etc/passwd", name)?,
        };
        let gid = match group {
            None | Some("") => own.unwrap_or(uid),
            Some(group) => match numbered(group) {
                Some(gid) => gid,
                None => of_file("/etc/group", group)?.0,
            },
        };
        Ok(Owner { uid, gid })
    }
}

pub(super) fn open_dir(parent: &OwnedFd, name: &OsStr) -> io::Result<File> {
    Ok(fd::open_dir_at(parent, name)?)
}

pub(super) fn is_dir(fd: &OwnedFd) -> io::Result<bool> {
    Ok(fd::is_dir(&fstat(fd)?))
}

fn not_a_directory(path: &Path) -> io::Error {
    io::Error::new(io::ErrorKind::NotADirectory, format!("{} is not a directory", path.display()))
}

/// A read-only set of source files, and a digest that identifies their content.
#[derive(Clone)]
pub(super) struct Files {
    /// Topmost layer first.
    pub(super) layers: Vec<PathBuf>,
    pub(super) digest: Digest,
    /// Whether the only layer is an uploaded build context, which has a file list.
    pub(super) is_context: bool,
}

impl Files {
    /// `place` is an empty directory to use as a temporary mount point.
    pub(super) fn open(&self, place: &Path) -> io::Result<Tree> {
        match &self.layers[..] {
            [only] => Tree::open(only),
            layers => Ok(Tree::of(merged(layers, None, place)?)),
        }
    }
}
