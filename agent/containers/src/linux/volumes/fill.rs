//! Populates an empty volume with the image's files, preserving their metadata and that of the directory itself.
//!
//! On the node's own disk this is crash-safe: the files are copied to a directory next to the volume (`begun`), which
//! is renamed once it is complete (`whole`), and are then moved into the volume one by one. On other file systems a
//! failed copy is rolled back, because a non-empty volume counts as populated.

use std::{
    fs::{self, File},
    io,
    os::{
        fd::{AsRawFd, OwnedFd},
        unix::fs::chown,
    },
    path::{Path, PathBuf},
};

use nix::{
    mount::{MsFlags, mount},
    sys::stat::fstat,
    unistd::syncfs,
};
use roster_archive::{Copier, Node, create::set_metadata, fd, remove::remove};

use super::import::is_elsewhere;
use crate::linux::disk::private_dir;

const BEGUN: &str = "begun";
const WHOLE: &str = "whole";

/// Whether the volume needs to be populated. `home` is its directory, if `data` is on the same disk.
pub(super) fn is_wanted(home: Option<&Path>, data: &Path) -> io::Result<bool> {
    match fs::read_dir(data) {
        // A file server may deny root access that the container's user has.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied && home.is_none() => Ok(false),
        entries => Ok(home.is_some_and(|home| home.join(WHOLE).exists()) || entries?.next().is_none()),
    }
}

/// Mounts the image's layers read-only at `place`.
pub(super) fn mount_image(layers: &[PathBuf], place: &Path) -> io::Result<()> {
    let layers = layers.iter().map(File::open).collect::<io::Result<Vec<_>>>()?;
    // Descriptor paths are short, which matters because mount(2) options are limited to one page.
    let paths: Vec<String> = layers.iter().map(|layer| format!("/proc/self/fd/{}", layer.as_raw_fd())).collect();
    let options = format!("lowerdir={}", paths.join(":"));
    let flags = MsFlags::MS_RDONLY | MsFlags::MS_NODEV | MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC;
    Ok(mount(Some("overlay"), place, Some("overlay"), flags, Some(options.as_str()))?)
}

fn is_directory(from: &OwnedFd) -> io::Result<bool> {
    Ok(fd::is_dir(&fstat(from)?))
}

/// Copies the files directly into `data`.
fn copy_directly(from: &OwnedFd, data: &Path) -> io::Result<()> {
    Copier::PRESERVING.copy_contents(from, File::open(data)?)?;
    copy_metadata(&Node::from_fd(from)?, data)
}

fn copy_metadata(from: &Node, to: &Path) -> io::Result<()> {
    let xattrs = Copier::PRESERVING.xattrs;
    let entry = from.entry(xattrs)?.ok_or(io::ErrorKind::NotADirectory)?;
    Ok(set_metadata(&File::open(to)?, to, &entry, xattrs)?)
}

/// Copies the files to another file system, whose server may restrict ownership. Tries chown first, so that the copy
/// does not fail halfway.
pub(super) fn copy_to_external(from: &OwnedFd, data: &Path) -> io::Result<()> {
    if !is_directory(from)? {
        return Ok(());
    }
    let top = fstat(from)?;
    match chown(data, Some(top.st_uid), Some(top.st_gid)) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            if fd::names(from)?.next().is_none() {
                return Ok(());
            }
            let advice = "the server does not let root set owners: export it with no_root_squash, or mount the volume \
                          with `nocopy`";
            Err(io::Error::new(error.kind(), format!("{error}: {advice}")))
        }
        owned => owned.and_then(|()| copy_directly(from, data)).map_err(|error| match roll_back(from, data) {
            Ok(()) => error,
            Err(left) => io::Error::new(error.kind(), format!("{error}; what was copied is still there: {left}")),
        }),
    }
}

/// Rolls back a failed copy: removes the entries with the image's names from the volume, which was empty before.
fn roll_back(from: &OwnedFd, data: &Path) -> io::Result<()> {
    let volume = File::open(data)?;
    fd::names(from)?.try_for_each(|name| Ok(remove(&volume, &data.join(name?))?))
}

pub(super) fn copy_staged(from: &OwnedFd, home: &Path, data: &Path) -> io::Result<()> {
    let (begun, whole) = (home.join(BEGUN), home.join(WHOLE));
    if !whole.exists() {
        if !is_directory(from)? {
            return Ok(());
        }
        if begun.exists() {
            fs::remove_dir_all(&begun)?;
        }
        private_dir(&begun)?;
        copy_directly(from, &begun)?;
        if fs::read_dir(&begun)?.next().is_some() {
            // Sync first, or the rename could reach the disk before the files' data.
            syncfs(File::open(&begun)?)?;
        }
        fs::rename(&begun, &whole)?;
    }
    complete(home, data)
}

/// Moves the files of a complete copy into the volume, if there is one.
pub(super) fn complete(home: &Path, data: &Path) -> io::Result<()> {
    let whole = home.join(WHOLE);
    if !whole.exists() {
        return Ok(());
    }
    // Earlier releases staged a copy that they could not move to another disk.
    if is_elsewhere(data)? {
        return fs::remove_dir_all(&whole);
    }
    let top = Node::from_fd(File::open(&whole)?)?;
    for entry in fs::read_dir(&whole)? {
        let entry = entry?;
        let place = data.join(entry.file_name());
        // Keep anything that another container has created there in the meantime, because it is newer.
        if fs::symlink_metadata(&place).is_err() {
            fs::rename(entry.path(), place)?;
        }
    }
    copy_metadata(&top, data)?;
    fs::remove_dir_all(&whole)
}
