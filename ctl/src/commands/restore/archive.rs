//! The archive of a restore. It is read twice: once to check it, and once to send it.

use std::{
    env,
    fs::File,
    io::{self, BufReader, IsTerminal, Read, Seek, SeekFrom, Write},
    os::fd::AsFd,
    path::{Path, PathBuf},
};

use roster_archive::{read::Entry, write};
use roster_backup::{Error as ArchiveError, Manifest, Reader, copy_entry};
use roster_model::spec::sent_files::{EMPTY_MANIFEST, STORED_ENTRY, STORED_MANIFEST};
use tar::EntryType;

use super::plan::{Destination, Step};
use crate::{commands::upload::CHUNK, error::Error};

/// Unlike `/tmp`, this is on a disk.
const DEFAULT_TEMPORARY_DIRECTORY: &str = "/var/tmp";

/// An archive that has passed its check. All methods block.
pub(super) struct Archive {
    pub(super) name: String,
    pub(super) manifest: Manifest,
    /// For each item: whether what containers mount of it is a regular file.
    pub(super) are_files: Vec<bool>,
    /// At the first item that was not sent yet.
    reader: Reader<BufReader<File>>,
    read_items: usize,
}

impl Archive {
    pub(super) fn check(path: &Path) -> Result<Self, Error> {
        let is_stdin = path == Path::new("-");
        let name = if is_stdin { "standard input".to_owned() } else { path.display().to_string() };
        let unreadable = |error| Error::io(format!("cannot read {name}"), error);
        let opened = if is_stdin { io::stdin().as_fd().try_clone_to_owned().map(File::from) } else { File::open(path) };
        let mut file = opened.map_err(unreadable)?;
        if file.is_terminal() {
            return Err(Error::Usage("refusing to read an archive from a terminal: name a file".to_owned()));
        }
        let kind = file.metadata().map_err(unreadable)?.file_type();
        if !kind.is_file() && !kind.is_dir() {
            file = spool(file, &name)?;
        }
        let start = file.stream_position().map_err(unreadable)?;
        let check = || {
            let mut reader = Reader::open(BufReader::with_capacity(CHUNK, &file))?;
            let mut are_files = Vec::new();
            for item in reader.manifest().items.clone() {
                let mounted = if item.project_source.is_some() { stored_entry() } else { ".".to_owned() };
                let mut is_file = false;
                reader.read_item([".", "."], |entry, _| {
                    is_file |= entry.path == mounted.as_bytes() && entry.kind == EntryType::Regular;
                    Ok(())
                })?;
                are_files.push(is_file);
            }
            let manifest = reader.finish()?;
            (&file).seek(SeekFrom::Start(start)).map_err(ArchiveError::Read)?;
            let reader = Reader::open(BufReader::with_capacity(CHUNK, file.try_clone().map_err(ArchiveError::Read)?))?;
            if *reader.manifest() != manifest {
                return Err(ArchiveError::Damaged("it has changed while it was read".to_owned()));
            }
            Ok(Self { name: name.clone(), manifest, are_files, reader, read_items: 0 })
        };
        check().map_err(|error| match error {
            ArchiveError::Read(error) => unreadable(error),
            ArchiveError::NotABackup => Error::Refused(format!(
                "cannot restore {name}: {error}. Decompress it first if it is compressed. A volume's export needs \
                 `rctl volume import`, and a cluster's backup `rctl cluster restore`"
            )),
            error => Error::Refused(format!("cannot restore {name}: {error}. Nothing was changed")),
        })
    }

    /// Writes the archive for the step's import. It ends only if the item's checksum is still right, so that the node
    /// refuses it otherwise. Steps must come in the order of their items.
    pub(super) fn send(&mut self, step: &Step, mut to: impl Write) -> Result<(), ArchiveError> {
        while self.read_items < step.index {
            self.reader.read_item([".", "."], |_, _| Ok(()))?;
            self.read_items += 1;
        }
        self.read_items += 1;
        let is_stored = self.manifest.items[step.index].project_source.is_some();
        let is_for_stored = matches!(step.destination, Destination::Volume { project_source: Some(_), .. });
        // A node adds the layout of a stored directory to a directory's files, but not to a single file.
        let from = if is_stored && !is_for_stored { stored_entry() } else { ".".to_owned() };
        let is_bare_file = step.is_file && !(is_stored && is_for_stored);
        let root = if is_bare_file { stored_entry() } else { ".".to_owned() };
        self.reader.read_item([&from, &root], |entry, content| copy_entry(entry, content, &mut to))?;
        if is_bare_file && is_for_stored {
            let size = EMPTY_MANIFEST.len() as u64;
            let entry = Entry { size, mode: 0o600, ..Entry::new(EntryType::Regular, STORED_MANIFEST) };
            copy_entry(&entry, &mut EMPTY_MANIFEST.as_bytes(), &mut to)?;
        }
        write::trailer(&mut to).map_err(ArchiveError::Write)
    }
}

fn stored_entry() -> String {
    format!("./{STORED_ENTRY}")
}

/// Copies a pipe to a file without a name, which is gone when rctl exits.
fn spool(mut input: impl Read, name: &str) -> Result<File, Error> {
    let directory = env::var_os("TMPDIR").map_or(DEFAULT_TEMPORARY_DIRECTORY.into(), PathBuf::from);
    let mut copy = || -> io::Result<File> {
        let mut file = tempfile::tempfile_in(&directory)?;
        io::copy(&mut input, &mut file)?;
        file.rewind()?;
        Ok(file)
    };
    let place = directory.display();
    copy().map_err(|error| Error::io(format!("cannot store {name} in {place} (TMPDIR selects another place)"), error))
}
