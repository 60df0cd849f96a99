//! Empties an anonymous volume that only has the files of an earlier image, so that it gets those of the present one.
//! Compose files use such volumes to keep a directory of the image, such as `node_modules`, visible below a bind mount.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use sha2::{Digest, Sha256};

use super::{mounts_of, replace::inherit_permissions, written};
use crate::linux::disk::private_dir;

/// Identifies the image that the volume's files came from.
const RECORD: &str = "image";
const OUTDATED: &str = "outdated";

pub(super) fn record_image(home: &Path, layers: &[PathBuf]) -> io::Result<()> {
    fs::write(home.join(RECORD), image_id(layers))
}

pub(super) fn empty_if_outdated(home: &Path, layers: &[PathBuf]) -> io::Result<()> {
    let (data, outdated) = (home.join("data"), home.join(OUTDATED));
    if outdated.exists() {
        fs::remove_dir_all(&outdated)?;
    }
    let is_current = fs::read_to_string(home.join(RECORD)).is_ok_and(|recorded| recorded == image_id(layers));
    // With `order: start-first`, the earlier container may yet write to it.
    if is_current || !written::has_only_initial_files(home) || mounts_of::container_with(&data)?.is_some() {
        return Ok(());
    }
    // An exchange, because a half-deleted volume would count as written.
    private_dir(&outdated)?;
    inherit_permissions(&data, &File::open(&outdated)?)?;
    renameat2(AT_FDCWD, &outdated, AT_FDCWD, &data, RenameFlags::RENAME_EXCHANGE)?;
    written::record_initial_files(home)?;
    fs::remove_dir_all(&outdated)
}

/// A layer's directory is named after its content and that of the layers below it.
fn image_id(layers: &[PathBuf]) -> String {
    let mut hash = Sha256::new();
    layers.iter().for_each(|layer| hash.update(layer.as_os_str().as_encoded_bytes()));
    hex::encode(hash.finalize())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unwritten_files_of_another_image_are_removed() {
        let is_emptied = |image: &str, is_written: bool| {
            let home = tempfile::tempdir().unwrap();
            let data = home.path().join("data");
            fs::create_dir(&data).unwrap();
            fs::write(data.join("module"), "from the image").unwrap();
            written::record_initial_files(home.path()).unwrap();
            record_image(home.path(), &["first".into()]).unwrap();
            if is_written {
                fs::write(data.join("cache"), "").unwrap();
            }
            empty_if_outdated(home.path(), &[image.into()]).unwrap();
            fs::read_dir(data).unwrap().next().is_none()
        };
        assert!(is_emptied("second", false));
        assert!(!is_emptied("first", false));
        assert!(!is_emptied("second", true));
    }
}
