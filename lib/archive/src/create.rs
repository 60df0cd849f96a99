//! Creates the file that an [`Entry`] describes, and sets its metadata.
//!
//! Functions that take a `parent` directory act on its entry with the last component of `path`. The rest of `path` is
//! for messages.

use std::{
    ffi::OsStr,
    fs::{File, Permissions},
    io::{self, Read},
    os::{
        fd::AsFd,
        unix::{
            ffi::OsStrExt,
            fs::{FileExt, PermissionsExt},
        },
    },
    path::Path,
};

use nix::{
    errno::Errno,
    fcntl::{AtFlags, OFlag, openat},
    sys::{
        stat::{Mode, UtimensatFlags, futimens, utimensat},
        time::TimeSpec,
    },
    unistd::{Gid, Uid, UnlinkatFlags, fchown, fchownat, geteuid, linkat, symlinkat, unlinkat},
};
use tar::EntryType;
use xattr::FileExt as _;

use crate::{Root, TreeError, Xattrs, error::Context, is_mount_point, read::Entry, root::platform};

/// Size of each write. The kernel caches a file in pieces as large as its writes, and each piece has a fixed cost.
const BUFFER: u64 = 256 << 10;

/// Creates a regular file, symlink, named pipe or device. Fails if the name exists. `fill` writes a regular file.
pub fn file(
    parent: impl AsFd,
    path: &Path,
    entry: &Entry,
    xattrs: Xattrs,
    fill: impl FnOnce(&File) -> Result<(), TreeError>,
) -> Result<(), TreeError> {
    let name = path.file_name().unwrap_or_default();
    match entry.kind {
        EntryType::Regular | EntryType::Continuous => {
            let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
            let file = openat(parent, name, flags, Mode::S_IRUSR | Mode::S_IWUSR).context("create", path)?.into();
            fill(&file)?;
            return set_metadata(&file, path, entry, xattrs);
        }
        EntryType::Symlink => symlinkat(OsStr::from_bytes(&entry.link), &parent, name).context("create", path)?,
        EntryType::Fifo | EntryType::Char | EntryType::Block => {
            platform::create_special(&parent, name, entry).context("create", path)?;
        }
        _ => return Err(TreeError::Unfit(path.to_owned())),
    }
    set_owner(path, entry, |uid, gid| fchownat(&parent, name, uid, gid, AtFlags::AT_SYMLINK_NOFOLLOW))?;
    platform::complete_special(&parent, name, entry.mode, xattrs.to_set(entry))
        .context("set the attributes of", path)?;
    let time = time(entry.mtime);
    utimensat(&parent, name, &time, &time, UtimensatFlags::NoFollowSymlink).context("set the times of", path)
}

/// Sets the metadata of an open file or directory. The order matters: a new owner clears capabilities and the setuid
/// bit, and an ACL changes the mode.
pub fn set_metadata(file: &File, path: &Path, entry: &Entry, xattrs: Xattrs) -> Result<(), TreeError> {
    set_owner(path, entry, |uid, gid| fchown(file, uid, gid))?;
    for (name, value) in xattrs.to_set(entry) {
        match file.set_xattr(name, value) {
            Err(error) if xattrs.tolerates(&error) => {}
            set => set.context("set an extended attribute of", path)?,
        }
    }
    file.set_permissions(Permissions::from_mode(entry.mode)).context("set the mode of", path)?;
    let time = time(entry.mtime);
    futimens(file, &time, &time).context("set the times of", path)
}

/// Ignores EPERM for a non-root user, who then owns the files, as with tar(1).
fn set_owner(
    path: &Path,
    entry: &Entry,
    chown: impl FnOnce(Option<Uid>, Option<Gid>) -> nix::Result<()>,
) -> Result<(), TreeError> {
    match chown(Some(Uid::from_raw(entry.uid)), Some(Gid::from_raw(entry.gid))) {
        Err(Errno::EPERM) if !geteuid().is_root() => Ok(()),
        set => set.context("set the owner of", path),
    }
}

/// Sets a directory's times once its entries are complete, unless it has been removed or replaced since.
pub fn set_directory_time(root: &Root, path: &Path, mtime: (i64, u32)) -> Result<(), TreeError> {
    match root.open_directory(path).and_then(|directory| futimens(directory, &time(mtime), &time(mtime))) {
        Err(Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP) => Ok(()),
        set => set.context("set the times of", path),
    }
}

fn time((seconds, nanoseconds): (i64, u32)) -> TimeSpec {
    TimeSpec::new(seconds, nanoseconds.into())
}

/// Writes an archive entry's content into an empty file, leaving its holes. `progress` gets each write's size.
pub fn write_content(
    file: &File,
    path: &Path,
    entry: &Entry,
    mut content: impl Read,
    mut progress: impl FnMut(u64) -> io::Result<()>,
) -> Result<(), TreeError> {
    let (mut buffer, whole) = (vec![0; entry.size.min(BUFFER) as usize], [(0, entry.size)]);
    for &(start, length) in entry.sparse.as_ref().map_or(&whole[..], |sparse| &sparse.extents) {
        for done in (0..length).step_by(BUFFER as usize) {
            let piece = &mut buffer[..(length - done).min(BUFFER) as usize];
            content.read_exact(piece).map_err(TreeError::BrokenOff)?;
            file.write_all_at(piece, start + done)
                .and_then(|()| progress(piece.len() as u64))
                .context("write", path)?;
        }
    }
    entry.sparse.as_ref().map_or(Ok(()), |sparse| file.set_len(sparse.size).context("write", path))
}

/// Creates a hard link to the file at `target` in the root.
pub(crate) fn hard_link(parent: impl AsFd, path: &Path, root: &Root, target: &Path) -> nix::Result<()> {
    let (directory, old) = target.parent().zip(target.file_name()).ok_or(Errno::ENOENT)?;
    linkat(root.directory(directory)?, old, parent, path.file_name().unwrap_or_default(), AtFlags::empty())
}

/// Removes the file that a new one replaces, if any. Fails for a directory, and for a mount point: removing that would
/// detach the mount and make the file underneath writable.
pub fn clear(parent: impl AsFd, path: &Path) -> Result<(), TreeError> {
    let name = path.file_name().unwrap_or_default();
    let removed = match is_mount_point(&parent, name) {
        Ok(true) => return Err(TreeError::Mounted(path.to_owned())),
        found => found.and_then(|_| unlinkat(&parent, name, UnlinkatFlags::NoRemoveDir)),
    };
    match removed {
        Err(Errno::ENOENT) => Ok(()),
        Err(Errno::EISDIR) => Err(TreeError::OntoDirectory(path.to_owned())),
        removed => removed.context("replace", path),
    }
}
