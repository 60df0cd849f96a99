//! Exports and imports a volume's files as a tar archive.

use std::{
    fs::{self, File},
    io::{self, Cursor, Read, Write},
    os::unix::fs::{PermissionsExt, chown},
    path::{Path, PathBuf},
};

use nix::unistd::syncfs;
use roster_agent_image::decompress;
use roster_archive::{Root, Target, TreeError, pack, unpack};
use tar::{EntryType, Header};

use super::{VolumeError, failed};

/// Writes the archive. The volume's root directory is the first entry, named `.`.
pub(super) fn write(volume: &Path, to: impl Write) -> Result<(), TreeError> {
    pack(&top(volume)?, Path::new("."), false, to).map(drop)
}

/// Extracts a plain or compressed archive into the volume, replacing files of the same names.
pub(super) fn read(volume: &Path, from: impl Read) -> Result<(), TreeError> {
    let mut from = decompress(from, "the archive").map_err(TreeError::BrokenOff)?;
    let mut head = Vec::with_capacity(size_of::<Header>());
    from.by_ref().take(size_of::<Header>() as u64).read_to_end(&mut head).map_err(TreeError::BrokenOff)?;
    let own = own(&head);
    unpack(&top(volume)?, &Target::Within(PathBuf::from(".")), Cursor::new(head).chain(from))?;
    let Some((uid, gid, mode)) = own else { return Ok(()) };
    let set = chown(volume, Some(uid), Some(gid));
    set.and_then(|()| fs::set_permissions(volume, fs::Permissions::from_mode(mode & 0o7777)))
        .map_err(|source| TreeError::Io { action: "set the owner of", path: volume.to_owned(), source })
}

/// Creates a volume from the archive, atomically and durably.
pub(super) fn create(home: &Path, from: impl Read) -> Result<(), VolumeError> {
    let step = || failed(format!("import into {}", home.display()));
    let mode = fs::Permissions::from_mode(0o755);
    let staged = tempfile::Builder::new().prefix("import").permissions(mode).tempdir_in(home).map_err(step())?;
    read(staged.path(), from)?;
    let commit = || {
        syncfs(File::open(staged.path())?)?;
        fs::rename(staged.path(), home.join("data"))?;
        File::open(home)?.sync_all()
    };
    commit().map_err(step())
}

fn top(volume: &Path) -> Result<Root, TreeError> {
    // Its symlinks were created by containers, and would resolve differently on the host.
    let open = |source: io::Error| TreeError::Io { action: "open", path: volume.to_owned(), source };
    Ok(Root::strict(File::open(volume).map_err(open)?))
}

/// The owner, group and mode of the root directory, if that is the archive's first entry. Unpacking does not set them.
fn own(head: &[u8]) -> Option<(u32, u32, u32)> {
    let mut header = Header::new_old();
    header.as_mut_bytes().copy_from_slice(head.get(..size_of::<Header>())?);
    let path = header.path_bytes();
    let is_own = header.entry_type() == EntryType::Directory && matches!(&*path, b"." | b"./" | b"/");
    let id = |id: io::Result<u64>| u32::try_from(id.ok()?).ok();
    is_own.then_some(())?;
    Some((id(header.uid())?, id(header.gid())?, header.mode().ok()?))
}
