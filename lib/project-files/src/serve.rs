//! A node's responses to the requests of [`crate::remote`]. All functions block on disk I/O.

use std::{
    collections::BTreeSet,
    io::{self, Read},
    path::{Path, PathBuf},
};

use nix::fcntl::OFlag;
use roster_archive::Xattrs;
use roster_proto::wire::{ProjectFile, ProjectFilesRequest, ProjectFilesResponse, project_files_request::Operation};
use tar::EntryType;

use crate::{
    listing::{Entry, Listing, Record},
    messages::{batches, decode_all, decode_path, encode},
    stored::StoredDirectory,
    tree::Tree,
};

const BYTES_PER_MESSAGE: u64 = 256 << 10;

pub type Sender<'a> = &'a mut dyn FnMut(ProjectFilesResponse) -> io::Result<()>;

/// `volume` is the directory with the volume's data.
pub fn stored_directory(volume: &Path, request: ProjectFilesRequest, send: Sender<'_>) -> io::Result<()> {
    let (subpath, paths) = (decode_path(&request.subpath)?, paths(&request)?);
    let open = || StoredDirectory::open(volume, &subpath);
    match request.operation() {
        Operation::List => {
            let directory = open()?;
            send_files(directory.records()?.iter().map(|(path, record)| encode_record(path, record)), send)?;
            send(ProjectFilesResponse { merged_images: directory.merged_images().collect(), ..Default::default() })
        }
        Operation::Recorded => {
            let directory = open()?;
            send_files(paths.iter().filter_map(|path| Some(encode_record(path, &directory.recorded(path)?))), send)?;
            let merged_images = directory.merged_images().collect();
            send(ProjectFilesResponse { merged_images, has_conflicts: directory.is_incomplete(), ..Default::default() })
        }
        Operation::Inspect => send_listing(&Tree::open(volume, &subpath)?.entries(&paths)?, send),
        Operation::Scan => send_listing(&open()?.scan(&paths)?, send),
        Operation::Verify => send(ProjectFilesResponse { is_as_sent: open()?.is_as_sent()?, ..Default::default() }),
        Operation::Read => {
            let tree = Tree::open(volume, &subpath)?;
            paths.iter().try_for_each(|path| read(&tree, path, send))
        }
        Operation::Keep => open()?.keep(&decode_all(request.files)?),
        Operation::Allow => open()?.allow(decode_all(request.files)?),
        Operation::SetUntracked => open()?.set_untracked(&paths),
        Operation::Deleted => send_listing(&open()?.deleted()?, send),
        Operation::Replaced => send_listing(&open()?.replaced()?, send),
        Operation::Expire => open()?.expire(&decode_all(request.files)?),
        Operation::Unspecified => Err(unsupported()),
    }
}

/// For the files of an image, or the source of a bind mount.
pub fn plain_directory(tree: &Tree, request: &ProjectFilesRequest, send: Sender<'_>) -> io::Result<()> {
    match request.operation() {
        Operation::List => send_listing(&tree.list()?, send),
        Operation::Inspect => send_listing(&tree.entries(&paths(request)?)?, send),
        _ => Err(unsupported()),
    }
}

fn encode_record(path: &Path, record: &Record) -> ProjectFile {
    ProjectFile {
        is_kept: record.is_kept,
        is_of_nested_mount: record.is_of_nested_mount,
        ..encode(path, &record.entry)
    }
}

fn unsupported() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, "the request has no valid operation")
}

fn paths(request: &ProjectFilesRequest) -> io::Result<BTreeSet<PathBuf>> {
    request.files.iter().map(|file| decode_path(&file.path)).collect()
}

fn send_listing(listing: &Listing, send: Sender<'_>) -> io::Result<()> {
    send_files(listing.iter().map(|(path, entry)| encode(path, entry)), send)
}

fn send_files(files: impl IntoIterator<Item = ProjectFile>, send: Sender<'_>) -> io::Result<()> {
    batches(files).try_for_each(|files| send(ProjectFilesResponse { files, ..Default::default() }))
}

/// Sends nothing if the file no longer exists.
fn read(tree: &Tree, path: &Path, send: Sender<'_>) -> io::Result<()> {
    let Some(node) = tree.find(path)? else { return Ok(()) };
    let Some(metadata) = node.entry(Xattrs::None)? else { return Ok(()) };
    let response = |files, data: Vec<u8>| ProjectFilesResponse { files, data: data.into(), ..Default::default() };
    match metadata.kind {
        EntryType::Symlink => send(response(vec![encode(path, &Entry::symlink(&metadata.link))], metadata.link)),
        EntryType::Regular => {
            // Only the first response names the file.
            let mut files = vec![encode(path, &Entry::unread(metadata.mode))];
            // A log may grow faster than it is sent.
            let mut file = node.open(OFlag::empty())?.take(node.size());
            loop {
                let mut data = Vec::new();
                let length = file.by_ref().take(BYTES_PER_MESSAGE).read_to_end(&mut data)?;
                send(response(std::mem::take(&mut files), data))?;
                if (length as u64) < BYTES_PER_MESSAGE {
                    return Ok(());
                }
            }
        }
        _ => Ok(()),
    }
}
