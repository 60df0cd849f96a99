//! Replaces a file so that a reader, or a process that starts after a crash, finds either the old or the new content.

use std::{
    ffi::{OsStr, OsString},
    fs::{self, File},
    io::{self, Write},
    os::unix::{ffi::OsStrExt, fs::OpenOptionsExt},
    path::Path,
    time::Duration,
};

/// Ends the names of files that are still being written. They also begin with a dot.
const UNFINISHED: &str = ".unfinished";

/// No write takes this long.
const ABANDONED_AFTER: Duration = Duration::from_secs(600);

/// What the new content must survive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// Only the writer's crash. After a power cut the file may be empty.
    ProcessCrash,
    /// A power cut: the file and its directory are flushed to disk.
    PowerCut,
}

/// Replaces or creates the file. `mode` is reduced by the umask.
pub fn write(path: &Path, bytes: &[u8], mode: u32, durability: Durability) -> io::Result<()> {
    write_with(path, mode, durability, |file| file.write_all(bytes))
}

/// Like [`write()`], with the content written by `fill`. If that fails, the old file stays.
pub fn write_with(
    path: &Path,
    mode: u32,
    durability: Durability,
    fill: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut prefix = OsString::from(".");
    prefix.push(path.file_name().ok_or(io::ErrorKind::InvalidInput)?);
    if durability == Durability::PowerCut {
        // Next to two flushes, reading the directory costs nothing.
        remove_abandoned(directory, &prefix)?;
    }
    let mut builder = tempfile::Builder::new();
    builder.prefix(&prefix).suffix(UNFINISHED);
    // Not `tempfile_in`, whose errors lose their errno and name the temporary file.
    let create = |path: &Path| File::options().write(true).create_new(true).mode(mode).open(path);
    let mut file = builder.make_in(directory, create)?;
    fill(file.as_file_mut())?;
    if durability == Durability::PowerCut {
        file.as_file().sync_all()?;
    }
    file.persist(path).map_err(|failure| failure.error)?;
    if durability == Durability::PowerCut {
        File::open(directory)?.sync_all()?;
    }
    Ok(())
}

/// Deletes what earlier writers of one file have left. Another process may be writing it now.
fn remove_abandoned(directory: &Path, prefix: &OsStr) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name();
        let is_temporary =
            name.as_bytes().starts_with(prefix.as_bytes()) && name.as_bytes().ends_with(UNFINISHED.as_bytes());
        let age = || entry.metadata().ok()?.modified().ok()?.elapsed().ok();
        if is_temporary && age().is_some_and(|age| age > ABANDONED_AFTER) {
            match fs::remove_file(entry.path()) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
    }
    Ok(())
}

/// Deletes what writers that crashed have left in the directory. No other process may be writing there.
pub fn remove_unfinished(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_name().to_str().is_some_and(|name| name.starts_with('.') && name.ends_with(UNFINISHED)) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn names(directory: &Path) -> Vec<OsString> {
        fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name()).collect()
    }

    #[test]
    fn a_failed_write_keeps_the_old_file_and_leaves_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("config");
        write(&path, b"old", 0o600, Durability::PowerCut).unwrap();
        let fail = |file: &mut File| file.write_all(b"ne").and(Err(io::ErrorKind::StorageFull.into()));
        let error = write_with(&path, 0o600, Durability::ProcessCrash, fail).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
        assert_eq!(fs::read(&path).unwrap(), b"old");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(names(directory.path()), ["config"]);
    }

    #[test]
    fn a_durable_write_removes_what_a_crashed_writer_of_that_file_left() {
        let directory = tempfile::tempdir().unwrap();
        let long_ago = std::time::SystemTime::now() - 2 * ABANDONED_AFTER;
        for name in [".mark1.unfinished", ".other1.unfinished"] {
            File::create(directory.path().join(name)).unwrap().set_modified(long_ago).unwrap();
        }
        File::create(directory.path().join(".mark2.unfinished")).unwrap();
        write(&directory.path().join("mark"), b"", 0o600, Durability::PowerCut).unwrap();
        let mut left = names(directory.path());
        left.sort();
        assert_eq!(left, [".mark2.unfinished", ".other1.unfinished", "mark"]);
    }

    #[test]
    fn only_unfinished_files_are_removed() {
        let directory = tempfile::tempdir().unwrap();
        let interrupted = |_: &mut File| {
            assert_eq!(names(directory.path()).len(), 2);
            remove_unfinished(directory.path())
        };
        write(&directory.path().join("kept"), b"", 0o600, Durability::ProcessCrash).unwrap();
        write_with(&directory.path().join("lost"), 0o600, Durability::ProcessCrash, interrupted).unwrap_err();
        assert_eq!(names(directory.path()), ["kept"]);
    }
}
