//! Extracts a tar archive into a directory that may have files already.

use std::{
    io::{self, Read},
    os::{fd::OwnedFd, unix::ffi::OsStrExt},
    path::{Path, PathBuf},
};

use nix::{
    errno::Errno,
    sys::stat::{Mode, mkdirat},
};
use tar::EntryType;

use crate::{
    MAX_DEPTH, Root, TreeError, Xattrs, create,
    error::Context,
    read::{Bounds, Entry, TarReader, Trailer, printable, relative_path},
    remove::remove,
};

/// Maximum number of entries in one archive.
pub(crate) const MAX_ENTRIES: u64 = 50_000_000;
/// Maximum size of one extended header: enough for a kernel path and a few numbers.
const EXTENSION_BYTES: u64 = 64 * 1024;

/// The destination of an extraction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// Extracts every entry under its own name into an existing directory. Missing parent directories are created.
    Within(PathBuf),
    /// Extracts every entry into the root, like a Dockerfile's ADD: a directory replaces a file and vice versa. `owner`
    /// overrides the user and group of all entries.
    Over { owner: Option<(u32, u32)> },
    /// Copies one file or directory. If `path` is a directory, the entry goes into it under its own name, or only its
    /// `contents` do. Otherwise the entry replaces or creates `path`.
    Copy { path: PathBuf, contents: bool },
}

/// Extracts the archive, without extended attributes. Owners are preserved if the caller is allowed to chown.
pub fn unpack(root: &Root, target: &Target, from: impl Read) -> Result<(), TreeError> {
    let bounds = Bounds { entries: MAX_ENTRIES, extension_bytes: EXTENSION_BYTES };
    let mut archive = TarReader::new(from, Trailer::Required, bounds);
    if let Target::Within(path) = target
        && !is_directory(root, path)?
    {
        return Err(TreeError::NoDirectory(path.clone()));
    }
    let mut next = archive.next_entry()?;
    let mut extractor = match (target, &next) {
        (Target::Within(path), _) => Extractor::new(root, path, Policy::Copy),
        (Target::Over { .. }, _) => Extractor::new(root, Path::new(""), Policy::Over),
        (Target::Copy { path, contents }, Some(first)) => Extractor::for_copy(root, path, *contents, first)?,
        (Target::Copy { .. }, None) => return Err(TreeError::Archive("there is nothing in it".to_owned())),
    };
    while let Some(mut entry) = next {
        if let Target::Over { owner: Some(owner) } = target {
            (entry.uid, entry.gid) = *owner;
        }
        // Some programs write the top directory without a name.
        if !(entry.path.is_empty() && extractor.policy == Policy::Over) {
            extractor.add(&entry, &relative_path(&entry.path, MAX_DEPTH)?, archive.content())?;
        }
        next = archive.next_entry()?;
    }
    extractor.close_directories(None)?;
    // Drain the input, so that the writer does not get a broken pipe.
    io::copy(&mut archive.into_inner(), &mut io::sink()).map_err(TreeError::BrokenOff)?;
    Ok(())
}

