//! Receives a node's files into temporary files of a checkout.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
    fs::{File, Permissions},
    io::{self, Read, Seek, Write},
    os::unix::{ffi::OsStrExt, fs::PermissionsExt},
    path::{Path, PathBuf},
};

use futures::TryStreamExt;
use nix::{
    fcntl::{OFlag, openat, renameat},
    sys::stat::Mode,
    unistd::{UnlinkatFlags, symlinkat, unlinkat},
};

use super::{INCOMING_PREFIX, unwritable};
use crate::{
    error::Error,
    listing::{Entry, Listing},
    messages::decode,
    remote::Remote,
    sync_batch::SyncBatch,
    tree::Tree,
};

/// Temporary files, each beside its destination. Those that are not renamed are removed when this is dropped.
pub(super) struct Incoming<'a> {
    tree: &'a Tree,
    /// The name of each temporary file, by destination. The files are not kept open, because there are many.
    names: BTreeMap<PathBuf, PathBuf>,
}

/// The temporary file whose data is arriving.
struct OpenFile {
    destination: PathBuf,
    directory: File,
    file: File,
    entry: Entry,
}

impl<'a> Incoming<'a> {
    pub(super) fn new(tree: &'a Tree) -> Self {
        Self { tree, names: BTreeMap::new() }
    }

    /// Receives the files and syncs them. `destinations` has the path in the tree for each path on the node. A file
    /// keeps the mode that it has in `local`. Returns the files that the node still has, by destination.
    pub(super) async fn receive(
        &mut self,
        remote: &Remote<'_>,
        mut destinations: BTreeMap<PathBuf, PathBuf>,
        local: &Listing,
    ) -> Result<Listing, Error> {
        let mut batch = SyncBatch::new(destinations.len());
        let mut responses = remote.read(&BTreeSet::from_iter(destinations.keys().cloned()));
        let mut received = Listing::new();
        let mut current: Option<OpenFile> = None;
        while let Some(response) = responses.try_next().await? {
            for file in response.files {
                if let Some(previous) = current.take() {
                    self.complete(previous, &mut batch, &mut received)?;
                }
                let (path, theirs) = decode(file)?;
                let destination = destinations.remove(&path).ok_or(Error::UnrequestedData)?;
                let mode = match local.get(&destination) {
                    Some(ours) if !ours.is_symlink() => ours.mode,
                    _ => theirs.mode & 0o777 | 0o400,
                };
                current = Some(self.create(&destination, Entry { mode, ..theirs }).map_err(unwritable(&destination))?);
            }
            let open = current.as_mut().ok_or(Error::UnrequestedData)?;
            open.file.write_all(&response.data).map_err(unwritable(&open.destination))?;
        }
        if let Some(last) = current {
            self.complete(last, &mut batch, &mut received)?;
        }
        // After a power failure, the next apply would take a truncated file for an edit.
        batch.finish()?;
        Ok(received)
    }

    fn create(&mut self, destination: &Path, entry: Entry) -> io::Result<OpenFile> {
        let name = PathBuf::from(format!("{INCOMING_PREFIX}{}-{}", std::process::id(), self.names.len()));
        let (directory, _) = self.tree.parent(destination)?;
        let flags = OFlag::O_RDWR | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_CLOEXEC;
        let file = File::from(openat(&directory, &name, flags, Mode::S_IRUSR | Mode::S_IWUSR)?);
        self.names.insert(destination.to_owned(), name);
        Ok(OpenFile { destination: destination.to_owned(), directory, file, entry })
    }

    fn complete(&self, open: OpenFile, batch: &mut SyncBatch, received: &mut Listing) -> Result<(), Error> {
        let destination = open.destination.clone();
        let entry = open.complete(&self.names[&destination], batch).map_err(unwritable(&destination))?;
        received.insert(destination, entry);
        Ok(())
    }

    /// Moves a received file to its destination.
    pub(super) fn rename(&mut self, destination: &Path) -> io::Result<()> {
        let (directory, name) = self.tree.parent(destination)?;
        renameat(&directory, self.names.get(destination).ok_or(io::ErrorKind::NotFound)?, &directory, &name)?;
        self.names.remove(destination);
        Ok(())
    }
}

impl Drop for Incoming<'_> {
    fn drop(&mut self) {
        for (destination, name) in &self.names {
            // If this fails, the next fetch removes the file.
            if let Ok((directory, _)) = self.tree.parent(destination) {
                _ = unlinkat(directory, name, UnlinkatFlags::NoRemoveDir);
            }
        }
    }
}

impl OpenFile {
    /// Gives the file its mode, or turns it into a symlink to its content. Returns the entry with its fingerprint.
    fn complete(mut self, name: &Path, batch: &mut SyncBatch) -> io::Result<Entry> {
        self.file.rewind()?;
        if self.entry.is_symlink() {
            let mut target = Vec::new();
            self.file.read_to_end(&mut target)?;
            unlinkat(&self.directory, name, UnlinkatFlags::NoRemoveDir)?;
            symlinkat(OsStr::from_bytes(&target), &self.directory, name)?;
            return Ok(self.entry);
        }
        self.file.set_permissions(Permissions::from_mode(self.entry.mode))?;
        let entry = Entry::file(&self.file, self.entry.mode)?;
        batch.add(self.file)?;
        Ok(entry)
    }
}
