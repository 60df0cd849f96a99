//! Writes tar entries in the pax format, and sparse files in GNU tar's "PAX Format, Version 1.0".

use std::io::{self, Write};

use tar::{EntryType, Header};

use crate::read::{BLOCK, Entry};

/// Maximum length of a name or link target in a ustar header.
const MAX_NAME: usize = 100;
/// Maximum size or time in a ustar header: eleven octal digits.
const MAX_NUMBER: u64 = (1 << 33) - 1;

/// Writes everything that precedes the entry's data. The caller then writes `entry.size` bytes and calls [`padding`].
pub(super) fn header(to: &mut impl Write, entry: &Entry) -> io::Result<()> {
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
    let seconds = entry.mtime.0.max(0).cast_unsigned().min(MAX_NUMBER);
    if entry.mtime != (seconds.cast_signed(), 0) {
        add(b"mtime", decimal(entry.mtime).as_bytes());
    }
    for (name, value) in &entry.xattrs {
        add(&[b"SCHILY.xattr.", &name[..]].concat(), value);
    }
    let mut header = Header::new_ustar();
    header.set_mode(entry.mode);
    header.set_uid(entry.uid.into());
    header.set_gid(entry.gid.into());
    header.set_mtime(seconds);
    header.set_device_major(entry.device.0)?;
    header.set_device_minor(entry.device.1)?;
    if !records.is_empty() {
        to.write_all(
            completed(header.clone(), EntryType::XHeader, b"PaxHeader", b"", records.len() as u64).as_bytes(),
        )?;
        to.write_all(&records)?;
        padding(to, records.len() as u64)?;
    }
    to.write_all(completed(header, entry.kind, path, &entry.link, map.len() as u64 + entry.size).as_bytes())?;
    to.write_all(&map)
}

/// Fills the last block after `size` bytes of data.
pub(super) fn padding(to: &mut impl Write, size: u64) -> io::Result<()> {
    to.write_all(&[0; BLOCK][..(size.next_multiple_of(BLOCK as u64) - size) as usize])
}

/// Ends the archive. Without this, readers see that it is incomplete.
pub(super) fn trailer(to: &mut impl Write) -> io::Result<()> {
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
