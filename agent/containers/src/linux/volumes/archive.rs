//! Converts between a volume's files and a tar archive.

use std::{
    fs::File,
    io::{self, BufWriter, Read, Write},
    path::Path,
};

use roster_agent_image::decompress;
use roster_archive::{
    Root, TreeError,
    exact::{Staged, pack},
};

/// An archive is written in pieces of this size. Otherwise each header, content and padding would be a message.
const BUFFER: usize = 256 << 10;

/// Writes the archive. The volume's root directory is the first entry, named `.`.
pub(super) fn write(volume: &Path, to: impl Write) -> Result<(), TreeError> {
    let mut to = BufWriter::with_capacity(BUFFER, to);
    pack(&top(volume)?, &mut to)?;
    to.flush().map_err(TreeError::BrokenOff)
}

/// Passes on an archive that [`write()`] has stored.
pub(super) fn copy(mut from: File, to: impl Write) -> io::Result<()> {
    let mut to = BufWriter::with_capacity(BUFFER, to);
    io::copy(&mut from, &mut to)?;
    to.flush()
}

/// Extracts a plain or compressed archive into the staging directory.
pub(super) fn read(staged: &Staged, from: impl Read) -> Result<(), TreeError> {
    staged.unpack(decompress(from, "the archive").map_err(TreeError::BrokenOff)?)
}

pub(super) fn top(volume: &Path) -> Result<Root, TreeError> {
    // Its symlinks were created by containers, and would resolve differently on the host.
    let open = |source: io::Error| TreeError::Io { action: "open", path: volume.to_owned(), source };
    Ok(Root::strict(File::open(volume).map_err(open)?))
}
