//! Creates the entries of a layer's archive, one by one, in its directory.

use std::{
    borrow::Cow,
    cell::RefCell,
    ffi::OsStr,
    fs::File,
    io::{self, Read, Write},
    os::{
        fd::{AsRawFd, OwnedFd},
        unix::ffi::OsStrExt,
    },
    path::{Path, PathBuf},
};

use nix::{
    errno::Errno,
    fcntl::{AtFlags, OFlag, openat},
    libc,
    sys::{
        stat::{FchmodatFlags, FileStat, Mode, UtimensatFlags, fchmod, fchmodat, futimens, utimensat},
        time::TimeSpec,
    },
    unistd::{Gid, Uid, fchown, fchownat, linkat, mkfifoat, symlinkat},
};
use roster_archive::read::{Entry, printable};
use tar::EntryType;
use xattr::FileExt;

use super::route::{self, ResolveError};
use crate::{
    error::ImageError,
    limits::Limits,
    safe_path::{self, EntryPath, Made, Root},
    tar_split::Recorder,
};

/// Size of each write. The kernel caches a file in pieces as large as its writes, and each piece has a fixed cost.
const BUFFER: usize = 256 << 10;
/// Writeback of a large file is started after this many bytes, so that the final sync does not have to flush
/// everything.
const WRITEBACK_BYTES: u64 = 8 << 20;
const WHITEOUT: &[u8] = b".wh.";
const OPAQUE_MARK: &[u8] = b".wh..wh..opq";
/// Prefix of aufs' internal files, which are skipped.
const AUFS_MARK: &[u8] = b".wh..wh.";

/// Owner, mode and mtime of a file.
#[derive(Clone, Copy, Debug)]
struct Attributes {
    uid: u32,
    gid: u32,
    mode: u32,
    mtime: (i64, u32),
}

impl Attributes {
    fn of(entry: &Entry) -> Self {
        Self { uid: entry.uid, gid: entry.gid, mode: entry.mode, mtime: entry.mtime }
    }

    fn time(&self) -> TimeSpec {
        TimeSpec::new(self.mtime.0, i64::from(self.mtime.1))
    }
}

/// A layer that is being unpacked.
#[derive(Debug)]
pub(super) struct Layer<'l> {
    root: Root,
    /// The layers below, topmost first.
    lowers: Vec<Root>,
    place: &'l str,
    limits: &'l Limits,
    recorder: Option<&'l RefCell<Recorder>>,
    /// Directory mtimes. They are set at the end, because creating an entry changes its directory's mtime.
    times: Vec<(PathBuf, (i64, u32))>,
    path_bytes: usize,
    size: u64,
    buffer: Box<[u8]>,
}

impl<'l> Layer<'l> {
    pub(super) fn begin(
        target: &Path,
        lowers: &[PathBuf],
        place: &'l str,
        limits: &'l Limits,
        recorder: Option<&'l RefCell<Recorder>>,
    ) -> Result<Self, ImageError> {
        let mut layer = Self {
            root: Root::open(target)?,
            lowers: lowers.iter().rev().map(|lower| Root::open(lower)).collect::<Result<_, _>>()?,
            place,
            limits,
            recorder,
            times: Vec::new(),
            path_bytes: 0,
            size: 0,
            buffer: vec![0; BUFFER].into_boxed_slice(),
        };
        let look = layer.lower_attributes(Path::new(""))?;
        layer.set_dir_attributes(Path::new(""), look, &[])?;
        Ok(layer)
    }

