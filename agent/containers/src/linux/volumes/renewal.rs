//! Empties an anonymous volume that only has the files of an earlier image, so that it gets those of the present one.
//! Compose files use such volumes to keep a directory of the image, such as `node_modules`, visible below a bind mount.
//!
//! For example, a replica's volume at `/app/node_modules` was filled from `app:1`, and the replica now starts with
//! `app:2`. If no container has written to the volume or still has it mounted, it is emptied. Otherwise it keeps its
//! files.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use sha2::{Digest, Sha256};

use super::{mounts_of, replace::inherit_permissions, written};
use crate::linux::disk::private_dir;

/// The file beside `data` with two digests: that of the image which filled the volume, and that of its files' paths.
const RECORD: &str = "image";
/// The directory beside `data` in which the earlier image's files are deleted.
const OUTDATED: &str = "outdated";

pub(super) fn record_image(home: &Path, layers: &[PathBuf]) -> io::Result<()> {
    fs::write(home.join(RECORD), format!("{} {}", image_id(layers), paths_digest(&home.join("data"))?))
}

pub(super) fn empty_if_outdated(home: &Path, layers: &[PathBuf]) -> io::Result<()> {
    let (data, outdated) = (home.join("data"), home.join(OUTDATED));
    if outdated.exists() {
        fs::remove_dir_all(&outdated)?;
    }
    let record = match fs::read_to_string(home.join(RECORD)) {
        // A release that wrote no record has filled the volume, perhaps from the present image, so it keeps its files.
        Err(error) if error.kind() == io::ErrorKind::NotFound && written::has_only_initial_files(home) => {
            return record_image(home, layers);
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        record => record?,
    };
    let (image, paths) = record.split_once(' ').unwrap_or_default();
    if image == image_id(layers) || !written::has_only_initial_files(home) || paths_digest(&data)? != paths {
        return Ok(());
    }
    // With `order: start-first`, the earlier container may yet write to it.
    if mounts_of::container_with(&data)?.is_some() {
        return Ok(());
    }
    // `data` is exchanged for an empty directory in one step. If its files were deleted in place, a crash could leave
    // some of them, and the volume would then count as written to.
    private_dir(&outdated)?;
    inherit_permissions(&data, &File::open(&outdated)?)?;
    renameat2(AT_FDCWD, &outdated, AT_FDCWD, &data, RenameFlags::RENAME_EXCHANGE)?;
    written::record_initial_files(home)?;
    fs::remove_dir_all(&outdated)
}

/// The digest of the paths of all files and symlinks. It changes when a container moves a file to another directory,
/// which [`written`] does not notice.
fn paths_digest(data: &Path) -> io::Result<String> {
    let (mut files, mut directories) = (BTreeSet::new(), vec![PathBuf::new()]);
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(data.join(&directory))? {
            let entry = entry?;
            let (path, kind) = (directory.join(entry.file_name()), entry.file_type()?);
            if kind.is_dir() {
                directories.push(path);
            } else if kind.is_file() || kind.is_symlink() {
                files.insert(path);
            }
        }
    }
    Ok(digest(&files))
}

fn digest<'a>(paths: impl IntoIterator<Item = &'a PathBuf>) -> String {
    let mut hash = Sha256::new();
    paths.into_iter().for_each(|path| hash.update([path.as_os_str().as_encoded_bytes(), b"\0"].concat()));
    hex::encode(hash.finalize())
}

/// A layer's directory is named after its content and that of the layers below it.
fn image_id(layers: &[PathBuf]) -> String {
    digest(layers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unwritten_files_of_another_image_are_removed() {
        let is_emptied = |image: &str, change: fn(&Path) -> io::Result<()>| {
            let home = tempfile::tempdir().unwrap();
            let data = home.path().join("data");
            fs::create_dir(&data).unwrap();
            fs::write(data.join("module"), "from the image").unwrap();
            written::record_initial_files(home.path()).unwrap();
            record_image(home.path(), &["first".into()]).unwrap();
            change(&data).unwrap();
            empty_if_outdated(home.path(), &[image.into()]).unwrap();
            fs::read_dir(data).unwrap().next().is_none()
        };
        assert!(is_emptied("second", |_| Ok(())));
        assert!(!is_emptied("first", |_| Ok(())));
        assert!(!is_emptied("second", |data| fs::write(data.join("cache"), "")));
        assert!(!is_emptied("second", |data| {
            fs::create_dir(data.join("done"))?;
            fs::rename(data.join("module"), data.join("done/module"))
        }));
        assert!(!is_emptied("second", |data| fs::remove_file(data.with_file_name(RECORD))));
    }
}
