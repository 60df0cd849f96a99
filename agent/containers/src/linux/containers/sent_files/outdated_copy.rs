//! Updates the copy of one image's files, so that it equals a new copy of another image's.
//!
//! The layer of an edited image shares its unchanged files with the earlier layer, as hard links. So a file that has
//! the same inode in both layers is unchanged, and only its copy's time is set. Everything else is copied or removed.

use std::{
    collections::HashMap,
    ffi::{OsStr, OsString},
    fs::{self, DirEntry, File, FileTimes},
    io,
    os::unix::fs::{DirEntryExt, MetadataExt, fchown},
    path::Path,
    time::{Duration, UNIX_EPOCH},
};

use nix::sys::{
    stat::{FileStat, UtimensatFlags, utimensat},
    time::TimeSpec,
};
use roster_archive::{fd, remove::remove};

use super::{copy_tree, is_directory};
use crate::linux::containers::spare_copies::ReusableCopy;

/// `original` is the directory in the new image's layer. All files get the modification time `time`.
pub(super) fn update(copy: &ReusableCopy, original: &Path, time: TimeSpec) -> io::Result<()> {
    let completed = copy.completed.duration_since(UNIX_EPOCH).unwrap_or_default().into();
    Update { completed, time }.update_directory(&File::open(&copy.path)?, &copy.original, original)
}

struct Update {
    /// See [`ReusableCopy::completed`].
    completed: TimeSpec,
    time: TimeSpec,
}

impl Update {
    /// `old` and `new` are the directory's paths in the two layers. The recursion ends at a layer's maximum depth.
    fn update_directory(&self, copy: &File, old: &Path, new: &Path) -> io::Result<()> {
        let old_entries = list_if_directory(old)?;
        let mut missing = list(new)?;
        for name in fd::names(copy)?.collect::<nix::Result<Vec<_>>>()? {
            let is_reused = match missing.get(&name) {
                Some(entry) => self.reuse(copy, &name, old, old_entries.get(&name), entry)?,
                None => false,
            };
            if is_reused {
                missing.remove(&name);
            } else {
                remove(copy, name.as_ref())?;
            }
        }
        for (name, entry) in missing {
            copy_tree(&entry.path(), copy, &name, self.time)?;
        }
        let metadata = fs::symlink_metadata(new)?;
        fchown(copy, Some(metadata.uid()), Some(metadata.gid()))?;
        copy.set_permissions(metadata.permissions())?;
        let time = UNIX_EPOCH + Duration::from(self.time);
        copy.set_times(FileTimes::new().set_accessed(time).set_modified(time))
    }

    /// Makes the entry `name` of the directory `copy` equal to `entry`. Returns false if it must be copied again.
    fn reuse(
        &self,
        copy: &File,
        name: &OsStr,
        old: &Path,
        old_entry: Option<&DirEntry>,
        entry: &DirEntry,
    ) -> io::Result<bool> {
        // A directory counts too, because renaming it leaves the ctimes of its files as they are.
        let is_untouched = |stat: &FileStat| TimeSpec::new(stat.st_ctime, stat.st_ctime_nsec) <= self.completed;
        let Some(stat) = fd::stat_at(copy, name)?.filter(is_untouched) else { return Ok(false) };
        if entry.file_type()?.is_dir() && fd::is_dir(&stat) {
            self.update_directory(&fd::open_dir_at(copy, name)?, &old.join(name), &entry.path())?;
            return Ok(true);
        }
        let is_unchanged = old_entry.is_some_and(|old_entry| old_entry.ino() == entry.ino());
        if is_unchanged {
            utimensat(copy, name, &self.time, &self.time, UtimensatFlags::NoFollowSymlink)?;
        }
        Ok(is_unchanged)
    }
}

fn list(directory: &Path) -> io::Result<HashMap<OsString, DirEntry>> {
    fs::read_dir(directory)?.map(|entry| entry.map(|entry| (entry.file_name(), entry))).collect()
}