    pub(super) fn add(&mut self, entry: &Entry, content: &mut impl Read) -> Result<(), ImageError> {
        let Some(path) = EntryPath::parse(&entry.path, self.limits).map_err(|what| self.bad(what))? else {
            // The entry is the root itself, which can only set attributes.
            return match entry.kind {
                EntryType::Directory => self.set_dir_attributes(Path::new(""), Attributes::of(entry), &entry.xattrs),
                _ => Err(self.bad("its root is not a directory")),
            };
        };
        let name = path.name().as_bytes();
        if name == OPAQUE_MARK {
            return self.make_opaque(path.parent());
        }
        if name.starts_with(AUFS_MARK) {
            return Ok(());
        }
        if let Some(hidden) = name.strip_prefix(WHITEOUT) {
            return self.add_whiteout(path.parent(), hidden);
        }
        match entry.kind {
            EntryType::Directory => self.add_dir(&path, entry),
            EntryType::Regular | EntryType::Continuous => self.add_file(&path, entry, content),
            EntryType::Symlink => self.add_symlink(&path, entry),
            EntryType::Link => self.add_hard_link(&path, entry),
            EntryType::Fifo => self.add_fifo(&path, entry),
            EntryType::Char if entry.device == (0, 0) => self.add_whiteout(path.parent(), name),
            EntryType::Char | EntryType::Block => {
                tracing::debug!(path = %path.as_path().display(), layer = self.place, "device node left out");
                Ok(())
            }
            kind => {
                Err(self.bad(format!("{} is of a kind that images cannot contain ({kind:?})", printable(&entry.path))))
            }
        }
    }

    /// Sets the deferred directory mtimes. Returns the total size of the layer's files.
    pub(super) fn finish(self) -> Result<u64, ImageError> {
        for (path, mtime) in &self.times {
            // A directory may have been replaced by something else since.
            let Ok(dir) = self.root.dir(path) else { continue };
            let time = TimeSpec::new(mtime.0, i64::from(mtime.1));
            futimens(&dir, &time, &time).map_err(|errno| self.root.error("set the time of", path, errno))?;
        }
        Ok(self.size)
    }

    fn add_dir(&mut self, path: &EntryPath, entry: &Entry) -> Result<(), ImageError> {
        let (parent, path) = self.place(path)?;
        match safe_path::make_dir(&parent, path.name()) {
            Ok(_) => {}
            Err(error) if error.raw_os_error() == Some(Errno::EEXIST as i32) => {
                self.clear(&parent, &path)?;
                safe_path::make_dir(&parent, path.name())
                    .and_then(|_| safe_path::make_opaque(&safe_path::open_dir_at(&parent, path.name())?))
                    .map_err(|error| ImageError::io("create", path.as_path(), error))?;
            }
            Err(error) => return Err(ImageError::io("create", path.as_path(), error)),
        }
        self.set_dir_attributes(path.as_path(), Attributes::of(entry), &entry.xattrs)
    }

    fn add_file(&mut self, path: &EntryPath, entry: &Entry, content: &mut impl Read) -> Result<(), ImageError> {
        let (parent, path) = self.place(path)?;
        self.clear(&parent, &path)?;
        let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        let mut file = openat(&parent, path.name(), flags, Mode::S_IRUSR | Mode::S_IWUSR)
            .map(File::from)
            .map_err(|errno| self.root.error("create", path.as_path(), errno))?;
        if let Some(recorder) = self.recorder {
            recorder.borrow_mut().file(path.as_path(), entry.size);
        }
        let mut written = 0;
        while written < entry.size {
            let piece = &mut self.buffer[..(entry.size - written).min(BUFFER as u64) as usize];
            content.read_exact(piece).map_err(|error| ImageError::reading(self.place, error))?;
            file.write_all(piece).map_err(|error| ImageError::io("write", path.as_path(), error))?;
            written += piece.len() as u64;
            if written % WRITEBACK_BYTES == 0 {
                begin_writeback(&file).map_err(|error| ImageError::io("write", path.as_path(), error))?;
            }
        }
        self.size += entry.size;
        self.set_attributes(&file, path.as_path(), Attributes::of(entry), &entry.xattrs)?;
        let time = Attributes::of(entry).time();
        futimens(&file, &time, &time).map_err(|errno| self.root.error("set the time of", path.as_path(), errno))
    }

    fn add_symlink(&mut self, path: &EntryPath, entry: &Entry) -> Result<(), ImageError> {
        if entry.link.is_empty() || entry.link.contains(&0) || entry.link.len() > self.limits.path_bytes {
            return Err(self.bad(format!("the symbolic link {} has an impossible target", printable(&entry.path))));
        }
        let (parent, path) = self.place(path)?;
        self.clear(&parent, &path)?;
        symlinkat(OsStr::from_bytes(&entry.link), &parent, path.name())
            .map_err(|errno| self.root.error("create", path.as_path(), errno))?;
        self.set_special_attributes(&parent, &path, entry)
    }

