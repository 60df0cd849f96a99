//! Archives a directory with all of its metadata.

use std::{
    collections::{HashMap, hash_map},
    fs::{File, Metadata},
    io::{self, Write},
    os::unix::{
        ffi::{OsStrExt, OsStringExt},
        fs::{FileExt, FileTypeExt, MetadataExt, OpenOptionsExt},
    },
    path::Path,
    time::SystemTime,
};

use nix::{
    errno::Errno,
    fcntl::readlinkat,
    libc,
    unistd::{Whence, lseek64},
};
use tar::EntryType;

use super::{attributes, handle, write};
use crate::{
    MAX_DEPTH, Root, TreeError,
    read::{BLOCK, Entry, MAX_EXTENTS, Sparse},
    unpack::cannot,
};

/// The beginning of the name of a staging directory inside its destination. At the top level, these are not archived.
pub const STAGING_PREFIX: &str = ".roster-import-";
const BUFFER: usize = 128 * 1024;

/// Archives the root directory as `.`, and everything below it except sockets.
pub fn pack(root: &Root, to: impl Write) -> Result<(), TreeError> {
    let mut packing = Packing { to, linked: HashMap::new(), buffer: vec![0; BUFFER] };
    packing.add(&handle::top(root)?, Path::new("."), 0)?;
    write::trailer(&mut packing.to).map_err(TreeError::BrokenOff)
}

/// Device, inode number and creation time. The time distinguishes a new file that reuses a deleted one's number.
type Inode = (u64, u64, Option<SystemTime>);

struct Packing<W> {
    to: W,
    /// The first path of each file with several hard links, and the number of its links that are still to come.
    linked: HashMap<Inode, (Vec<u8>, u64)>,
    buffer: Vec<u8>,
}

impl<W: Write> Packing<W> {
    fn add(&mut self, found: &File, path: &Path, depth: usize) -> Result<(), TreeError> {
        let unreadable = |error| cannot("read", path)(error);
        let stat = found.metadata().map_err(unreadable)?;
        let Some(mut entry) = describe(found, &stat, path).map_err(unreadable)? else { return Ok(()) };
        if let Some(link) = self.earlier_link(&stat, &entry.path) {
            entry = Entry { kind: EntryType::Link, link, xattrs: Vec::new(), ..entry };
        }
        if entry.kind == EntryType::Regular {
            return self.add_file(found, entry, stat.len(), path);
        }
        write::header(&mut self.to, &entry).map_err(TreeError::BrokenOff)?;
        if !stat.is_dir() {
            return Ok(());
        }
        if depth >= MAX_DEPTH {
            return Err(TreeError::TooDeep(path.to_owned()));
        }
        for name in handle::names(found).map_err(unreadable)? {
            if depth == 0 && name.as_bytes().starts_with(STAGING_PREFIX.as_bytes()) {
                continue;
            }
            let path = path.join(&name);
            // It may have been removed since it was listed.
            if let Some(child) = handle::child(found, &name).map_err(cannot("open", &path))? {
                self.add(&child, &path, depth + 1)?;
            }
        }
        Ok(())
    }

    /// The path under which this file is already in the archive.
    fn earlier_link(&mut self, stat: &Metadata, path: &[u8]) -> Option<Vec<u8>> {
        if stat.is_dir() || stat.nlink() < 2 {
            return None;
        }
        match self.linked.entry((stat.dev(), stat.ino(), stat.created().ok())) {
            hash_map::Entry::Vacant(first) => {
                first.insert((path.to_vec(), stat.nlink() - 1));
                None
            }
            hash_map::Entry::Occupied(last) if last.get().1 == 1 => Some(last.remove().0),
            hash_map::Entry::Occupied(mut known) => {
                known.get_mut().1 -= 1;
                Some(known.get().0.clone())
            }
        }
    }

    /// Writes exactly `size` bytes: a file that grows is truncated, and one that shrinks is padded, as tar does.
    fn add_file(&mut self, found: &File, mut entry: Entry, size: u64, path: &Path) -> Result<(), TreeError> {
        let unreadable = |error| cannot("read", path)(error);
        // Do not wait for a container that holds a lease on the file.
        let file = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(handle::proc_path(found));
        let file = file.map_err(unreadable)?;
        let mut extents = extents(&file, size).map_err(unreadable)?;
        entry.size = extents.iter().map(|(_, length)| length).sum();
        if entry.size < size {
            // GNU tar takes the file's size from the end of its last extent.
            extents.push((size, 0));
            entry.sparse = Some(Sparse { size, extents: extents.clone() });
        }
        write::header(&mut self.to, &entry).map_err(TreeError::BrokenOff)?;
        for (mut offset, length) in extents {
            let end = offset + length;
            while offset < end {
                let buffer = &mut self.buffer[..(end - offset).min(BUFFER as u64) as usize];
                let read = match file.read_at(buffer, offset) {
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                    Ok(0) => {
                        buffer.fill(0);
                        buffer.len()
                    }
                    read => read.map_err(unreadable)?,
                };
                self.to.write_all(&buffer[..read]).map_err(TreeError::BrokenOff)?;
                offset += read as u64;
            }
        }
        write::padding(&mut self.to, entry.size).map_err(TreeError::BrokenOff)
    }
}

/// The file's entry, without its content. A socket has none.
fn describe(found: &File, stat: &Metadata, path: &Path) -> io::Result<Option<Entry>> {
    let kind = match stat.file_type() {
        kind if kind.is_file() => EntryType::Regular,
        kind if kind.is_dir() => EntryType::Directory,
        kind if kind.is_symlink() => EntryType::Symlink,
        kind if kind.is_fifo() => EntryType::Fifo,
        kind if kind.is_char_device() => EntryType::Char,
        kind if kind.is_block_device() => EntryType::Block,
        _ => return Ok(None),
    };
    Ok(Some(Entry {
        kind,
        path: path.as_os_str().as_bytes().to_vec(),
        link: if stat.is_symlink() { readlinkat(found, "")?.into_vec() } else { Vec::new() },
        size: 0,
        mode: stat.mode() & 0o7777,
        uid: stat.uid(),
        gid: stat.gid(),
        mtime: (stat.mtime(), u32::try_from(stat.mtime_nsec()).unwrap_or(0)),
        device: (libc::major(stat.rdev()), libc::minor(stat.rdev())),
        xattrs: attributes::read(found)?.into_iter().map(|(name, value)| (attributes::escape(&name), value)).collect(),
        sparse: None,
    }))
}

/// The offsets and lengths of the file's data, in whole tar blocks because GNU tar extracts them so.
fn extents(file: &File, size: u64) -> io::Result<Vec<(u64, u64)>> {
    let seek = |from: u64, whence| lseek64(file, from.cast_signed(), whence).map(i64::cast_unsigned);
    let (mut extents, mut end) = (Vec::new(), 0);
    while end < size {
        let next = seek(end, Whence::SeekData).and_then(|data| Ok((data, seek(data, Whence::SeekHole)?)));
        let (data, hole) = match next {
            Ok((data, _)) if data >= size => break,
            Err(Errno::ENXIO) => break,
            // Leave room in the map for the rest of the file, and for the empty extent at its end.
            Ok((data, hole)) if extents.len() + 2 < MAX_EXTENTS => (data.max(end), hole),
            // With EINVAL, the file system cannot report holes.
            Ok(_) | Err(Errno::EINVAL) => (end, size),
            Err(error) => return Err(error.into()),
        };
        let start = data - data % BLOCK as u64;
        end = hole.max(data + 1).next_multiple_of(BLOCK as u64).min(size);
        extents.push((start, end - start));
    }
    Ok(extents)
}
