//! Extracts an archive into a staging directory, and restores the metadata of its entries.

use std::{
    ffi::OsStr,
    fs::{self, File, Permissions},
    io::{self, BufRead, BufReader, BufWriter, Read, Seek},
    os::{
        fd::OwnedFd,
        unix::{
            ffi::OsStrExt,
            fs::{FileExt, PermissionsExt},
        },
    },
    path::Path,
};

use nix::{
    errno::Errno,
    fcntl::{AT_FDCWD, AtFlags, OFlag, openat},
    sys::stat::{Mode, SFlag, UtimensatFlags, makedev, mkdirat, mknodat, utimensat},
    unistd::{Gid, Uid, UnlinkatFlags, fchownat, linkat, symlinkat, unlinkat},
};
use tar::EntryType;

use super::{attributes, handle, merge, write};
use crate::{
    Root, TreeError,
    read::{Bounds, Entry, TarReader, Trailer, printable},
    unpack::{MAX_ENTRIES, cannot, ignore_eperm, name::Name, time},
};

/// An extended header has to hold all attributes of a file and, in older formats, its sparse map.
const BOUNDS: Bounds = Bounds { entries: MAX_ENTRIES, extension_bytes: 16 << 20 };
const BUFFER: usize = 128 * 1024;

/// An archive that is extracted outside its destination. All state is in the two files, so another process can
/// complete the merge. Nothing is synced.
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
        attributes::remove_acls(&handle::top(&self.files)?).map_err(cannot("remove the inherited ACL of", top))?;
        let mut archive = TarReader::new(from, Trailer::Required, BOUNDS).with_sparse_files();
        let mut directories = BufWriter::new(&self.directories);
        while let Some(entry) = archive.next_entry()? {
            let path = Name::parse(&entry.path)?.path();
            if entry.kind == EntryType::Directory {
                self.create_directories(&path)?;
                let entry = Entry { sparse: None, ..entry };
                write::header(&mut directories, &entry).map_err(cannot("record the directory", &path))?;
            } else {
                self.add(&entry, &path, archive.content())?;
            }
        }
        // A compressed stream has its checksum at the end, and the writer must not get a broken pipe.
        io::copy(&mut archive.into_inner(), &mut io::sink()).map_err(TreeError::BrokenOff)?;
        write::trailer(&mut directories).map_err(cannot("record the directory", top))?;
        self.restore_directories(&self.files)
    }

    /// Fails if a staged file would replace a directory or vice versa, or is at or below a mount point.
    pub fn check(&self, destination: &Root) -> Result<(), TreeError> {
        merge::check(&handle::top(&self.files)?, &handle::top(destination)?, Path::new(""), 0)
    }

    /// Moves the staged files into the destination, replacing files of the same names. If this is interrupted,
    /// repeating it gives the same result.
    pub fn merge(&self, destination: &Root) -> Result<(), TreeError> {
        merge::merge(&handle::top(&self.files)?, &handle::top(destination)?, Path::new(""), 0)?;
        self.restore_directories(destination)
    }

    fn restore_directories(&self, root: &Root) -> Result<(), TreeError> {
        (&self.directories).rewind().map_err(TreeError::BrokenOff)?;
        // The number of entries was checked already, and their extended headers must not count again.
        let bounds = Bounds { entries: u64::MAX, ..BOUNDS };
        let mut directories = TarReader::new(BufReader::new(&self.directories), Trailer::Required, bounds);
        while let Some(entry) = directories.next_entry()? {
            let path = Name::parse(&entry.path)?.path();
            match root.directory(&path) {
                Ok(directory) => restore(&directory.into(), &entry, &path)?,
                // A container has removed or replaced it.
                Err(Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP) => {}
                Err(error) => return Err(cannot("open", &path)(error.into())),
            }
        }
        Ok(())
    }

    /// Opens the directory, after creating it and its parents if they are missing.
    fn create_directories(&self, path: &Path) -> Result<OwnedFd, TreeError> {
        let opened = match (self.files.directory(path), path.parent().zip(path.file_name())) {
            (Err(Errno::ENOENT), Some((parent, name))) => {
                let made = mkdirat(self.create_directories(parent)?, name, Mode::from_bits_truncate(0o755));
                made.and_then(|()| self.files.directory(path))
            }
            (opened, _) => opened,
        };
        opened.map_err(|error| match error {
            Errno::ENOTDIR | Errno::ELOOP => TreeError::InTheWay(path.to_owned()),
            error => cannot("create the directory", path)(error.into()),
        })
    }

    /// Creates an entry that is not a directory.
    fn add(&self, entry: &Entry, path: &Path, content: impl Read) -> Result<(), TreeError> {
        let failed = |error: Errno| cannot("create", path)(error.into());
        let (parent, name) = path.parent().zip(path.file_name()).ok_or_else(|| TreeError::OntoDirectory(".".into()))?;
        let parent = self.create_directories(parent)?;
        let target = (entry.kind == EntryType::Link).then(|| Name::parse(&entry.link)).transpose()?;
        let target = target.map(|target| target.path());
        // GNU tar stores a file that it was given twice as a link to itself.
        if target.as_deref() == Some(path) {
            return Ok(());
        }
        // Of several entries with one name, the last counts.
        match unlinkat(&parent, name, UnlinkatFlags::NoRemoveDir) {
            Ok(()) | Err(Errno::ENOENT) => {}
            Err(Errno::EISDIR) => return Err(TreeError::OntoDirectory(path.to_owned())),
            Err(error) => return Err(failed(error)),
        }
        if let Some(target) = target {
            let missing = || TreeError::Archive(format!("{} is a link to nothing", printable(&entry.path)));
            let (from, old) = target.parent().zip(target.file_name()).ok_or_else(missing)?;
            let linked = self.files.directory(from).and_then(|from| linkat(from, old, parent, name, AtFlags::empty()));
            return linked.map_err(|error| if error == Errno::ENOENT { missing() } else { failed(error) });
        }
        let private = Mode::S_IRUSR | Mode::S_IWUSR;
        let device = makedev(entry.device.0.into(), entry.device.1.into());
        let made = match entry.kind {
            EntryType::Regular | EntryType::Continuous => {
                let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_CLOEXEC;
                let file = File::from(openat(&parent, name, flags, private).map_err(failed)?);
                write_content(&file, entry, content, path)?;
                return restore(&file, entry, path);
            }
            EntryType::Symlink => symlinkat(OsStr::from_bytes(&entry.link), &parent, name),
            EntryType::Fifo => mknodat(&parent, name, SFlag::S_IFIFO, private, 0),
            EntryType::Char => mknodat(&parent, name, SFlag::S_IFCHR, private, device),
            EntryType::Block => mknodat(&parent, name, SFlag::S_IFBLK, private, device),
            _ => return Err(TreeError::Unfit(path.to_owned())),
        };
        made.map_err(failed)?;
        let made = handle::child(&parent, name).map_err(cannot("open", path))?;
        restore(&made.ok_or_else(|| TreeError::NotFound(path.to_owned()))?, entry, path)
    }
}