    fn add_fifo(&mut self, path: &EntryPath, entry: &Entry) -> Result<(), ImageError> {
        let (parent, path) = self.place(path)?;
        self.clear(&parent, &path)?;
        let failed = |errno| self.root.error("create", path.as_path(), errno);
        mkfifoat(&parent, path.name(), Mode::S_IRUSR).map_err(failed)?;
        self.set_special_attributes(&parent, &path, entry)?;
        // Following symlinks is safe here, because this is the FIFO that was just created.
        fchmodat(&parent, path.name(), Mode::from_bits_truncate(entry.mode), FchmodatFlags::FollowSymlink)
            .map_err(failed)
    }

    fn add_hard_link(&mut self, path: &EntryPath, entry: &Entry) -> Result<(), ImageError> {
        let wrong = |what: &str| {
            let (link, target) = (printable(&entry.path), printable(&entry.link));
            self.bad(format!("the hard link {link} to {target}: {what}"))
        };
        let target = EntryPath::parse(&entry.link, self.limits)
            .map_err(|what| wrong(&what))?
            .ok_or_else(|| wrong("a directory cannot be linked"))?;
        let (target_dir, target) = self.find(&target)?.ok_or_else(|| wrong("there is no such file in this layer"))?;
        match safe_path::stat_at(&target_dir, target.name()) {
            Ok(Some(stat)) if safe_path::is_dir(&stat) => return Err(wrong("a directory cannot be linked")),
            Ok(Some(stat)) if !safe_path::is_whiteout(&stat) => {}
            Err(errno) => return Err(self.root.error("look up", target.as_path(), errno)),
            _ => return Err(wrong("there is no such file in this layer")),
        }
        let (parent, path) = self.place(path)?;
        if target == path {
            return Ok(());
        }
        self.clear(&parent, &path)?;
        linkat(&target_dir, target.name(), &parent, path.name(), AtFlags::empty()).map_err(|errno| match errno {
            // Removing the existing entry also removed the link's target.
            Errno::ENOENT => self.bad(format!("the hard link {} replaces its own target", printable(&entry.path))),
            errno => self.root.error("create", path.as_path(), errno),
        })
    }

    fn add_whiteout(&mut self, parent: &Path, hidden: &[u8]) -> Result<(), ImageError> {
        if matches!(hidden, b"" | b"." | b"..") {
            return Err(self.bad(format!("a whiteout in {} hides no name", printable(parent.as_os_str().as_bytes()))));
        }
        let name = OsStr::from_bytes(hidden);
        let (dir, parent) = self.parent(parent)?;
        let path = parent.join(name);
        let failed = |error: io::Error| ImageError::io("create", &path, error);
        // A whiteout hides only entries of lower layers. An entry of this layer stays.
        match safe_path::stat_at(&dir, name).map_err(|errno| failed(errno.into()))? {
            None => safe_path::make_whiteout(&dir, name).map_err(|errno| failed(errno.into())),
            Some(stat) if safe_path::is_dir(&stat) => safe_path::open_dir_at(&dir, name)
                .map_err(io::Error::from)
                .and_then(|dir| safe_path::make_opaque(&dir))
                .map_err(failed),
            Some(_) => Ok(()),
        }
    }

    fn make_opaque(&mut self, path: &Path) -> Result<(), ImageError> {
        let (_, path) = self.parent(path)?;
        let dir = self.root.dir(&path).map_err(|errno| self.root.error("open", &path, errno))?;
        safe_path::make_opaque(&dir).map_err(|error| ImageError::io("make opaque", &path, error))
    }

