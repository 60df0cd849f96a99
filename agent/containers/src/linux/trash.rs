//! Background deletion of directories: they are renamed at once and deleted by a separate thread.
//!
//! On a disk that discards freed blocks, each directory takes about a millisecond to delete. If an agent is killed, the
//! next one deletes what is left.
//!
//! The trees were written by containers, so they may have any depth and any type of file. Symlinks are not followed,
//! and deep subtrees are first moved up, so that neither file descriptors nor the stack run out. A file system that is
//! mounted inside a tree is never entered.

use std::{
    ffi::{CStr, OsStr},
    fs, io,
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::ffi::OsStrExt,
    },
    path::{Path, PathBuf},
    sync::{
        atomic::{AtomicU64, Ordering},
        mpsc::{self, SyncSender, TrySendError},
    },
    thread,
    time::{SystemTime, UNIX_EPOCH},
};

use nix::{
    dir::{Dir, Type},
    errno::Errno,
    fcntl::{OFlag, OpenHow, ResolveFlag, openat2, renameat},
    unistd::{UnlinkatFlags, unlinkat},
};

/// Maximum number of nested directories held open at a time.
const MAX_OPEN_DEPTH: u32 = 16;

#[derive(Debug)]
pub(super) struct Trash {
    dirs: Vec<PathBuf>,
    wake: SyncSender<()>,
    next: AtomicU64,
}

impl Trash {
    /// `dirs` has one trash directory per file system, each a sibling of the directories that it serves.
    pub(super) fn open(dirs: Vec<PathBuf>) -> io::Result<Self> {
        dirs.iter().try_for_each(fs::create_dir_all)?;
        // One pending wake-up is enough, because each one empties all trash directories.
        let (wake, woken) = mpsc::sync_channel(1);
        let to_empty = dirs.clone();
        thread::Builder::new().name("trash".to_owned()).spawn(move || {
            while woken.recv().is_ok() {
                for dir in &to_empty {
                    if let Err(error) = empty(dir) {
                        tracing::warn!(dir = %dir.display(), %error, "cannot delete what removed containers left");
                    }
                }
            }
        })?;
        let started = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
        let trash = Self { dirs, wake, next: AtomicU64::new(started as u64) };
        trash.wake();
        Ok(trash)
    }

