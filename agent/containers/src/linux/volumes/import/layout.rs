//! Moves an extracted archive's files to where the volume's containers see them.
//!
//! A project directory and its exports have the files below [`STORED_ENTRY`], beside the manifest. Other volumes and
//! archives have them in their root directory.
//!
//! The archive has been extracted to `staging/files`. For an archive with the file `a`, the two conversions are:
//!
//! ```text
//!                       before                        after
//! a project's export    staging/files/files/a         staging/files/a
//! into a plain volume   staging/files/sent.json       staging/original/sent.json
//!
//! a plain archive into  staging/files/a               staging/files/files/a
//! a project directory                                 staging/files/sent.json
//! ```

use std::{
    fs::{self, File},
    io::{self, Write},
    path::Path,
};

use nix::{
    fcntl::renameat,
    sys::stat::{Mode, mkdirat},
};
use roster_archive::{exact::Staged, fd};
use roster_model::spec::sent_files::{EMPTY_MANIFEST, STORED_ENTRY};
use roster_project_files::{
    remote::REPLACED,
    stored::{INCOMING, MANIFEST},
};

use super::{FILES, ImportMode};
use crate::linux::volumes::replace;

/// The archive's root directory in the staging directory, while another one takes its place.
const ORIGINAL: &str = "original";

/// The layout of the volume that is imported into.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImportLayout {
    Plain,
    Project,
}

/// `staging` has the extracted archive as [`FILES`]. `volume` need not exist.
pub(in crate::linux::volumes) fn convert(
    staged: Staged,
    staging: &File,
    layout: Option<ImportLayout>,
    volume: &Path,
    mode: &ImportMode,
) -> io::Result<Staged> {
    let root = fd::open_dir_at(staging, FILES.as_ref())?;
    let has_directory = fd::stat_at(&root, STORED_ENTRY.as_ref())?.is_some_and(|stat| fd::is_dir(&stat));
    match (layout, is_project_export(&root)?) {
        // The export of a single file does not have that file's name, so it stays as it is.
        (Some(ImportLayout::Plain), true) if has_directory => {
            // The inner directory takes the place of the archive's root.
            renameat(staging, FILES, staging, ORIGINAL)?;
            renameat(&root, STORED_ENTRY, staging, FILES)?;
            let inner = fd::open_dir_at(staging, FILES.as_ref())?;
            staged.relocate(inner, STORED_ENTRY.as_ref(), "".as_ref()).map_err(io::Error::other)
        }
        (Some(ImportLayout::Project), false) => {
            let mounted = volume.join(STORED_ENTRY);
            match fs::symlink_metadata(&mounted) {
                Ok(metadata) if metadata.is_dir() => replace::inherit_permissions(&mounted, &root)?,
                Ok(_) => return Err(io::Error::other("it stores a single file of a project; `rctl cp` replaces that")),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
            // The archive's root becomes the inner directory of a new root.
            renameat(staging, FILES, staging, ORIGINAL)?;
            mkdirat(staging, FILES, Mode::from_bits_truncate(0o755))?;
            let outer = fd::open_dir_at(staging, FILES.as_ref())?;
            renameat(staging, ORIGINAL, &outer, STORED_ENTRY)?;
            // Without a manifest, the volume's exports would look like plain archives.
            if *mode == ImportMode::Replace || !volume.join(MANIFEST).exists() {
                File::create_new(fd::proc_path(&outer).join(MANIFEST))?.write_all(EMPTY_MANIFEST.as_bytes())?;
            }
            staged.relocate(outer, "".as_ref(), STORED_ENTRY.as_ref()).map_err(io::Error::other)
        }
        _ => Ok(staged),
    }
}

fn is_project_export(root: &File) -> io::Result<bool> {
    let mut required = 0;
    for name in fd::names(root)? {
        match name?.to_str() {
            Some(STORED_ENTRY | MANIFEST) => required += 1,
            Some(INCOMING | REPLACED) => {}
            _ => return Ok(false),
        }
    }
    Ok(required == 2)
}
