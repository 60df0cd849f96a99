//! Whether a container has written to an anonymous volume: its files differ from those that it got from the image.
//! For a project directory, the same record has the files as they were when they last equalled the sent ones.
//!
//! Directories, sockets, owners and modes do not count, because entrypoints change them without storing anything. No
//! clock is read, so clock steps do not matter.

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::{ffi::OsStrExt, fs::MetadataExt},
    path::Path,
    sync::Arc,
    time::Instant,
};

use roster_model::id::VolumeName;
use roster_project_files::stored;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::{VolumeError, Volumes, failed};

const FILE: &str = "initial";
/// A volume is scanned again after this multiple of its last scan's CPU time, because an image may fill it with many files.
const PAUSE_FACTOR: u32 = 200;

/// The default is that of an empty volume.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Fingerprint {
    files: u64,
    hash: [u8; 32],
}

impl Fingerprint {
    /// Stops once it has found more than `max_files`.
    fn compute(data: &Path, max_files: u64) -> io::Result<Self> {
        let (mut fingerprint, mut directories) = (Self::default(), vec![data.to_owned()]);
        // The records of anonymous volumes were released with only the files' names.
        let hashes_paths = data.join(stored::MANIFEST).exists();
        while let Some(directory) = directories.pop() {
            for entry in fs::read_dir(directory)? {
                let entry = entry?;
                let metadata = entry.metadata()?;
                if metadata.is_dir() {
                    directories.push(entry.path());
                } else if metadata.is_file() || metadata.is_symlink() {
                    let stamp = format!("{} {} {} ", metadata.size(), metadata.mtime(), metadata.mtime_nsec());
                    let name = if hashes_paths { entry.path().into_os_string() } else { entry.file_name() };
                    let hash = Sha256::new_with_prefix(stamp).chain_update(name.as_bytes()).finalize();
                    // A sum does not depend on the order of the entries.
                    fingerprint.hash.iter_mut().zip(hash).for_each(|(sum, byte)| *sum = sum.wrapping_add(byte));
                    fingerprint.files += 1;
                }
                if fingerprint.files > max_files {
                    return Ok(fingerprint);
                }
            }
        }
        Ok(fingerprint)
    }
}

/// Records the volume's present files as those from the image.
pub(super) fn record_initial_files(home: &Path) -> io::Result<()> {
    fs::write(home.join(FILE), serde_json::to_vec(&Fingerprint::compute(&home.join("data"), u64::MAX)?)?)
}

/// A volume that cannot be read may have data. Without a readable record, every file counts.
fn is_written(home: &Path) -> bool {
    let initial: Fingerprint =
        fs::read(home.join(FILE)).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default();
    !Fingerprint::compute(&home.join("data"), initial.files).is_ok_and(|now| now == initial)
}

/// Whether the volume has files, and all are as they came from an image.
pub(super) fn has_only_initial_files(home: &Path) -> bool {
    !is_written(home) && Fingerprint::compute(&home.join("data"), 0).is_ok_and(|found| found.files > 0)
}

/// Reads the files' contents only if their sizes or times have changed, as after an apply.
fn is_project_directory_written(home: &Path) -> io::Result<bool> {
    if !is_written(home) {
        return Ok(false);
    }
    // The first comparison avoids walking a large database. The second notices a write before the fingerprint.
    let data = home.join("data");
    if !stored::is_as_sent(&data)? {
        return Ok(true);
    }
    let fingerprint = Fingerprint::compute(&data, u64::MAX)?;
    if !stored::is_as_sent(&data)? {
        return Ok(true);
    }
    fs::write(home.join(FILE), serde_json::to_vec(&fingerprint)?)?;
    Ok(false)
}

/// Scans volumes repeatedly, each until it was written to.
#[derive(Debug)]
pub struct WriteScanner {
    volumes: Arc<Volumes>,
    prefixes: Vec<String>,
    project_directories: Vec<VolumeName>,
    /// `None` for a volume that was written to.
    next_scans: BTreeMap<VolumeName, Option<Instant>>,
}

impl WriteScanner {
    pub(in crate::linux) fn new(volumes: Arc<Volumes>, prefixes: Vec<String>) -> Self {
        Self { volumes, prefixes, project_directories: Vec::new(), next_scans: BTreeMap::new() }
    }