fn is_directory(root: &Root, path: &Path) -> Result<bool, TreeError> {
    match root.find(path, true) {
        Err(Errno::ENOENT | Errno::ENOTDIR) => Ok(false),
        found => Ok(found.context("open", path)?.is_dir()),
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Policy {
    /// Only a file replaces a file.
    Copy,
    /// Directories and other entries may replace each other.
    Over,
    /// As [`Self::Copy`], with devices and extended attributes. Only the Linux-specific volume import uses it.
    #[cfg_attr(any(not(target_os = "linux"), feature = "portable"), allow(dead_code))]
    Volume,
}

pub(crate) struct Extractor<'a> {
    root: &'a Root,
    base: PathBuf,
    policy: Policy,
    /// For a copy: the name of the only top-level entry, and its name below `base`. Either may be empty.
    renamed: Option<(PathBuf, PathBuf)>,
    /// The stack of nested directories whose times are set once their contents are complete.
    open: Vec<(PathBuf, (i64, u32))>,
}

impl<'a> Extractor<'a> {
    pub(crate) fn new(root: &'a Root, base: &Path, policy: Policy) -> Self {
        Self { root, base: base.to_owned(), policy, renamed: None, open: Vec::new() }
    }

    /// The destination of a copy depends on the source's type and on what exists, as with cp(1) and `docker cp`.
    fn for_copy(root: &'a Root, path: &Path, contents: bool, first: &Entry) -> Result<Self, TreeError> {
        let (old, copies_directory) = (relative_path(&first.path, MAX_DEPTH)?, first.kind == EntryType::Directory);
        if old.iter().count() > 1 {
            return Err(TreeError::Archive(format!("{} comes before its parent directory", printable(&first.path))));
        }
        let (base, new) = if is_directory(root, path)? {
            (path, if contents && copies_directory { PathBuf::new() } else { old.clone() })
        } else {
            let may_be_created = copies_directory || !path.as_os_str().as_bytes().ends_with(b"/");
            let (true, Some(parent), Some(new)) = (may_be_created, path.parent(), path.file_name()) else {
                return Err(TreeError::NoDirectory(path.to_owned()));
            };
            if !is_directory(root, parent)? {
                return Err(TreeError::NoDirectory(parent.to_owned()));
            }
            if copies_directory && root.find(path, false).is_ok() {
                return Err(TreeError::OntoFile(path.to_owned()));
            }
            (parent, new.into())
        };
        Ok(Self { renamed: Some((old, new)), ..Self::new(root, base, Policy::Copy) })
    }

    /// The destination of an entry, relative to `base`.
    fn destination(&self, name: &Path) -> Result<PathBuf, TreeError> {
        let Some((old, new)) = &self.renamed else { return Ok(name.to_owned()) };
        let outside = |_| TreeError::Archive(format!("{} is not part of what is copied", name.display()));
        Ok(new.iter().chain(name.strip_prefix(old).map_err(outside)?).collect())
    }

    /// `name` is the entry's normalized path. Of several entries with one name, the last counts.
    pub(crate) fn add(&mut self, entry: &Entry, name: &Path, content: impl Read) -> Result<(), TreeError> {
        let relative = self.destination(name)?;
        let path = self.base.join(&relative);
        self.close_directories(Some(&path))?;
        let (Some(parent), Some(name)) = (path.parent(), relative.file_name()) else {
            // The destination directory already exists and stays unchanged.
            return if self.policy == Policy::Volume { Err(TreeError::OntoDirectory(".".into())) } else { Ok(()) };
        };
        if matches!(entry.kind, EntryType::Char | EntryType::Block) && self.policy != Policy::Volume {
            return Err(TreeError::Unfit(path));
        }
        // The target is an earlier entry of the archive, which may have been renamed.
        let target = || self.destination(&relative_path(&entry.link, MAX_DEPTH)?);
        let target = (entry.kind == EntryType::Link).then(target).transpose()?;
        // GNU tar stores a file that it was given twice as a link to itself.
        if target.as_ref() == Some(&relative) {
            return Ok(());
        }
        let parent = self.create_directories(parent)?;
        // A symlink to a directory is kept and followed.
        if self.policy == Policy::Over && !(entry.kind == EntryType::Directory && is_directory(self.root, &path)?) {
            remove(&parent, &path)?;
        }
        if entry.kind == EntryType::Directory {
            let made = match mkdirat(&parent, name, Mode::S_IRWXU) {
                Ok(()) | Err(Errno::EEXIST) => self.root.open_directory(&path),
                Err(error) => Err(error),
            };
            create::set_metadata(&directory_or_error(made, &path)?, &path, entry, Xattrs::None)?;
            self.open.push((path, entry.mtime));
            return Ok(());
        }
        create::clear(&parent, &path)?;
        if let Some(target) = target {
            return match create::hard_link(&parent, &path, self.root, &self.base.join(target)) {
                Err(Errno::ENOENT) => {
                    Err(TreeError::Archive(format!("{} is a link to nothing", printable(&entry.path))))
                }
                linked => linked.context("link", &path),
            };
        }
        let xattrs = if self.policy == Policy::Volume { Xattrs::Volume } else { Xattrs::None };
        create::file(&parent, &path, entry, xattrs, |file| {
            create::write_content(file, &path, entry, content, |_| Ok(()))
        })
    }

    /// Opens the directory, after creating it and its parents if they are missing. A copy must bring all its own.
    pub(crate) fn create_directories(&self, path: &Path) -> Result<OwnedFd, TreeError> {
        let opened = match (self.root.directory(path), path.parent().zip(path.file_name())) {
            (Err(Errno::ENOENT), _) if self.renamed.is_some() => return Err(TreeError::NoDirectory(path.to_owned())),
            (Err(Errno::ENOENT), Some((parent, name))) => {
                let made = mkdirat(self.create_directories(parent)?, name, Mode::from_bits_truncate(0o755));
                made.and_then(|()| self.root.directory(path))
            }
            (opened, _) => opened,
        };
        directory_or_error(opened, path)
    }

    /// Sets the times of the directories that are complete, because the `next` entry is not in them.
    fn close_directories(&mut self, next: Option<&Path>) -> Result<(), TreeError> {
        while let Some((path, mtime)) = self.open.pop_if(|(path, _)| next.is_none_or(|next| !next.starts_with(path))) {
            create::set_directory_time(self.root, &path, mtime)?;
        }
        Ok(())
    }
}

fn directory_or_error<T>(opened: nix::Result<T>, path: &Path) -> Result<T, TreeError> {
    match opened {
        Err(Errno::ENOTDIR | Errno::ELOOP) => Err(TreeError::InTheWay(path.to_owned())),
        opened => opened.context("create the directory", path),
    }
}
