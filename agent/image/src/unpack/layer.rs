//! Creates the entries of a layer's archive, one by one, in its directory.

use std::{
    cell::RefCell,
    ffi::OsStr,
    fs::File,
    io::{self, Read},
    os::{
        fd::{AsRawFd, OwnedFd},
        unix::ffi::OsStrExt,
    },
    path::{Path, PathBuf},
    rc::Rc,
};

use nix::{
    errno::Errno,
    fcntl::AtFlags,
    libc,
    sys::stat::{FileStat, Mode, mkdirat},
    unistd::linkat,
};
use roster_archive::{
    Root, TreeError, Xattrs, create,
    fd::{is_dir, stat_at},
    read::{Entry, MAX_PATH, printable, relative_path},
    remove::remove,
};
use tar::EntryType;

use super::{
    Destination,
    base::Base,
    route::{self, ResolveError},
};
use crate::{
    error::ImageError,
    limits::Limits,
    overlay::{OPAQUE_MARK, WHITEOUT_PREFIX, is_whiteout, make_opaque, make_whiteout},
    tar_split::Recorder,
};

/// Writeback of a large file is started after this many bytes, so that the final sync does not have to flush
/// everything.
const WRITEBACK_BYTES: u64 = 8 << 20;
/// Prefix of aufs' internal files, which are skipped.
const AUFS_MARK: &[u8] = b".wh..wh.";

/// A layer that is being unpacked.
#[derive(Debug)]
pub(super) struct Layer<'l> {
    root: Root,
    /// The layers below, topmost first.
    lowers: Vec<Root>,
    base: Option<Base>,
    /// The directory of the last entry, unless an entry has been removed since.
    last_directory: Option<(Rc<OwnedFd>, PathBuf)>,
    place: &'l str,
    limits: &'l Limits,
    recorder: Option<&'l RefCell<Recorder>>,
    /// Directory mtimes. They are set at the end, because creating an entry changes its directory's mtime.
    times: Vec<(PathBuf, (i64, u32))>,
    path_bytes: usize,
    size: u64,
}

impl<'l> Layer<'l> {
    pub(super) fn begin(
        destination: Destination<'l>,
        lowers: &[PathBuf],
        place: &'l str,
        limits: &'l Limits,
        recorder: Option<&'l RefCell<Recorder>>,
    ) -> Result<Self, ImageError> {
        let open = |path: &Path| Root::layer(path).map_err(|error| ImageError::io("open", path, error));
        let root = open(destination.directory)?;
        let lowers = lowers.iter().rev().map(|lower| open(lower)).collect::<Result<_, _>>()?;
        let base = destination.base;
        let mut layer = Self {
            root,
            lowers,
            base,
            last_directory: None,
            place,
            limits,
            recorder,
            times: Vec::new(),
            path_bytes: 0,
            size: 0,
        };
        layer.inherit_metadata(Path::new(""))?;
        Ok(layer)
    }

    pub(super) fn add(&mut self, entry: &Entry, content: impl Read) -> Result<(), ImageError> {
        let path = relative_path(&entry.path, self.limits.path_depth).map_err(|error| self.bad(error.to_string()))?;
        let Some((parent, name)) = path.parent().zip(path.file_name()) else {
            // The entry is the root itself, which can only set attributes.
            return match entry.kind {
                EntryType::Directory => self.set_dir_metadata(&path, entry),
                _ => Err(self.bad("its root is not a directory")),
            };
        };
        match name.as_bytes() {
            OPAQUE_MARK => {
                let (dir, path) = self.directory(parent)?;
                return make_opaque(&dir, OsStr::new(".")).map_err(|error| ImageError::io("make opaque", &path, error));
            }
            name if name.starts_with(AUFS_MARK) => return Ok(()),
            name if name.starts_with(WHITEOUT_PREFIX) => {
                return self.add_whiteout(parent, &name[WHITEOUT_PREFIX.len()..]);
            }
            _ => {}
        }
        match entry.kind {
            EntryType::Directory => {
                let (dir, parent) = self.directory(parent)?;
                let path = parent.join(name);
                if !self.stat(&dir, &path)?.is_some_and(|stat| is_dir(&stat)) {
                    self.make_dir(&dir, &path)?;
                }
                self.set_dir_metadata(&path, entry)
            }
            EntryType::Symlink if entry.link.is_empty() || entry.link.contains(&0) || entry.link.len() > MAX_PATH => {
                Err(self.bad(format!("the symbolic link {} has an impossible target", printable(&entry.path))))
            }
            EntryType::Regular | EntryType::Continuous | EntryType::Symlink | EntryType::Fifo => {
                self.add_file(parent, name, entry, content)
            }
            EntryType::Link => self.add_hard_link(parent, name, entry),
            EntryType::Char if entry.device == (0, 0) => self.add_whiteout(parent, name.as_bytes()),
            EntryType::Char | EntryType::Block => {
                tracing::debug!(path = %path.display(), layer = self.place, "device node left out");
                Ok(())
            }
            kind => {
                Err(self.bad(format!("{} is of a kind that images cannot contain ({kind:?})", printable(&entry.path))))
            }
        }
    }

