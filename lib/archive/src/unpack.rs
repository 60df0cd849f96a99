//! Extracts a tar archive.

pub(crate) mod name;

use std::{
    ffi::{OsStr, OsString},
    fs::File,
    io::{self, Read},
    os::{fd::OwnedFd, unix::ffi::OsStrExt},
    path::{Path, PathBuf},
};

use nix::{
    dir::Dir,
    errno::Errno,
    fcntl::{AtFlags, OFlag, openat},
    libc,
    sys::{
        stat::{Mode, UtimensatFlags, fchmod, futimens, mkdirat, utimensat},
        time::TimeSpec,
    },
    unistd::{Gid, LinkatFlags, Uid, UnlinkatFlags, fchown, fchownat, linkat, symlinkat, unlinkat},
};
use tar::EntryType;

use self::name::Name;
use crate::{
    MAX_DEPTH, TreeError,
    read::{Bounds, Entry, TarError, TarReader, Trailer, printable},
    root::{Root, is_dir},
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

/// Extracts the archive. Owners are preserved if the caller is allowed to chown.
pub fn unpack(root: &Root, target: &Target, from: impl Read) -> Result<(), TreeError> {
    let bounds = Bounds { entries: MAX_ENTRIES, extension_bytes: EXTENSION_BYTES };
    let mut archive = TarReader::new(from, Trailer::Required, bounds);
    let mut unpacking: Option<Unpacking> = None;
    if let Target::Within(path) = target {
        if !is_directory(root, path)? {
            return Err(TreeError::NoDirectory(path.clone()));
        }
        unpacking = Some(Unpacking::new(root, path.clone(), Renamed::Nothing));
    }
    if let Target::Over { .. } = target {
        unpacking = Some(Unpacking { replaces: true, ..Unpacking::new(root, PathBuf::from("."), Renamed::Nothing) });
    }
    while let Some(mut entry) = archive.next_entry()? {
        if let Target::Over { owner } = target {
            (entry.uid, entry.gid) = owner.unwrap_or((entry.uid, entry.gid));
            // Some programs write the top directory without a name.
            if entry.path.is_empty() {
                continue;
            }
        }
        let name = Name::parse(&entry.path)?;
        let unpacking = match &mut unpacking {
            Some(unpacking) => unpacking,
            None => unpacking.insert(Unpacking::begin(root, target, &entry, &name)?),
        };
        unpacking.add(&entry, &name, &mut archive.content())?;
    }
    match unpacking {
        Some(unpacking) => unpacking.finish(),
        None => return Err(TreeError::Archive("there is nothing in it".to_owned())),
    }?;
    // Drain the input, so that the writer does not get a broken pipe.
    io::copy(&mut archive.into_inner(), &mut io::sink()).map_err(TreeError::BrokenOff)?;
    Ok(())
}

impl From<TarError> for TreeError {
    fn from(error: TarError) -> Self {
        match error {
            TarError::Read(error) => TreeError::BrokenOff(error),
            error => TreeError::Archive(error.to_string()),
        }
    }
}

fn is_directory(root: &Root, path: &Path) -> Result<bool, TreeError> {
    match root.find(path, true) {
        Ok(found) => Ok(is_dir(&found.stat().map_err(|error| cannot("stat", path)(error.into()))?)),
        Err(Errno::ENOENT | Errno::ENOTDIR) => Ok(false),
        Err(error) => Err(cannot("open", path)(error.into())),
    }
}

pub(crate) fn cannot(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> TreeError {
    let path = path.to_owned();
    move |source| TreeError::Io { action, path, source }
}

/// How the archive's top-level entry is renamed.
#[derive(Debug)]
enum Renamed {
    Nothing,
    /// The entry gets this name instead.
    Into {
        first: Option<OsString>,
        name: OsString,
    },
    /// The entry is dropped, and its contents take its place.
    Away {
        first: Option<OsString>,
    },
    /// The entry keeps its name, and must be the only top-level one.
    Kept {
        first: Option<OsString>,
    },
}

struct Unpacking<'a> {
    root: &'a Root,
    base: PathBuf,
    renamed: Renamed,
    /// Directories and other entries may replace each other.
    replaces: bool,
    /// The stack of nested directories whose times are set once their contents are complete.
    open: Vec<(PathBuf, (i64, u32))>,
}

impl<'a> Unpacking<'a> {
    fn new(root: &'a Root, base: PathBuf, renamed: Renamed) -> Self {
        Self { root, base, renamed, replaces: false, open: Vec::new() }
    }

    /// The destination of a copy depends on the source's type and on what exists, as with cp(1) and `docker cp`.
    fn begin(root: &'a Root, target: &Target, entry: &Entry, name: &Name) -> Result<Self, TreeError> {
        let Target::Copy { path, contents } = target else {
            return Err(TreeError::Archive("there is nowhere for it to go".to_owned()));
        };
        let first = name.0.first().cloned();
        let of_directory = entry.kind == EntryType::Directory;
        if name.0.len() > 1 {
            return Err(TreeError::Archive(format!("{} comes before its parent directory", printable(&entry.path))));
        }
        if is_directory(root, path)? {
            let renamed = match *contents && of_directory {
                true => Renamed::Away { first },
                false => Renamed::Kept { first },
            };
            return Ok(Self::new(root, path.clone(), renamed));
        }
        let text = path.as_os_str().as_bytes();
        let Some(new) = path.file_name().filter(|_| of_directory || !text.ends_with(b"/")) else {
            return Err(TreeError::NoDirectory(path.clone()));
        };
        let parent = path.parent().unwrap_or(Path::new("")).to_owned();
        if !is_directory(root, &parent)? {
            return Err(TreeError::NoDirectory(parent));
        }
        if of_directory && root.find(path, false).is_ok() {
            return Err(TreeError::OntoFile(path.clone()));
        }
        let renamed = Renamed::Into { first, name: new.to_owned() };
        Ok(Self::new(root, parent, renamed))
    }

    /// The entry's destination, relative to `base`.
    fn place_of(&self, entry: &Name) -> Result<Name, TreeError> {
        let only = |first: &Option<OsString>| match entry.0.first() == first.as_ref() || first.is_none() {
            true => Ok(()),
            false => Err(TreeError::Archive(format!("{} is not part of what is copied", entry.path().display()))),
        };
        Ok(match &self.renamed {
            Renamed::Nothing => entry.clone(),
            Renamed::Kept { first } => {
                only(first)?;
                entry.clone()
            }
            Renamed::Away { first } => {
                only(first)?;
                Name(entry.0.iter().skip(usize::from(first.is_some())).cloned().collect())
            }
            Renamed::Into { first, name } => {
                only(first)?;
                let rest = entry.0.iter().skip(usize::from(first.is_some())).cloned();
                Name(std::iter::once(name.clone()).chain(rest).collect())
            }
        })
    }

    fn add(&mut self, entry: &Entry, name: &Name, content: &mut impl Read) -> Result<(), TreeError> {
        let place = self.place_of(name)?;
        let path = place.path();
        self.close_others(&path)?;
        let Some(last) = place.0.last() else {
            // The destination directory already exists and stays unchanged.
            return Ok(());
        };
        let parent = self.base.join(path.parent().unwrap_or(Path::new("")));
        let opened = match self.root.directory(&parent) {
            Err(Errno::ENOENT) if matches!(self.renamed, Renamed::Nothing) => self.create_parents(&parent),
            opened => opened,
        };
        let parent = opened.map_err(|error| match error {
            Errno::ENOENT => TreeError::NoDirectory(parent.clone()),
            Errno::ENOTDIR | Errno::ELOOP => TreeError::InTheWay(parent.clone()),
            error => cannot("open", &parent)(error.into()),
        })?;
        let shown = self.base.join(&path);
        let failed = |action| {
            let shown = shown.clone();
            move |error: Errno| cannot(action, &shown)(error.into())
        };
        if self.replaces {
            match entry.kind {
                // A symlink to a directory is kept and followed.
                EntryType::Directory if is_directory(self.root, &shown)? => {}
                _ => remove(&parent, last, 0).map_err(failed("replace"))?,
            }
        }
        match entry.kind {
            EntryType::Directory => {
                self.make_directory(&parent, last, entry, &shown)?;
                self.open.push((path, entry.mtime));
                return Ok(());
            }
            EntryType::Regular | EntryType::Continuous => {
                clear(&parent, last, &shown)?;
                return make_file(&parent, last, entry, content, &shown);
            }
            EntryType::Symlink => {
                clear(&parent, last, &shown)?;
                symlinkat(OsStr::from_bytes(&entry.link), &parent, last.as_os_str())
                    .map_err(failed("create the symlink"))?;
            }
            EntryType::Fifo => {
                clear(&parent, last, &shown)?;
                pipe::make(&parent, last).map_err(cannot("create the named pipe", &shown))?;
            }
            EntryType::Link => {
                // The target is an earlier entry of the archive, which may have been renamed.
                let to = self.place_of(&Name::parse(&entry.link)?)?;
                let (Some(name), to) = (to.0.last(), to.path()) else {
                    return Err(TreeError::Archive(format!("{} is a link to nothing", printable(&entry.path))));
                };
                let from = self.base.join(to.parent().unwrap_or(Path::new("")));
                let from = self.root.directory(&from).map_err(failed("link"))?;
                clear(&parent, last, &shown)?;
                linkat(&from, name.as_os_str(), &parent, last.as_os_str(), LinkatFlags::empty())
                    .map_err(failed("link"))?;
                // A hard link shares its target's metadata.
                return Ok(());
            }
            _ => return Err(TreeError::Unfit(PathBuf::from(OsStr::from_bytes(&entry.path)))),
        }
        let follow_none = AtFlags::AT_SYMLINK_NOFOLLOW;
        let (uid, gid) = (Some(Uid::from_raw(entry.uid)), Some(Gid::from_raw(entry.gid)));
        ignore_eperm(fchownat(&parent, last.as_os_str(), uid, gid, follow_none)).map_err(failed("set the owner of"))?;
        if entry.kind == EntryType::Fifo {
            pipe::set_mode(&parent, last, entry).map_err(cannot("set the mode of", &shown))?;
        }
        let time = time(entry.mtime);
        utimensat(&parent, last.as_os_str(), &time, &time, UtimensatFlags::NoFollowSymlink)
            .map_err(failed("set the times of"))
    }

    /// Creates a directory and its missing parents.
    fn create_parents(&self, path: &Path) -> nix::Result<OwnedFd> {
        let mut reached = self.root.directory(&self.base)?;
        let mut way = self.base.clone();
        for name in path.strip_prefix(&self.base).unwrap_or(path) {
            way.push(name);
            reached = match self.root.directory(&way) {
                Err(Errno::ENOENT) => {
                    mkdirat(&reached, name, Mode::from_bits_truncate(0o755))?;
                    self.root.directory(&way)?
                }
                opened => opened?,
            };
        }
        Ok(reached)
    }

    fn make_directory(&self, parent: &OwnedFd, name: &OsStr, entry: &Entry, shown: &Path) -> Result<(), TreeError> {
        let failed = |action| move |error: Errno| cannot(action, shown)(error.into());
        match mkdirat(parent, name, Mode::S_IRWXU) {
            Ok(()) | Err(Errno::EEXIST) => {}
            Err(error) => return Err(failed("create the directory")(error)),
        }
        // An existing directory may be behind a symlink, if symlinks are followed.
        let made = self.root.open_directory(shown).map_err(|error| match error {
            Errno::ENOTDIR | Errno::ELOOP => TreeError::InTheWay(shown.to_owned()),
            error => failed("open")(error),
        })?;
        set_owner_and_mode(&made, entry).map_err(failed("set the owner and mode of"))
    }

    /// Sets the times of the directories that are complete.
    fn close_others(&mut self, next: &Path) -> Result<(), TreeError> {
        while let Some((path, mtime)) = self.open.pop_if(|(path, _)| !next.starts_with(path)) {
            self.apply_mtime(&path, mtime)?;
        }
        Ok(())
    }

    fn apply_mtime(&self, path: &Path, mtime: (i64, u32)) -> Result<(), TreeError> {
        let path = self.base.join(path);
        match self.root.open_directory(&path) {
            Ok(directory) => {
                let time = time(mtime);
                futimens(&directory, &time, &time).map_err(|error| cannot("set the times of", &path)(error.into()))
            }
            // The directory was removed meanwhile.
            Err(Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP) => Ok(()),
            Err(error) => Err(cannot("set the times of", &path)(error.into())),
        }
    }

    fn finish(mut self) -> Result<(), TreeError> {
        while let Some((path, mtime)) = self.open.pop() {
            self.apply_mtime(&path, mtime)?;
        }
        Ok(())
    }
}

/// Removes an existing entry of this name. Fails for a directory or a mount point.
fn clear(parent: &OwnedFd, name: &OsStr, shown: &Path) -> Result<(), TreeError> {
    if mounts::is_one(parent, name).map_err(cannot("replace", shown))? {
        return Err(TreeError::Mounted(shown.to_owned()));
    }
    match unlinkat(parent, name, UnlinkatFlags::NoRemoveDir) {
        Ok(()) | Err(Errno::ENOENT) => Ok(()),
        Err(Errno::EISDIR) => Err(TreeError::OntoDirectory(shown.to_owned())),
        Err(error) => Err(cannot("replace", shown)(error.into())),
    }
}

/// Removes the entry of this name recursively.
fn remove(parent: &OwnedFd, name: &OsStr, depth: usize) -> nix::Result<()> {
    match unlinkat(parent, name, UnlinkatFlags::NoRemoveDir) {
        Ok(()) | Err(Errno::ENOENT) => return Ok(()),
        Err(Errno::EISDIR) if depth < MAX_DEPTH => {}
        Err(error) => return Err(error),
    }
    let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    let directory = openat(parent, name, flags, Mode::empty())?;
    for entry in Dir::openat(&directory, ".", flags, Mode::empty())? {
        let entry = entry?;
        let inner = OsStr::from_bytes(entry.file_name().to_bytes());
        if inner != "." && inner != ".." {
            remove(&directory, inner, depth + 1)?;
        }
    }
    unlinkat(parent, name, UnlinkatFlags::RemoveDir)
}

fn make_file(
    parent: &OwnedFd,
    name: &OsStr,
    entry: &Entry,
    content: &mut impl Read,
    shown: &Path,
) -> Result<(), TreeError> {
    let failed = |action| move |error: Errno| cannot(action, shown)(error.into());
    let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    let made = openat(parent, name, flags, Mode::S_IRUSR | Mode::S_IWUSR).map_err(failed("create"))?;
    let mut file = File::from(made);
    let mut from = Source { content, failed: None };
    let copied = io::copy(&mut from, &mut file);
    if let Some(error) = from.failed {
        return Err(TreeError::BrokenOff(error));
    }
    copied.map_err(cannot("write", shown))?;
    let made = OwnedFd::from(file);
    set_owner_and_mode(&made, entry).map_err(failed("set the owner and mode of"))?;
    let time = time(entry.mtime);
    futimens(&made, &time, &time).map_err(failed("set the times of"))
}

#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod mounts {
    use std::{
        ffi::OsStr,
        fs, io,
        os::fd::{AsRawFd, OwnedFd},
    };

    use nix::{
        errno::Errno,
        fcntl::{OFlag, openat},
        sys::stat::Mode,
    };

    /// Whether this name is a mount point. Removing it would detach the mount and make the file underneath writable.
    pub(super) fn is_one(parent: &OwnedFd, name: &OsStr) -> io::Result<bool> {
        let flags = OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        let found = match openat(parent, name, flags, Mode::empty()) {
            Err(Errno::ENOENT) => return Ok(false),
            found => found?,
        };
        Ok(mount_of(parent)? != mount_of(&found)?)
    }

    /// See proc_pid_fdinfo(5).
    fn mount_of(file: &OwnedFd) -> io::Result<Option<String>> {
        let info = fs::read_to_string(format!("/proc/self/fdinfo/{}", file.as_raw_fd()))?;
        Ok(info.lines().find(|line| line.starts_with("mnt_id:")).map(str::to_owned))
    }
}