fn write_content(file: &File, entry: &Entry, content: impl Read, path: &Path) -> Result<(), TreeError> {
    let unwritable = |error| cannot("write", path)(error);
    let whole = [(0, entry.size)];
    let extents = entry.sparse.as_ref().map_or(&whole[..], |sparse| &sparse.extents);
    let mut content = BufReader::with_capacity(entry.size.min(BUFFER as u64) as usize, content);
    for &(mut offset, length) in extents {
        let mut extent = content.by_ref().take(length);
        while extent.limit() > 0 {
            let data = match extent.fill_buf() {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Ok([]) => return Err(TreeError::BrokenOff(io::ErrorKind::UnexpectedEof.into())),
                data => data.map_err(TreeError::BrokenOff)?,
            };
            file.write_all_at(data, offset).map_err(unwritable)?;
            let written = data.len();
            offset += written as u64;
            extent.consume(written);
        }
    }
    entry.sparse.as_ref().map_or(Ok(()), |sparse| file.set_len(sparse.size).map_err(unwritable))
}

/// Sets the file's metadata. The owner comes first, because chown clears the setuid bit and capabilities.
fn restore(file: &File, entry: &Entry, path: &Path) -> Result<(), TreeError> {
    let failed = |action| move |error: io::Error| cannot(action, path)(error);
    let (uid, gid) = (Some(Uid::from_raw(entry.uid)), Some(Gid::from_raw(entry.gid)));
    let owned = ignore_eperm(fchownat(file, "", uid, gid, AtFlags::AT_EMPTY_PATH));
    owned.map_err(io::Error::from).map_err(failed("set the owner of"))?;
    for (key, value) in &entry.xattrs {
        attributes::set(file, &attributes::unescape(key), value).map_err(failed("set an extended attribute of"))?;
    }
    let own = handle::proc_path(file);
    if entry.kind != EntryType::Symlink {
        fs::set_permissions(&own, Permissions::from_mode(entry.mode)).map_err(failed("set the mode of"))?;
    }
    let time = time(entry.mtime);
    let dated = utimensat(AT_FDCWD, &own, &time, &time, UtimensatFlags::FollowSymlink);
    dated.map_err(io::Error::from).map_err(failed("set the times of"))
}
