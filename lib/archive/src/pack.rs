//! Writes a file or a directory tree as a tar archive, for `rctl cp`.
//!
//! Deliberately absent: devices, sockets, holes, hard links, extended attributes and fractions of seconds.

use std::{
    fs::File,
    io::{self, Read, Write},
    os::unix::ffi::OsStrExt,
    path::Path,
};

use nix::{errno::Errno, fcntl::OFlag};
use tar::EntryType;

use crate::{Node, Root, TreeError, Xattrs, error::Context, read::Entry, write};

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
    let mut top = match root.find(path, follow || means_directory) {
        Err(Errno::ENOENT) => return Err(TreeError::NotFound(path.to_owned())),
        Err(Errno::ENOTDIR) => return Err(TreeError::NotADirectory(path.to_owned())),
        found => found.context("open", path)?,
    };
    // The root, and a path that ends in `..`, have no file name.
    top.path = path.file_name().unwrap_or_default().into();
    let mut packing = Packing { to, left_out: LeftOut::default() };
    packing.add(&top)?;
    if !top.is_dir() && packing.left_out != LeftOut::default() {
        return Err(TreeError::Unfit(path.to_owned()));
    }
    write::trailer(&mut packing.to).map_err(TreeError::BrokenOff)?;
    Ok(packing.left_out)
}

struct Packing<W> {
    to: W,
    left_out: LeftOut,
}

impl<W: Write> Packing<W> {
    fn add(&mut self, node: &Node) -> Result<(), TreeError> {
        let Some(mut entry) = node.entry(Xattrs::None)? else {
            self.left_out.sockets += 1;
            return Ok(());
        };
        entry.mtime = (entry.mtime.0.max(0), 0);
        if entry.path.is_empty() {
            entry.path = b".".to_vec();
        }
        match entry.kind {
            EntryType::Regular => return self.add_file(node, entry),
            EntryType::Char | EntryType::Block => self.left_out.devices += 1,
            _ => write::header(&mut self.to, &entry).map_err(TreeError::BrokenOff)?,
        }
        if node.is_dir() { node.children()?.try_for_each(|child| self.add(&child?)) } else { Ok(()) }
    }

    fn add_file(&mut self, node: &Node, entry: Entry) -> Result<(), TreeError> {
        let mut file = node.open(OFlag::O_NONBLOCK)?;
        let (start, size) = match start_of(&mut file, node.size()) {
            // Many kernel files are write-only. A user who copies a whole tree does not need them.
            Err(_) if node.size() == 0 && node.depth > 0 => {
                self.left_out.unreadable += 1;
                return Ok(());
            }
            read => read.context("read", &node.path)?,
        };
        if size > start.len() as u64 {
            return write::file(&mut self.to, entry, &file, size, None);
        }
        let written = write::header(&mut self.to, &Entry { size, ..entry }).and_then(|()| self.to.write_all(&start));
        written.and_then(|()| write::padding(&mut self.to, size)).map_err(TreeError::BrokenOff)
    }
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