/// Only containers have mounts that are not visible to this process.
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
mod mounts {
    use std::{ffi::OsStr, io, os::fd::OwnedFd};

    pub(super) fn is_one(_parent: &OwnedFd, _name: &OsStr) -> io::Result<bool> {
        Ok(false)
    }
}

#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod pipe {
    use std::{ffi::OsStr, fs, io, os::fd::OwnedFd, os::unix::fs::PermissionsExt};

    use nix::{
        sys::stat::{Mode, SFlag},
        unistd::mkfifoat,
    };

    use crate::{
        read::Entry,
        root::{Found, kind},
    };

    pub(super) fn make(parent: &OwnedFd, name: &OsStr) -> io::Result<()> {
        Ok(mkfifoat(parent, name, Mode::S_IRUSR)?)
    }

    /// Uses an `O_PATH` handle, because the name could be a symlink to anywhere by now.
    pub(super) fn set_mode(parent: &OwnedFd, name: &OsStr, entry: &Entry) -> io::Result<()> {
        let found = Found::below(parent, name)?;
        if kind(&found.stat()?) != SFlag::S_IFIFO {
            return Ok(());
        }
        fs::set_permissions(found.path(), fs::Permissions::from_mode(entry.mode))
    }
}

/// Not every system has mkfifoat.
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
mod pipe {
    use std::{ffi::OsStr, io, os::fd::OwnedFd};

