//! What the writer and the reader share about tar entries.

use std::{
    io::{self, Read, Write},
    os::unix::ffi::OsStrExt,
    path::Path,
};

use roster_archive::{
    MAX_DEPTH,
    read::{Bounds, Entry, printable, relative_path},
    write,
};
use tar::EntryType;

use crate::Error;

pub(crate) const MANIFEST: &str = "backup.json";
/// 64 hexadecimal digits and a newline.
pub(crate) const CHECKSUM_SIZE: u64 = 65;
/// An extended header has to hold all attributes of a file. The nodes limit the number of entries of each item.
pub(crate) const BOUNDS: Bounds = Bounds { entries: u64::MAX, extension_bytes: 16 << 20 };
const BUFFER: u64 = 256 << 10;

/// The checksum that follows the manifest has number 0.
pub(crate) fn checksum_path(number: usize) -> String {
    format!("checksums/{number}")
}

/// Writes an entry with its content, which must have the entry's size.
pub fn copy_entry(entry: &Entry, content: &mut dyn Read, to: &mut impl Write) -> Result<(), Error> {
    write::header(to, entry).map_err(Error::Write)?;
    let (mut buffer, mut left) = (vec![0; entry.size.min(BUFFER) as usize], entry.size);
    while left > 0 {
        let piece = &mut buffer[..left.min(BUFFER) as usize];
        content.read_exact(piece).map_err(Error::reading)?;
        to.write_all(piece).map_err(Error::Write)?;
        left -= piece.len() as u64;
    }
    write::padding(to, entry.size).map_err(Error::Write)
}

/// Moves the entry, and the target of a hard link, from the directory `from` to `to`. Fails if one is not inside `from`.
pub(crate) fn relocate(entry: &mut Entry, from: &str, to: &str) -> Result<(), Error> {
    entry.path = relocated(&entry.path, from, to)?;
    if entry.kind == EntryType::Link {
        entry.link = relocated(&entry.link, from, to)?;
    }
    Ok(())
}

fn relocated(path: &[u8], from: &str, to: &str) -> Result<Vec<u8>, Error> {
    let Some(inner) = inner_path(path, from) else {
        return Err(Error::Damaged(format!("{} is not inside {}", printable(path), printable(from.as_bytes()))));
    };
    let inner = relative_path(&[b".", inner].concat(), MAX_DEPTH)?;
    Ok(if inner == Path::new("") { to.into() } else { [to.as_bytes(), b"/", inner.as_os_str().as_bytes()].concat() })
}

/// What follows `directory` in the path: nothing, or a slash and more.
pub(crate) fn inner_path<'a>(path: &'a [u8], directory: &str) -> Option<&'a [u8]> {
    path.strip_prefix(directory.as_bytes()).filter(|rest| rest.is_empty() || rest.starts_with(b"/"))
}

/// Reads the rest of the input, and returns whether it was all zeros.
pub(crate) fn has_only_zeros(mut input: impl Read) -> Result<bool, Error> {
    let mut buffer = [0; 4096];
    loop {
        match input.read(&mut buffer) {
            Ok(0) => return Ok(true),
            Ok(length) if buffer[..length].iter().any(|byte| *byte != 0) => return Ok(false),
            Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(Error::reading(error)),
            _ => {}
        }
    }
}
