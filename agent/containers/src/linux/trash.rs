//! Background deletion of directories: they are renamed at once and deleted by a separate thread.
//!
//! On a disk that discards freed blocks, each directory takes about a millisecond to delete. If an agent is killed, the
//! next one deletes what is left.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    sync::{
        atomic::{AtomicU64, Ordering},
        mpsc::{self, SyncSender, TrySendError},
    },
    thread,
    time::{SystemTime, UNIX_EPOCH},
};

use nix::libc;
use roster_archive::{TreeError, remove};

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
            // A new directory entry may need a block, and removing a container must work on a full disk.
            Err(error) if error.kind() == io::ErrorKind::StorageFull => delete_in_place(path),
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
    let top = File::options().read(true).custom_flags(libc::O_DIRECTORY | libc::O_NOFOLLOW).open(dir)?;
    remove::empty(top, dir).map_err(|error| match error {
        TreeError::Mounted(_) => mount_point_error(),
        error => error.into(),
    })
}

pub fn is_mount_point(path: &Path) -> io::Result<bool> {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return Ok(true) };
    Ok(roster_archive::is_mount_point(File::open(Path::new(".").join(parent))?, name)?)
}

pub fn mount_point_error() -> io::Error {
    io::Error::new(io::ErrorKind::CrossesDevices, "a file system is mounted there or below it; unmount it first")
}

#[cfg(test)]
mod tests {
    use std::{ffi::OsStr, os::unix::ffi::OsStrExt};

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