    /// Returns the entry's parent directory, creating it if necessary, and the entry's path with symlinks resolved.
    fn place<'p>(&mut self, path: &'p EntryPath) -> Result<(OwnedFd, Cow<'p, EntryPath>), ImageError> {
        let (dir, parent) = self.parent(path.parent())?;
        Ok((dir, moved(path, parent)))
    }

    /// Like `place`, for an existing entry. Creates nothing.
    fn find<'p>(&self, path: &'p EntryPath) -> Result<Option<(OwnedFd, Cow<'p, EntryPath>)>, ImageError> {
        match self.root.at(path.parent()) {
            Ok(dir) => return Ok(Some((dir, Cow::Borrowed(path)))),
            Err(errno) if route::may_involve_symlink(errno) => {}
            Err(errno) => return Err(self.root.error("open", path.parent(), errno)),
        }
        let parent = self.route(path.parent())?;
        Ok(self.root.at(&parent).ok().map(|dir| (dir, moved(path, Cow::Owned(parent)))))
    }

    /// Opens a directory, creating it and its parents if the layer omitted them. Also returns its path with symlinks
    /// resolved.
    fn parent<'p>(&mut self, path: &'p Path) -> Result<(OwnedFd, Cow<'p, Path>), ImageError> {
        match self.root.at(path) {
            Ok(dir) => return Ok((dir, Cow::Borrowed(path))),
            Err(errno) if route::may_involve_symlink(errno) => {}
            Err(errno) => return Err(self.path_error(path, errno)),
        }
        let path = self.route(path)?;
        let mut reached = PathBuf::new();
        for name in path.iter() {
            let dir = self.root.at(&reached).map_err(|errno| self.path_error(&path, errno))?;
            reached.push(name);
            match safe_path::make_dir(&dir, name) {
                Ok(Made::WasThere) => {}
                Ok(Made::New) => {
                    let look = self.lower_attributes(&reached)?;
                    self.set_dir_attributes(&reached, look, &[])?;
                }
                Err(error) if error.raw_os_error() == Some(Errno::EEXIST as i32) => {
                    return Err(self.path_error(&reached, Errno::ENOTDIR));
                }
                Err(error) => return Err(ImageError::io("create", &reached, error)),
            }
        }
        let dir = self.root.at(&path).map_err(|errno| self.path_error(&path, errno))?;
        Ok((dir, Cow::Owned(path)))
    }

    fn route(&self, path: &Path) -> Result<PathBuf, ImageError> {
        let layers: Vec<&Root> = std::iter::once(&self.root).chain(&self.lowers).collect();
        let shown = || printable(path.as_os_str().as_bytes());
        route::route(&layers, path, self.limits).map_err(|astray| match astray {
            ResolveError::TooManyLinks => {
                self.bad(format!("the path {} goes through too many symbolic links", shown()))
            }
            ResolveError::TooLong => {
                self.bad(format!("the path {} is too long after resolving its symbolic links", shown()))
            }
            ResolveError::Io(error) => ImageError::io("resolve", path, error),
        })
    }

    fn path_error(&self, path: &Path, errno: Errno) -> ImageError {
        let shown = printable(path.as_os_str().as_bytes());
        match errno {
            Errno::ENOTDIR => self.bad(format!("the path {shown} has a component that is not a directory")),
            errno => self.root.error("open", path, errno),
        }
    }

    /// Removes whatever an entry replaces, because the last entry of a name wins.
    fn clear(&mut self, parent: &OwnedFd, path: &EntryPath) -> Result<(), ImageError> {
        let remove = |stat: Option<FileStat>| {
            let Some(stat) = stat else { return Ok(()) };
            if let Some(recorder) = self.recorder {
                recorder.borrow_mut().replace(parent, path.as_path())?;
            }
            safe_path::remove_at(parent, path.name(), &stat)
        };
        safe_path::stat_at(parent, path.name())
            .map_err(io::Error::from)
            .and_then(remove)
            .map_err(|error| ImageError::io("replace", path.as_path(), error))
    }

    /// Returns the attributes that the lower layers give a directory that this layer omits.
    fn lower_attributes(&self, path: &Path) -> Result<Attributes, ImageError> {
        for lower in &self.lowers {
            match lower.dir(path) {
                Ok(dir) => {
                    let stat = safe_path::stat(&dir).map_err(|errno| self.root.error("look up", path, errno))?;
                    return Ok(Attributes {
                        uid: stat.st_uid,
                        gid: stat.st_gid,
                        mode: stat.st_mode & 0o7777,
                        mtime: (stat.st_mtime, u32::try_from(stat.st_mtime_nsec).unwrap_or(0)),
                    });
                }
                Err(Errno::ENOENT) => {}
                Err(_) => break,
            }
        }
        Ok(Attributes { uid: 0, gid: 0, mode: 0o755, mtime: (0, 0) })
    }

    fn set_dir_attributes(
        &mut self,
        path: &Path,
        look: Attributes,
        xattrs: &[(Vec<u8>, Vec<u8>)],
    ) -> Result<(), ImageError> {
        let dir = self.root.dir(path).map_err(|errno| self.path_error(path, errno))?;
        self.set_attributes(&dir, path, look, xattrs)?;
        self.path_bytes += path.as_os_str().len() + size_of::<(PathBuf, (i64, u32))>();
        if self.path_bytes > self.limits.directory_path_bytes {
            let what = format!("the length of all directories' paths in {}", self.place);
            return Err(ImageError::TooLarge { what, limit: self.limits.directory_path_bytes as u64 });
        }
        self.times.push((path.to_owned(), look.mtime));
        Ok(())
    }

    /// Owner before mode and attributes: chown(2) clears setuid and file capabilities.
    fn set_attributes(
        &self,
        file: &File,
        path: &Path,
        look: Attributes,
        xattrs: &[(Vec<u8>, Vec<u8>)],
    ) -> Result<(), ImageError> {
        fchown(file, Some(Uid::from_raw(look.uid)), Some(Gid::from_raw(look.gid)))
            .map_err(|errno| self.root.error("set the owner of", path, errno))?;
        fchmod(file, Mode::from_bits_truncate(look.mode))
            .map_err(|errno| self.root.error("set the mode of", path, errno))?;
        for (name, value) in xattrs {
            if !keeps_attribute(name) {
                tracing::debug!(path = %path.display(), attribute = %printable(name), "attribute left out");
                continue;
            }
            file.set_xattr(OsStr::from_bytes(name), value)
                .map_err(|error| ImageError::io("set an extended attribute of", path, error))?;
        }
        Ok(())
    }

    /// Sets owner and mtime of entries that cannot be opened: symlinks and FIFOs.
    fn set_special_attributes(&self, parent: &OwnedFd, path: &EntryPath, entry: &Entry) -> Result<(), ImageError> {
        let (uid, gid) = (Uid::from_raw(entry.uid), Gid::from_raw(entry.gid));
        fchownat(parent, path.name(), Some(uid), Some(gid), AtFlags::AT_SYMLINK_NOFOLLOW)
            .map_err(|errno| self.root.error("set the owner of", path.as_path(), errno))?;
        let time = Attributes::of(entry).time();
        utimensat(parent, path.name(), &time, &time, UtimensatFlags::NoFollowSymlink)
            .map_err(|errno| self.root.error("set the time of", path.as_path(), errno))
    }

    fn bad(&self, what: impl Into<String>) -> ImageError {
        ImageError::bad(self.place, what)
    }
}

/// Starts writeback without waiting for it.
fn begin_writeback(file: &File) -> io::Result<()> {
    // SAFETY: an open descriptor and plain numbers.
    Errno::result(unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) })?;
    Ok(())
}

fn moved<'p>(path: &'p EntryPath, parent: Cow<'_, Path>) -> Cow<'p, EntryPath> {
    match parent {
        Cow::Borrowed(_) => Cow::Borrowed(path),
        Cow::Owned(parent) => Cow::Owned(path.moved_to(&parent)),
    }
}

/// Whether to preserve an xattr. `trusted.*` would control overlayfs, and `security.*` other than file capabilities the
/// host's security module.
fn keeps_attribute(name: &[u8]) -> bool {
    name == b"security.capability" || (name.starts_with(b"user.") && !name.starts_with(b"user.overlay."))
}
