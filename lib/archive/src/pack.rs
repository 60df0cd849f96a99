//! Writes a file or a directory tree as a tar archive.

use std::{
    ffi::{CStr, OsStr, OsString},
    fs::File,
    io::{self, Read, Write},
    os::unix::ffi::OsStrExt,
    path::Path,
};

use nix::{
    dir::Dir,
    errno::Errno,
    fcntl::OFlag,
    sys::stat::{FileStat, SFlag},
};
use tar::{Builder, EntryType, Header};

use crate::{
    MAX_DEPTH, TreeError,
    root::{Found, Root, kind, permissions},
};

/// Bytes read from a file before its reported size is trusted.
const START: u64 = 64 * 1024;
/// Maximum size of a file that reports size 0, because it is read completely before anything is written.
const MAX_UNSIZED_FILE: u64 = 32 << 20;

/// Counts of the entries that were skipped, because an archive cannot hold them or a copy should not have them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeftOut {
    pub devices: u64,
    pub sockets: u64,
    /// Files in `/proc` and similar file systems that are unreadable or endless.
    pub unreadable: u64,
}

/// Archives `path` under its own name. With `follow`, a symlink at `path` is replaced by its target.
pub fn pack<W: Write>(root: &Root, path: &Path, follow: bool, to: W) -> Result<LeftOut, TreeError> {
    let text = path.as_os_str().as_bytes();
    let means_directory = text.ends_with(b"/") || text.ends_with(b"/.");
    let found = root.find(path, follow || means_directory).map_err(|error| match error {
        Errno::ENOENT => TreeError::NotFound(path.to_owned()),
        Errno::ENOTDIR => TreeError::NotADirectory(path.to_owned()),
        error => cannot("open", path)(error.into()),
    })?;
    let archive = Builder::new(ClosableWriter { to, shut: false });
    let mut packing = Packing { archive, left_out: LeftOut::default() };
    // The root, and a path that ends in `..`, have no file name.
    let name = path.file_name().unwrap_or(OsStr::new("."));
    let packed = match packing.add(found, Path::new(name), 0) {
        Ok(false) => Err(TreeError::Unfit(path.to_owned())),
        added => added,
    };
    if packed.is_err() {
        packing.archive.get_mut().shut = true;
    }
    packed?;
    let mut to = packing.archive.into_inner().map_err(TreeError::BrokenOff)?.to;
    to.flush().map_err(TreeError::BrokenOff)?;
    Ok(packing.left_out)
}

/// A writer that can be shut off. A dropped builder writes the trailer, which would make a broken archive look
/// complete.
struct ClosableWriter<W> {
    to: W,
    shut: bool,
}

impl<W: Write> Write for ClosableWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.shut {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        self.to.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}

