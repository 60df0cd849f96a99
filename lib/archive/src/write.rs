//! Writes tar entries in the pax format, and sparse files in GNU tar's "PAX Format, Version 1.0".
//!
//! The digests of built image layers depend on these bytes, so an entry with whole seconds and without holes must
//! always be written in the same way.

use std::{
    ffi::OsStr,
    fs::File,
    io::{self, Write},
    os::unix::{ffi::OsStrExt, fs::FileExt},
    path::Path,
};

use nix::{
    errno::Errno,
    unistd::{Whence, lseek},
};
use tar::{EntryType, Header};

use crate::{
    TreeError,
    error::Context,
    read::{BLOCK, Entry, Sparse},
    xattr_key,
};

/// Maximum length of a name or link target in a ustar header.
const MAX_NAME: usize = 100;
const BUFFER: u64 = 128 << 10;

/// Writes everything that precedes the entry's data. The caller then writes `entry.size` bytes and calls [`padding`].
pub fn header(to: &mut impl Write, entry: &Entry) -> io::Result<()> {
    let (mut records, mut map, mut path) = (Vec::new(), Vec::new(), &entry.path[..]);
    let mut add = |key: &[u8], value: &[u8]| records.extend(record(key, value));
    if let Some(sparse) = &entry.sparse {
        add(b"GNU.sparse.major", b"1");
        add(b"GNU.sparse.minor", b"0");
        add(b"GNU.sparse.name", path);
        add(b"GNU.sparse.realsize", sparse.size.to_string().as_bytes());
        // A program without sparse support extracts the map and the data under this name instead of the file's.
        path = b"./GNUSparseFile.0/data";
        writeln!(map, "{}", sparse.extents.len())?;
        sparse.extents.iter().try_for_each(|(offset, length)| writeln!(map, "{offset}\n{length}"))?;
        map.resize(map.len().next_multiple_of(BLOCK), 0);
    }
    for (key, name) in [("path", path), ("linkpath", &entry.link)] {
        if name.len() > MAX_NAME {
            add(key.as_bytes(), name);
        }
    }
    let seconds = entry.mtime.0.max(0).cast_unsigned();
    if entry.mtime != (seconds.cast_signed(), 0) {
        add(b"mtime", decimal(entry.mtime).as_bytes());
    }
    for (name, value) in &entry.xattrs {
        add(&xattr_key::encode(name), value);
    }
    let mut header = Header::new_ustar();
    header.set_mode(entry.mode);
    header.set_uid(entry.uid.into());
    header.set_gid(entry.gid.into());
    header.set_mtime(seconds);
    header.set_device_major(entry.device.0)?;
    header.set_device_minor(entry.device.1)?;
    if !records.is_empty() {
        to.write_all(completed(header.clone(), EntryType::XHeader, b"pax", b"", records.len() as u64).as_bytes())?;
        to.write_all(&records)?;
        padding(to, records.len() as u64)?;
    }
    to.write_all(completed(header, entry.kind, path, &entry.link, map.len() as u64 + entry.size).as_bytes())?;
    to.write_all(&map)
}

/// Writes a regular file's entry with exactly `size` bytes: a file that grows is truncated, and one that shrinks is
/// padded, as tar does. Without `max_extents`, and after that many, holes are written as zeros.
pub fn file(
    to: &mut impl Write,
    mut entry: Entry,
    file: &File,
    size: u64,
    max_extents: Option<usize>,
) -> Result<(), TreeError> {
    let path = Path::new(OsStr::from_bytes(&entry.path));
    let mut extents = max_extents.map_or(Ok(vec![(0, size)]), |max| extents(file, size, max)).context("read", path)?;
    entry.size = extents.iter().map(|(_, length)| length).sum();
    if entry.size < size {
        // GNU tar takes the file's size from the end of its last extent.
        extents.push((size, 0));
        entry.sparse = Some(Sparse { size, extents: extents.clone() });
    }
    header(to, &entry).map_err(TreeError::BrokenOff)?;
    let mut buffer = vec![0; entry.size.min(BUFFER) as usize];
    for (mut offset, length) in extents {
        let end = offset + length;
        while offset < end {
            let buffer = &mut buffer[..(end - offset).min(BUFFER) as usize];
            let read = match file.read_at(buffer, offset) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Ok(0) => {
                    buffer.fill(0);
                    buffer.len()
                }
                read => read.context("read", path)?,
            };
            to.write_all(&buffer[..read]).map_err(TreeError::BrokenOff)?;
            offset += read as u64;
        }
    }
    padding(to, entry.size).map_err(TreeError::BrokenOff)
}

/// The offsets and lengths of the file's data, in whole tar blocks because GNU tar extracts them so.
pub(crate) fn extents(file: &File, size: u64, max: usize) -> io::Result<Vec<(u64, u64)>> {
    let seek = |from: u64, whence| lseek(file, from.cast_signed(), whence).map(i64::cast_unsigned);
    let (mut extents, mut end) = (Vec::new(), 0);
    while end < size {
        let next = seek(end, Whence::SeekData).and_then(|data| Ok((data, seek(data, Whence::SeekHole)?)));
        let (data, hole) = match next {
            Ok((data, _)) if data >= size => break,
            Err(Errno::ENXIO) => break,
            // Leave room in the map for the rest of the file, and for the empty extent at its end.
            Ok((data, hole)) if extents.len() + 2 < max => (data.max(end), hole),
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

/// Fills the last block after `size` bytes of data.
pub fn padding(to: &mut impl Write, size: u64) -> io::Result<()> {
    to.write_all(&[0; BLOCK][..(size.next_multiple_of(BLOCK as u64) - size) as usize])
}

/// Ends the archive. Without this, readers see that it is incomplete.
pub fn trailer(to: &mut impl Write) -> io::Result<()> {
    to.write_all(&[0; 2 * BLOCK])?;
    to.flush()
}

fn completed(mut header: Header, kind: EntryType, path: &[u8], link: &[u8], size: u64) -> Header {
    header.set_entry_type(kind);
    header.set_size(size);
    let fields = header.as_old_mut();
    for (field, name) in [(&mut fields.name, path), (&mut fields.linkname, link)] {
        let length = name.len().min(MAX_NAME);
        field[..length].copy_from_slice(&name[..length]);
    }
    header.set_cksum();
    header
}

/// `LENGTH KEY=VALUE\n`, where the length includes its own digits.
fn record(key: &[u8], value: &[u8]) -> Vec<u8> {
    let rest = key.len() + value.len() + 3;
    let mut length = rest + 1;
    while length.to_string().len() + rest > length {
        length += 1;
    }
    [format!("{length} ").as_bytes(), key, b"=", value, b"\n"].concat()
}

/// Before 1970, the kernel's nanoseconds count forwards, but the digits of a decimal fraction count backwards.
fn decimal((seconds, nanoseconds): (i64, u32)) -> String {
    match seconds < 0 && nanoseconds > 0 {
        true => format!("-{}.{:09}", -(seconds + 1), 1_000_000_000 - nanoseconds),
        false => format!("{seconds}.{nanoseconds:09}"),
    }
}