    use crate::read::Entry;

    pub(super) fn make(_parent: &OwnedFd, _name: &OsStr) -> io::Result<()> {
        Err(io::Error::other("named pipes are copied on Linux only"))
    }

    pub(super) fn set_mode(_parent: &OwnedFd, _name: &OsStr, _entry: &Entry) -> io::Result<()> {
        Ok(())
    }
}

/// A reader that distinguishes read errors from write errors.
struct Source<'a, R> {
    content: &'a mut R,
    failed: Option<io::Error>,
}

impl<R: Read> Read for Source<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.content.read(buffer).map_err(|error| {
            let kind = error.kind();
            if kind != io::ErrorKind::Interrupted {
                self.failed = Some(error);
            }
            kind.into()
        })
    }
}

/// Sets owner and mode. The owner comes first, because chown clears the setuid bit.
fn set_owner_and_mode(made: &OwnedFd, entry: &Entry) -> nix::Result<()> {
    ignore_eperm(fchown(made, Some(Uid::from_raw(entry.uid)), Some(Gid::from_raw(entry.gid))))?;
    fchmod(made, mode(entry))
}

/// Ignores EPERM from chown for a non-root user, who then owns the extracted files, as with tar(1).
pub(crate) fn ignore_eperm(given: nix::Result<()>) -> nix::Result<()> {
    match given {
        Err(Errno::EPERM) if !nix::unistd::geteuid().is_root() => Ok(()),
        given => given,
    }
}

fn mode(entry: &Entry) -> Mode {
    Mode::from_bits_truncate(entry.mode as libc::mode_t)
}

pub(crate) fn time((seconds, nanoseconds): (i64, u32)) -> TimeSpec {
    TimeSpec::new(seconds, nanoseconds.into())
}