    /// Moves `path` to the trash. Does nothing if it does not exist.
    pub(super) fn take(&self, path: &Path) -> io::Result<()> {
        let beside = |dir: &&PathBuf| dir.parent().is_some_and(|parent| path.starts_with(parent));
        // Choose the nearest, because an agent's directories may be nested and still be on different file systems.
        let nearest = self.dirs.iter().filter(beside).max_by_key(|dir| dir.components().count());
        let dir = nearest.ok_or_else(|| io::Error::other("no trash on its file system"))?;
        let name = self.next.fetch_add(1, Ordering::Relaxed).to_string();
        match fs::rename(path, dir.join(name)) {
            Ok(()) => {
                self.wake();
                Ok(())
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            // The user has mounted a disk on a directory in between, such as `volumes`.
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices => delete_in_place(path),
            Err(error) => Err(error),
        }
    }

    fn wake(&self) {
        match self.wake.try_send(()) {
            Ok(()) | Err(TrySendError::Full(())) => {}
            Err(TrySendError::Disconnected(())) => tracing::error!("the background deletion thread has died"),
        }
    }
}

fn delete_in_place(dir: &Path) -> io::Result<()> {
    match is_mount_point(dir) {
        Ok(false) => empty(dir).and_then(|()| fs::remove_dir(dir)),
        Ok(true) => Err(mount_point_error()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Deletes everything in `dir`, tolerating concurrent deletion. Mount points stay, and cause an error once everything
/// else is deleted.
pub fn empty(dir: &Path) -> io::Result<()> {
    let top = open_dir(nix::fcntl::AT_FDCWD, dir, ResolveFlag::empty())?;
    let mut progress = Progress::default();
    // Subtrees that were moved up are deleted in the next pass.
    while clear(&top, top.as_fd(), 0, &mut progress)? {}
    if progress.has_mount_point { Err(mount_point_error()) } else { Ok(()) }
}

/// Also detects a bind mount from the same file system, which has the same device number.
pub fn is_mount_point(path: &Path) -> io::Result<bool> {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return Ok(true) };
    let parent = fs::File::open(Path::new(".").join(parent))?;
    match open_dir(&parent, Path::new(name), ResolveFlag::RESOLVE_NO_XDEV) {
        Ok(_) => Ok(false),
        Err(Errno::EXDEV) => Ok(true),
        Err(error) => Err(error.into()),
    }
}

pub fn mount_point_error() -> io::Error {
    io::Error::new(io::ErrorKind::CrossesDevices, "a file system is mounted there or below it; unmount it first")
}

#[derive(Default)]
struct Progress {
    /// How many names [`move_up`] has tried.
    moved: u64,
    has_mount_point: bool,
}

fn open_dir(at: impl AsFd, path: &Path, resolve: ResolveFlag) -> nix::Result<OwnedFd> {
    let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    openat2(at, path, OpenHow::new().flags(flags).resolve(resolve))
}

/// Empties a directory, and returns whether any subtree was moved up into `top` instead. Entries are deleted while the
/// directory is read, because a container may have created millions.
fn clear(top: &OwnedFd, at: BorrowedFd<'_>, depth: u32, progress: &mut Progress) -> io::Result<bool> {
    let mut any_moved = false;
    let mut dir = Dir::from_fd(at.try_clone_to_owned()?)?;
    for entry in dir.iter() {
        let entry = entry?;
        let name = entry.file_name();
        if matches!(name.to_bytes(), b"." | b"..") {
            continue;
        }
        if entry.file_type() != Some(Type::Directory) {
            match unlinkat(at, name, UnlinkatFlags::NoRemoveDir) {
                Ok(()) | Err(Errno::ENOENT) => continue,
                Err(Errno::EBUSY) => {
                    progress.has_mount_point = true;
                    continue;
                }
                Err(Errno::EISDIR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        let child = match open_dir(at, Path::new(OsStr::from_bytes(name.to_bytes())), ResolveFlag::RESOLVE_NO_XDEV) {
            Err(Errno::ENOENT) => continue,
            Err(Errno::EXDEV) => {
                progress.has_mount_point = true;
                continue;
            }
            child => child?,
        };
        if depth == MAX_OPEN_DEPTH {
            move_up(top, at, name, &mut progress.moved)?;
            any_moved = true;
            continue;
        }
        any_moved |= clear(top, child.as_fd(), depth + 1, progress)?;
        match unlinkat(at, name, UnlinkatFlags::RemoveDir) {
            Ok(()) | Err(Errno::ENOENT) => {}
            Err(Errno::ENOTEMPTY) if progress.has_mount_point => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(any_moved)
}

/// Moves a directory into `top` under an unused name. An earlier pass that failed may have left some names taken.
fn move_up(top: &OwnedFd, at: BorrowedFd<'_>, name: &CStr, moved: &mut u64) -> io::Result<()> {
    loop {
        *moved += 1;
        match renameat(at, name, top, format!("deep-{moved}").as_str()) {
            Err(Errno::ENOTEMPTY | Errno::EEXIST) => {}
            Ok(()) | Err(Errno::ENOENT) => return Ok(()),
            Err(error) => return Err(error.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trees_of_any_depth_and_name_are_deleted_and_links_not_followed() {
        let dir = tempfile::tempdir().expect("tempdir");
        let (outside, trash) = (dir.path().join("outside"), dir.path().join("trash"));
        fs::create_dir_all(&outside).expect("made");
        fs::write(outside.join("kept"), "x").expect("written");
        let mut path = trash.join("1");
        for _ in 0..200 {
            path.push("d");
        }
        path.push(OsStr::from_bytes(b"not-\xff-utf8"));
        fs::create_dir_all(&path).expect("made");
        fs::write(path.join("file"), "x").expect("written");
        fs::create_dir_all(trash.join("deep-1/left/by/a/failed/round")).expect("made");
        (0..5000).for_each(|number| fs::write(trash.join(format!("1/many-{number}")), "").expect("written"));
        std::os::unix::fs::symlink(&outside, trash.join("1/link")).expect("linked");
        empty(&trash).expect("emptied");
        assert_eq!(fs::read_dir(&trash).expect("dir").count(), 0);
        assert!(outside.join("kept").exists());
    }
}
