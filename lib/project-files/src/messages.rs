//! Converts listings to and from their gRPC messages.

use std::{
    ffi::OsStr,
    io,
    os::unix::ffi::OsStrExt,
    path::{Component, Path, PathBuf},
};

use roster_proto::wire::ProjectFile;

use crate::listing::{Entry, Listing};

/// Keeps a message below gRPC's limit of 4 MiB, even with the longest paths.
pub(crate) const FILES_PER_MESSAGE: usize = 500;

pub(crate) fn encode_path(path: &Path) -> ProjectFile {
    ProjectFile { path: path.as_os_str().as_bytes().to_vec().into(), ..ProjectFile::default() }
}

pub(crate) fn encode(path: &Path, entry: &Entry) -> ProjectFile {
    ProjectFile { fingerprint: entry.fingerprint.clone(), mode: entry.mode, ..encode_path(path) }
}

/// Refuses a path that could lead out of its directory.
pub(crate) fn decode_path(bytes: &[u8]) -> io::Result<PathBuf> {
    let path = Path::new(OsStr::from_bytes(bytes));
    match path.components().all(|component| matches!(component, Component::Normal(_))) {
        true => Ok(path.components().collect()),
        false => Err(io::Error::new(io::ErrorKind::InvalidInput, format!("{path:?} is not a path inside a mount"))),
    }
}

pub(crate) fn decode(file: ProjectFile) -> io::Result<(PathBuf, Entry)> {
    Ok((decode_path(&file.path)?, Entry { fingerprint: file.fingerprint, mode: file.mode }))
}

pub(crate) fn decode_all(files: Vec<ProjectFile>) -> io::Result<Listing> {
    files.into_iter().map(decode).collect()
}
