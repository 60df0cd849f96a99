//! Converts listings to and from their gRPC messages.

use std::{
    ffi::OsStr,
    io,
    os::unix::ffi::OsStrExt,
    path::{Component, Path, PathBuf},
};

use roster_proto::wire::ProjectFile;

use crate::listing::{Entry, Listing};

/// Keeps a list of files well below gRPC's limit of 4 MiB for a message.
const LIST_BYTES_PER_MESSAGE: usize = 1 << 20;
/// An upper bound for the encoded size of a file, without its path and fingerprint.
const FILE_OVERHEAD: usize = 32;

/// Divides the files into lists that each fit into one message.
pub(crate) fn batches(files: impl IntoIterator<Item = ProjectFile>) -> impl Iterator<Item = Vec<ProjectFile>> {
    let mut files = files.into_iter();
    std::iter::from_fn(move || {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while bytes < LIST_BYTES_PER_MESSAGE
            && let Some(file) = files.next()
        {
            bytes += FILE_OVERHEAD + file.path.len() + file.fingerprint.len();
            batch.push(file);
        }
        if batch.is_empty() { None } else { Some(batch) }
    })
}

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