    /// Also scans these volumes, and compares them with the sent files.
    pub fn with_project_directories(self, project_directories: Vec<VolumeName>) -> Self {
        Self { project_directories, ..self }
    }

    /// The volumes whose names have one of the prefixes, and whether each was written to. Blocks on disk I/O.
    pub fn scan(&mut self) -> Result<BTreeMap<String, bool>, VolumeError> {
        let names = self.names().map_err(failed(format!("list the volumes in {}", self.volumes.dir.display())))?;
        self.next_scans = names.into_iter().map(|name| (name.clone(), self.scan_if_due(&name))).collect();
        Ok(self.next_scans.iter().map(|(name, next)| (name.to_string(), next.is_none())).collect())
    }

    fn names(&self) -> io::Result<Vec<VolumeName>> {
        let entries = match fs::read_dir(&self.volumes.dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?.collect::<io::Result<Vec<_>>>()?,
        };
        let names = entries.into_iter().filter_map(|entry| VolumeName::new(entry.file_name().into_string().ok()?).ok());
        let watched = names.filter(|name| self.prefixes.iter().any(|prefix| name.as_str().starts_with(prefix)));
        Ok(watched
            .chain(self.project_directories.iter().cloned())
            .filter(|name| self.next_scans.contains_key(name) || self.volumes.home(name).join("data").exists())
            .collect())
    }

    /// Returns the time of the next scan.
    fn scan_if_due(&self, name: &VolumeName) -> Option<Instant> {
        let began = Instant::now();
        let due = self.next_scans.get(name).copied().unwrap_or(Some(began))?;
        // The lock is held while the image's files are copied.
        let lock = self.volumes.imports.changing.of(name);
        let is_project_directory = self.project_directories.contains(name);
        // Skipping its first scan would report a project directory with data as unwritten.
        let guard = if is_project_directory && !self.next_scans.contains_key(name) {
            Some(lock.lock())
        } else {
            lock.try_lock()
        };
        let Some(_guard) = guard.filter(|_| due <= began) else { return Some(due) };
        let (home, cpu_before) = (self.volumes.home(name), thread_cpu_time());
        let has_data = if is_project_directory {
            self.volumes.is_importing(name) || is_project_directory_written(&home).unwrap_or(true)
        } else {
            is_written(&home)
        };
        (!has_data).then(|| began + thread_cpu_time().saturating_sub(cpu_before) * PAUSE_FACTOR)
    }
}

/// Unlike elapsed time, this does not grow while the host is overloaded or suspended.
fn thread_cpu_time() -> std::time::Duration {
    nix::time::ClockId::CLOCK_THREAD_CPUTIME_ID.now().expect("Linux has this clock").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moving_a_project_file_to_another_directory_is_a_write() {
        let home = tempfile::tempdir().unwrap();
        let data = home.path().join("data");
        fs::create_dir_all(data.join("files/done")).unwrap();
        fs::write(data.join(stored::MANIFEST), "").unwrap();
        fs::write(data.join("files/job"), "").unwrap();
        record_initial_files(home.path()).unwrap();
        assert!(!is_written(home.path()));
        fs::rename(data.join("files/job"), data.join("files/done/job")).unwrap();
        assert!(is_written(home.path()));
    }

    #[test]
    fn only_a_change_of_files_is_a_write() {
        let is_write = |change: fn(&Path) -> io::Result<()>| {
            let home = tempfile::tempdir().unwrap();
            let directory = home.path().join("data/nested");
            fs::create_dir_all(&directory).unwrap();
            fs::write(directory.join("seed"), "from the image").unwrap();
            assert!(is_written(home.path()), "without a record, every file counts");
            record_initial_files(home.path()).unwrap();
            change(&directory).unwrap();
            is_written(home.path())
        };
        assert!(!is_write(|directory| fs::create_dir(directory.join("cache"))));
        assert!(is_write(|directory| fs::write(directory.join("new"), "")));
        assert!(is_write(|directory| fs::write(directory.join("seed"), "changed")));
        assert!(is_write(|directory| fs::remove_file(directory.join("seed"))));
    }
}
