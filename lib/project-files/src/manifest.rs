//! The records of a stored directory. They are in the volume, so that moves and exports include them.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    fs, io,
    os::unix::ffi::OsStringExt,
    path::{Path, PathBuf},
};

use nix::sys::stat::FileStat;
use roster_util::atomic::{self, Durability};
use serde::{Deserialize, Serialize};

use crate::listing::{Entry, Record, Records, key};

pub const FILE: &str = roster_model::spec::sent_files::STORED_MANIFEST;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Manifest {
    /// By the [`key`] of the path in the volume. That is nearly the order of the paths, so records are sorted quickly.
    files: BTreeMap<String, MergedFile>,
    /// The image that each service last merged, by service and subpath.
    pub(crate) images: BTreeMap<String, String>,
    /// By subpath, the directories below it in which Git tracked nothing at the last apply. Each path is a [`key`].
    #[serde(default)]
    untracked: BTreeMap<String, Vec<String>>,
    /// The subpaths whose last merge has left conflicts.
    #[serde(default)]
    pub(crate) conflicted: BTreeSet<String>,
    /// Set while files are being written.
    #[serde(default)]
    pub(crate) is_merging: bool,
    /// By the [`key`] of the path in the volume, what that merge is about to leave there. `None` for a deletion.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) pending: BTreeMap<String, Option<Entry>>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct MergedFile {
    fingerprint: String,
    /// Release 0.5.0 reads and writes only this part of the mode.
    is_executable: bool,
    mode: Option<u32>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_kept: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) successor: Option<String>,
    /// The number of components in the subpath of the outermost mount that has provided the file.
    pub(crate) depth: Option<usize>,
    /// While the file has this size and modification time, a scan does not read it.
    pub(crate) stamp: Option<Stamp>,
}

pub(crate) type Stamp = (i64, i64, i64);

pub(crate) fn stamp(stat: &FileStat) -> Stamp {
    (stat.st_size, stat.st_mtime, stat.st_mtime_nsec)
}

impl MergedFile {
    pub(crate) fn entry(&self) -> Entry {
        let mut entry = Entry { fingerprint: self.fingerprint.clone(), mode: 0o644 };
        if let Some(mode) = self.mode {
            entry.mode = mode;
        } else if entry.is_symlink() {
            entry.mode = 0o777;
        } else if self.is_executable || entry.is_directory() {
            entry.mode = 0o755;
        }
        entry
    }
}

impl Manifest {
    pub(crate) fn read(volume: &Path) -> io::Result<Self> {
        match fs::read_to_string(volume.join(FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            text => Ok(serde_json::from_str(&text?)?),
        }
    }

    pub(crate) fn write(&self, volume: &Path) -> io::Result<()> {
        atomic::write(&volume.join(FILE), &serde_json::to_vec(self)?, 0o600, Durability::PowerCut)
    }

    pub(crate) fn get(&self, path: &Path) -> Option<&MergedFile> {
        self.files.get(&key(path))
    }

    pub(crate) fn get_mut(&mut self, path: &Path) -> Option<&mut MergedFile> {
        self.files.get_mut(&key(path))
    }

    pub(crate) fn insert(&mut self, path: &Path, entry: &Entry, is_kept: bool) {
        let is_executable = !entry.is_directory() && !entry.is_symlink() && entry.mode & 0o100 != 0;
        let (fingerprint, mode) = (entry.fingerprint.clone(), Some(entry.mode));
        let depth = self.get(path).and_then(|file| file.depth);
        let file = MergedFile { fingerprint, is_executable, mode, is_kept, successor: None, depth, stamp: None };
        self.files.insert(key(path), file);
    }

    /// Like [`Self::insert`], for a file whose content stays.
    pub(crate) fn set_mode(&mut self, path: &Path, entry: &Entry) {
        let earlier = self.get(path).map(|file| (file.is_kept, file.stamp));
        self.insert(path, entry, false);
        if let Some((file, earlier)) = self.get_mut(path).zip(earlier) {
            (file.is_kept, file.stamp) = earlier;
        }
    }

    pub(crate) fn remove(&mut self, path: &Path) {
        self.files.remove(&key(path));
    }

    pub(crate) fn untracked(&self, subpath: &Path) -> io::Result<BTreeSet<PathBuf>> {
        self.untracked.get(&key(subpath)).into_iter().flatten().map(|key| decode_key(key)).collect()
    }

    pub(crate) fn set_untracked(&mut self, subpath: &Path, directories: &BTreeSet<PathBuf>) {
        self.untracked.insert(key(subpath), directories.iter().map(|path| key(path)).collect());
    }

    /// The subpaths that services have mounted.
    pub(crate) fn mounts(&self) -> impl Iterator<Item = &Path> {
        self.images.keys().filter_map(|key| Some(Path::new(key.split_once(' ')?.1)))
    }

    /// Calls `visit` with each file at or below `subpath`, and its path relative to that.
    pub(crate) fn update_files(
        &mut self,
        subpath: &Path,
        mut visit: impl FnMut(&Path, &mut MergedFile),
    ) -> io::Result<()> {
        for (key, file) in &mut self.files {
            if let Ok(inner) = decode_key(key)?.strip_prefix(subpath) {
                visit(inner, file);
            }
        }
        Ok(())
    }

    /// The records as the mount of `subpath` sees them.
    pub(crate) fn records(&self, subpath: &Path) -> io::Result<Records> {
        let (own_depth, mut records) = (subpath.iter().count(), Vec::new());
        let nested = Vec::from_iter(self.mounts().filter(|mount| mount.iter().count() > own_depth));
        for (key, file) in &self.files {
            let path = decode_key(key)?;
            let Ok(inner) = path.strip_prefix(subpath) else { continue };
            let is_of_nested_mount = match file.depth {
                Some(depth) => depth > own_depth,
                None => nested.iter().any(|mount| path.starts_with(mount)),
            };
            let (entry, successor) = (file.entry(), file.successor.clone());
            records.push((inner.to_owned(), Record { entry, is_kept: file.is_kept, successor, is_of_nested_mount }));
        }
        Ok(records.into_iter().collect())
    }
}

pub(crate) fn decode_key(key: &str) -> io::Result<PathBuf> {
    let mut bytes = vec![0; key.len() / 2];
    hex::decode_to_slice(key, &mut bytes).map_err(io::Error::other)?;
    Ok(OsString::from_vec(bytes).into())
}
