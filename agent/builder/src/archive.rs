//! Archives that ADD unpacks.

use std::{
    fs::File,
    io::{self, Seek},
    path::Path,
};

use roster_agent_image::decompress;
use roster_archive::{
    Root, Target,
    read::{Bounds, TarReader, Trailer},
};

use super::tree::{Owner, Tree, fd_path, is_dir};

/// Opens the file if it is a tar archive, compressed or not. Its content decides, not its name.
pub(super) fn open(tree: &Tree, path: &Path) -> io::Result<Option<File>> {
    let found = tree.find(path, true)?;
    if is_dir(&found)? { Ok(None) } else { only_archive(File::open(fd_path(&found))?) }
}

/// Returns the file, rewound to its start, if it is an archive.
pub(super) fn only_archive(mut file: File) -> io::Result<Option<File>> {
    let bounds = Bounds { entries: u64::MAX, extension_bytes: 1 << 20 };
    let is_archive = decompress(&file, "the file")
        .is_ok_and(|plain| matches!(TarReader::new(plain, Trailer::Optional, bounds).next_entry(), Ok(Some(_))));
    file.rewind()?;
    Ok(is_archive.then_some(file))
}

/// Unpacks into the directory `target`. `owner` overrides the owners recorded in the archive.
pub(super) fn unpack(archive: &File, to: &Tree, target: &str, owner: Option<Owner>) -> io::Result<()> {
    let dir = to.directory(Path::new(target), owner.unwrap_or(Owner { uid: 0, gid: 0 }))?;
    let target = Target::Over { owner: owner.map(|owner| (owner.uid, owner.gid)) };
    Ok(roster_archive::unpack(&Root::whole(dir), &target, decompress(archive, "the archive")?)?)
}