fn cannot(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> TreeError {
    let path = path.to_owned();
    move |source| TreeError::Io { action, path, source }
}

struct Packing<W: Write> {
    archive: Builder<ClosableWriter<W>>,
    left_out: LeftOut,
}

impl<W: Write> Packing<W> {
    /// Returns false if the entry was skipped.
    fn add(&mut self, found: Found, name: &Path, depth: usize) -> Result<bool, TreeError> {
        let stat = found.stat().map_err(|error| cannot("stat", name)(error.into()))?;
        match kind(&stat) {
            SFlag::S_IFREG => return self.add_file(&found, name, &stat, depth),
            SFlag::S_IFDIR => self.add_directory(&found, name, &stat, depth)?,
            SFlag::S_IFLNK => {
                let target = found.link().map_err(|error| cannot("read the link", name)(error.into()))?;
                let mut header = header(&stat, EntryType::Symlink);
                self.archive.append_link(&mut header, name, Path::new(&target)).map_err(TreeError::BrokenOff)?;
            }
            SFlag::S_IFIFO => self.append(header(&stat, EntryType::Fifo), name, io::empty())?,
            SFlag::S_IFSOCK => {
                self.left_out.sockets += 1;
                return Ok(false);
            }
            _ => {
                self.left_out.devices += 1;
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn append(&mut self, mut header: Header, name: &Path, content: impl Read) -> Result<(), TreeError> {
        self.archive.append_data(&mut header, name, content).map_err(TreeError::BrokenOff)
    }

    fn add_file(&mut self, found: &Found, name: &Path, stat: &FileStat, depth: usize) -> Result<bool, TreeError> {
        let mut file = found.open(OFlag::O_NONBLOCK).map_err(cannot("read", name))?;
        let mut header = header(stat, EntryType::Regular);
        let reported = u64::try_from(stat.st_size).unwrap_or(0);
        let (start, size) = match start_of(&mut file, reported) {
            // Many kernel files are write-only. A user who copies a whole tree does not need them.
            Err(_) if reported == 0 && depth > 0 => {
                self.left_out.unreadable += 1;
                return Ok(false);
            }
            read => read.map_err(cannot("read", name))?,
        };
        header.set_size(size);
        let mut failed = None;
        let rest = Exactly { file, left: size - start.len() as u64, failed: &mut failed };
        let appended = self.append(header, name, start.chain(rest));
        match failed {
            Some(error) => Err(cannot("read", name)(error)),
            None => appended.map(|()| true),
        }
    }

    fn add_directory(&mut self, found: &Found, name: &Path, stat: &FileStat, depth: usize) -> Result<(), TreeError> {
        if depth >= MAX_DEPTH {
            return Err(TreeError::TooDeep(name.to_owned()));
        }
        self.append(header(stat, EntryType::Directory), name, io::empty())?;
        let opened = found.open(OFlag::O_DIRECTORY).map_err(cannot("read", name))?;
        let inside = found.inside(&opened).map_err(cannot("read", name))?;
        let failed = |error: Errno| cannot("read", name)(error.into());
        let mut directory = Dir::from_fd(opened.into()).map_err(failed)?;
        for entry in directory.iter() {
            let entry = entry.map_err(failed)?;
            let Some(child) = child_name(entry.file_name()) else { continue };
            let path = name.join(&child);
            match inside.find(&child) {
                Ok(found) => _ = self.add(found, &path, depth + 1)?,
                // Removed since it was listed.
                Err(Errno::ENOENT) => {}
                Err(error) => return Err(cannot("open", &path)(error.into())),
            }
        }
        Ok(())
    }
}

fn child_name(name: &CStr) -> Option<OsString> {
    let name = name.to_bytes();
    (name != b"." && name != b"..").then(|| OsStr::from_bytes(name).to_owned())
}

fn header(stat: &FileStat, kind: EntryType) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(permissions(stat));
    header.set_uid(stat.st_uid.into());
    header.set_gid(stat.st_gid.into());
    header.set_mtime(u64::try_from(stat.st_mtime).unwrap_or(0));
    header.set_size(0);
    header
}

/// Returns the file's first bytes and its size. Kernel-generated files report size 0 (`/proc`) or an upper bound
/// (`/sys`), so only EOF gives their real size.
fn start_of(file: &mut File, reported: u64) -> io::Result<(Vec<u8>, u64)> {
    let most = if reported == 0 { MAX_UNSIZED_FILE + 1 } else { reported.min(START) };
    let mut start = Vec::new();
    file.take(most).read_to_end(&mut start)?;
    let read = start.len() as u64;
    match read < most {
        true => Ok((start, read)),
        false if reported == 0 => {
            Err(io::Error::new(io::ErrorKind::FileTooLarge, "it reports no size and is too large to buffer"))
        }
        false => Ok((start, reported)),
    }
}

/// Yields exactly the size in the header: a file that grows is truncated, and one that shrinks is padded, as tar does.
struct Exactly<'a> {
    file: File,
    left: u64,
    /// Stores a read error, to distinguish it from a write error.
    failed: &'a mut Option<io::Error>,
}

impl Read for Exactly<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let most = usize::try_from(self.left).unwrap_or(usize::MAX).min(buffer.len());
        if most == 0 {
            return Ok(0);
        }
        let read = match self.file.read(&mut buffer[..most]) {
            Ok(0) => {
                buffer[..most].fill(0);
                most
            }
            Ok(read) => read,
            Err(error) => {
                let kind = error.kind();
                if kind != io::ErrorKind::Interrupted {
                    *self.failed = Some(error);
                }
                return Err(kind.into());
            }
        };
        self.left -= read as u64;
        Ok(read)
    }
}

/// Whether a user's path ends in `/.`, which means the directory's contents instead of the directory itself.
pub fn means_contents(path: &Path) -> bool {
    let text = path.as_os_str().as_bytes();
    text == b"." || text.ends_with(b"/.")
}

impl LeftOut {
    /// A message about the skipped entries, if there are any.
    pub fn words(self) -> Option<String> {
        let Self { devices, sockets, unreadable } = self;
        let files = if unreadable > 0 { format!(", {unreadable} unreadable kernel files") } else { String::new() };
        (devices + sockets + unreadable > 0).then(|| format!("left out: {devices} devices, {sockets} sockets{files}"))
    }
}