    /// Sets the deferred directory mtimes. Returns the total size of the layer's files, without holes.
    pub(super) fn finish(self) -> Result<u64, ImageError> {
        for (path, mtime) in &self.times {
            create::set_directory_time(&self.root, path, *mtime).map_err(|error| self.failed(error))?;
        }
        Ok(self.size)
    }

    fn add_file(
        &mut self,
        parent: &Path,
        name: &OsStr,
        entry: &Entry,
        mut content: impl Read,
    ) -> Result<(), ImageError> {
        let (dir, parent) = self.directory(parent)?;
        let path = parent.join(name);
        self.clear(&dir, &path)?;
        self.size += entry.size;
        // A recipe can only refer to a whole file, so it holds the data of a sparse file itself.
        let mut recorder = if entry.sparse.is_none() { self.recorder } else { None };
        let offset = recorder.map(|recorder| recorder.borrow().offset());
        // The content is declared before any of it is read. Without a base, that waits until the file exists, because
        // other nodes may be following the recipe.
        let mut declare_content = || {
            if let Some(recorder) = recorder.take() {
                recorder.borrow_mut().file(&path, entry.size);
            }
        };
        let mut first_byte = Vec::new();
        if let Some((base, offset)) = self.base.as_mut().zip(offset) {
            declare_content();
            // Once the content has begun to arrive, the base's file has been reported.
            let read = content.by_ref().take(1).read_to_end(&mut first_byte);
            read.map_err(|error| ImageError::reading(self.place, error))?;
            if base.link_if_same(&dir, &path, entry, offset).map_err(|error| ImageError::io("link", &path, error))? {
                return Ok(());
            }
        }
        let content = first_byte.as_slice().chain(content);
        let fill = |file: &File| {
            declare_content();
            let mut pending = 0;
            create::write_content(file, &path, entry, content, |written| {
                pending = pending % WRITEBACK_BYTES + written;
                if pending >= WRITEBACK_BYTES { begin_writeback(file) } else { Ok(()) }
            })
        };
        create::file(&dir, &path, entry, Xattrs::Image, fill).map_err(|error| self.failed(error))
    }

    fn add_hard_link(&mut self, parent: &Path, name: &OsStr, entry: &Entry) -> Result<(), ImageError> {
        let wrong = |what: &str| {
            let (link, target) = (printable(&entry.path), printable(&entry.link));
            self.bad(format!("the hard link {link} to {target}: {what}"))
        };
        let missing = || wrong("there is no such file in this layer");
        let target = relative_path(&entry.link, self.limits.path_depth).map_err(|error| wrong(&error.to_string()))?;
        let (target_parent, target_name) =
            target.parent().zip(target.file_name()).ok_or_else(|| wrong("a directory cannot be linked"))?;
        let target_parent = match self.root.directory(target_parent) {
            Err(errno) if route::may_involve_symlink(errno) => self.route(target_parent)?,
            _ => target_parent.to_owned(),
        };
        let target_dir = match self.root.directory(&target_parent) {
            Err(errno) if route::may_involve_symlink(errno) => return Err(missing()),
            opened => opened.map_err(|errno| ImageError::io("open", &target_parent, errno))?,
        };
        match self.stat(&target_dir, &target)? {
            Some(stat) if is_dir(&stat) => return Err(wrong("a directory cannot be linked")),
            Some(stat) if !is_whiteout(&stat) => {}
            _ => return Err(missing()),
        }
        let (dir, parent) = self.directory(parent)?;
        let path = parent.join(name);
        if path == target_parent.join(target_name) {
            return Ok(());
        }
        self.clear(&dir, &path)?;
        linkat(&target_dir, target_name, &dir, name, AtFlags::empty()).map_err(|errno| match errno {
            // Removing the existing entry also removed the link's target.
            Errno::ENOENT => self.bad(format!("the hard link {} replaces its own target", printable(&entry.path))),
            errno => ImageError::io("create", &path, errno),
        })
    }

    fn add_whiteout(&mut self, parent: &Path, hidden: &[u8]) -> Result<(), ImageError> {
        if matches!(hidden, b"" | b"." | b"..") {
            return Err(self.bad(format!("a whiteout in {} hides no name", printable(parent.as_os_str().as_bytes()))));
        }
        let name = OsStr::from_bytes(hidden);
        let (dir, parent) = self.directory(parent)?;
        let path = parent.join(name);
        // A whiteout hides only entries of lower layers. An entry of this layer stays.
        let made = match self.stat(&dir, &path)? {
            None => make_whiteout(&dir, name),
            Some(stat) if is_dir(&stat) => make_opaque(&dir, name),
            Some(_) => Ok(()),
        };
        made.map_err(|error| ImageError::io("create", &path, error))
    }

