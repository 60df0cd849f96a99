//! Container log files: their names, size limits, and retention after the container is removed.
//!
//! The shim writes them; [`read_logs`] reads them while it does.

mod join;
mod read;
mod tail;

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::SystemTime,
};

pub use roster_shim::log_format::{Entry, file_name};

pub use self::read::{LogError, LogQuery, LogSource, read_logs};

/// Maximum number of logs of removed containers that are retained.
pub const RETAINED_LOGS: usize = 256;
/// Maximum total size of those logs in bytes.
pub const RETAINED_BYTES: u64 = 512 << 20;

/// Deletes the oldest logs of removed containers that exceed the retention limits.
pub(super) fn prune(logs: &Path, exists: impl Fn(&Path) -> bool) -> io::Result<()> {
    prune_beyond(logs, exists, RETAINED_LOGS, RETAINED_BYTES)
}

fn prune_beyond(logs: &Path, exists: impl Fn(&Path) -> bool, count: usize, bytes: u64) -> io::Result<()> {
    let mut gone = Vec::new();
    for entry in fs::read_dir(logs)? {
        let entry = entry?;
        if exists(Path::new(&entry.file_name())) {
            continue;
        }
        if let Some((written, size)) = absent_is_fine(measure(&entry.path()))? {
            gone.push((written, size, entry.path()));
        }
    }
    gone.sort_by(|a: &(SystemTime, u64, PathBuf), b| b.cmp(a));
    let mut total = 0;
    for (index, (_, size, path)) in gone.iter().enumerate() {
        total += size;
        if index >= count || total > bytes {
            absent_is_fine(fs::remove_dir_all(path))?;
        }
    }
    Ok(())
}

/// Ignores `NotFound`, because concurrent container removals may prune the same log.
fn absent_is_fine<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Returns a log's last modification time and total size.
fn measure(dir: &Path) -> io::Result<(SystemTime, u64)> {
    let mut newest = fs::metadata(dir)?.modified()?;
    let mut size = 0;
    for entry in fs::read_dir(dir)? {
        let metadata = entry?.metadata()?;
        newest = newest.max(metadata.modified()?);
        size += metadata.len();
    }
    Ok((newest, size))
}

#[cfg(test)]
mod tests;