/// Empty if the earlier layer has no such directory, or the image store has deleted that layer.
fn list_if_directory(path: &Path) -> io::Result<HashMap<OsString, DirEntry>> {
    if !is_directory(path) {
        return Ok(HashMap::new());
    }
    match list(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(HashMap::new()),
        entries => entries,
    }
}

#[cfg(test)]
mod tests {
    use std::{
        collections::BTreeMap,
        fs::Permissions,
        os::unix::fs::{PermissionsExt, symlink},
        path::PathBuf,
        time::SystemTime,
    };

    use roster_project_files::tree::Tree;
    use tempfile::TempDir;

    use super::*;

    const TIME: TimeSpec = TimeSpec::new(2_000, 0);

    fn write(path: &Path, text: &str) {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    /// Two layers, `old` and `new`, that share the files named `same`, and a copy of the first.
    fn layers_and_copy() -> (TempDir, ReusableCopy) {
        let top = tempfile::tempdir().unwrap();
        let (old, new) = (top.path().join("old"), top.path().join("new"));
        for name in ["same", "a/same", "a/edited", "removed/file", "to-directory", "to-file/file"] {
            write(&old.join(name), "old");
        }
        write(&old.join("removed/same"), "another file of that name");
        for name in ["a/edited", "added/file", "to-directory/file", "to-file", "was-link/same"] {
            write(&new.join(name), "new");
        }
        for name in ["same", "a/same"] {
            fs::hard_link(old.join(name), new.join(name)).unwrap();
        }
        symlink("a", old.join("was-link")).unwrap();
        symlink("/nowhere", new.join("link")).unwrap();
        fs::set_permissions(new.join("a"), Permissions::from_mode(0o750)).unwrap();
        copy_tree(&old, File::open(&top).unwrap(), "copy".as_ref(), TimeSpec::new(1_000, 0)).unwrap();
        let service = "shop/web".parse().unwrap();
        let path = top.path().join("copy");
        (
            top,
            ReusableCopy {
                service,
                target: "/app".into(),
                original: old,
                path,
                completed: SystemTime::now(),
                boot_id: String::new(),
            },
        )
    }

    /// Returns the inode number of each of the copy's files.
    fn update_and_compare(top: &TempDir, copy: &ReusableCopy) -> BTreeMap<PathBuf, u64> {
        let new = top.path().join("new");
        update(copy, &new, TIME).unwrap();
        let listing = Tree::at(&copy.path).unwrap().list().unwrap();
        assert_eq!(listing, Tree::at(&new).unwrap().list().unwrap());
        let inode = |path: PathBuf| {
            let metadata = fs::symlink_metadata(copy.path.join(&path)).unwrap();
            assert_eq!(metadata.mtime(), TIME.tv_sec(), "{path:?}");
            (path, metadata.ino())
        };
        listing.into_keys().map(inode).collect()
    }

    #[test]
    fn unchanged_files_stay_and_all_others_are_replaced() {
        let (top, copy) = layers_and_copy();
        // An open file keeps its inode number from being used again.
        let same = File::open(copy.path.join("a/same")).unwrap();
        write(&copy.path.join("mount/point"), "");
        assert_eq!(update_and_compare(&top, &copy)[Path::new("a/same")], same.metadata().unwrap().ino());
    }

    #[test]
    fn what_a_container_has_changed_or_renamed_is_copied_again() {
        let (top, copy) = layers_and_copy();
        // The kernel's timestamps may be one clock tick behind.
        while fs::metadata(copy.path.join("same")).unwrap().modified().unwrap() <= copy.completed {
            assert!(copy.completed.elapsed().unwrap() < Duration::from_secs(10), "the clock does not advance");
            write(&copy.path.join("same"), "own");
        }
        fs::remove_dir_all(copy.path.join("a")).unwrap();
        fs::rename(copy.path.join("removed"), copy.path.join("a")).unwrap();
        update_and_compare(&top, &copy);
    }

    #[test]
    fn all_files_are_copied_if_the_earlier_layer_is_gone() {
        let (top, copy) = layers_and_copy();
        fs::remove_dir_all(&copy.original).unwrap();
        update_and_compare(&top, &copy);
    }
}