    /// Opens a directory, creating it and its parents if the layer omitted them. Also returns its path with symlinks
    /// resolved.
    fn directory(&mut self, path: &Path) -> Result<(Rc<OwnedFd>, PathBuf), ImageError> {
        if let Some(last) = self.last_directory.as_ref().filter(|(_, last)| last.as_os_str() == path.as_os_str()) {
            return Ok(last.clone());
        }
        match self.root.directory(path) {
            Ok(dir) => return Ok(self.last_directory.insert((Rc::new(dir), path.to_owned())).clone()),
            Err(errno) if route::may_involve_symlink(errno) => {}
            Err(errno) => return Err(self.path_error(path, errno)),
        }
        let path = self.route(path)?;
        let mut reached = PathBuf::new();
        for name in &path {
            let dir = self.root.directory(&reached).map_err(|errno| self.path_error(&reached, errno))?;
            reached.push(name);
            if self.stat(&dir, &reached)?.is_none_or(|stat| is_whiteout(&stat)) {
                self.make_dir(&dir, &reached)?;
                self.inherit_metadata(&reached)?;
            }
        }
        let dir = self.root.directory(&path).map_err(|errno| self.path_error(&path, errno))?;
        Ok((Rc::new(dir), path))
    }

    /// If the directory replaces a file or a whiteout, it is made opaque, so that the lower files stay hidden.
    fn make_dir(&mut self, parent: &OwnedFd, path: &Path) -> Result<(), ImageError> {
        let (name, replaces) = (path.file_name().unwrap_or_default(), self.clear(parent, path)?);
        mkdirat(parent, name, Mode::S_IRWXU).map_err(|errno| ImageError::io("create", path, errno))?;
        if replaces {
            make_opaque(parent, name).map_err(|error| ImageError::io("make opaque", path, error))?;
        }
        Ok(())
    }

    fn route(&self, path: &Path) -> Result<PathBuf, ImageError> {
        let layers: Vec<&Root> = std::iter::once(&self.root).chain(&self.lowers).collect();
        let shown = || printable(path.as_os_str().as_bytes());
        route::route(&layers, path, self.limits).map_err(|error| match error {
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
            errno => ImageError::io("open", path, errno),
        }
    }

    fn stat(&self, parent: &OwnedFd, path: &Path) -> Result<Option<FileStat>, ImageError> {
        stat_at(parent, path.file_name().unwrap_or_default()).map_err(|errno| ImageError::io("look up", path, errno))
    }

    /// Removes whatever an entry replaces, because the last entry of a name wins. Returns whether there was anything.
    fn clear(&mut self, parent: &OwnedFd, path: &Path) -> Result<bool, ImageError> {
        if self.stat(parent, path)?.is_none() {
            return Ok(false);
        }
        if let Some(recorder) = self.recorder {
            let saved = self.root.find(path, false).map_err(io::Error::from);
            let saved = saved.and_then(|node| recorder.borrow_mut().replace(&node));
            saved.map_err(|error| ImageError::io("replace", path, error))?;
        }
        self.last_directory = None;
        remove(parent, path).map(|()| true).map_err(|error| self.failed(error))
    }

    /// Gives a directory that this layer omits the owner, mode and time that it has in the lower layers.
    fn inherit_metadata(&mut self, path: &Path) -> Result<(), ImageError> {
        let mut found = self.lowers.iter().map(|lower| lower.find(path, true));
        let entry = match found.find(|found| !matches!(found, Err(Errno::ENOENT))) {
            Some(Ok(lower)) if lower.is_dir() => lower.entry(Xattrs::None).map_err(|error| self.failed(error))?,
            _ => None,
        };
        self.set_dir_metadata(path, &entry.unwrap_or(Entry { mode: 0o755, ..Entry::new(EntryType::Directory, "") }))
    }

    fn set_dir_metadata(&mut self, path: &Path, entry: &Entry) -> Result<(), ImageError> {
        let dir = self.root.open_directory(path).map_err(|errno| self.path_error(path, errno))?;
        create::set_metadata(&dir, path, entry, Xattrs::Image).map_err(|error| self.failed(error))?;
        self.path_bytes += path.as_os_str().len() + size_of::<(PathBuf, (i64, u32))>();
        if self.path_bytes > self.limits.directory_path_bytes {
            let what = format!("the length of all directories' paths in {}", self.place);
            return Err(ImageError::TooLarge { what, limit: self.limits.directory_path_bytes as u64 });
        }
        self.times.push((path.to_owned(), entry.mtime));
        Ok(())
    }

    fn bad(&self, what: impl Into<String>) -> ImageError {
        ImageError::bad(self.place, what)
    }

    fn failed(&self, error: TreeError) -> ImageError {
        ImageError::tree(self.place, error)
    }
}

/// Starts writeback without waiting for it.
fn begin_writeback(file: &File) -> io::Result<()> {
    // SAFETY: an open descriptor and plain numbers.
    Errno::result(unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) })?;
    Ok(())
}
