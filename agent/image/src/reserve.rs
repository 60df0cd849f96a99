//! A 1 MiB ballast file, deleted while images are removed. The new index must be written before any space is freed, and
//! that must work on a completely full disk.

use std::{fs, io};

use nix::fcntl::posix_fallocate;

use super::{error::ImageError, store::Store};

const BYTES: i64 = 1 << 20;

impl Store {
    /// Runs `remove` with the ballast file deleted, then recreates the file.
    pub(super) fn freeing<T>(&self, remove: impl FnOnce() -> Result<T, ImageError>) -> Result<T, ImageError> {
        let path = self.reserve_path();
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(ImageError::io("remove", &path, error));
            }
            _ => {}
        }
        let removed = remove();
        self.keep_reserve();
        removed
    }

    /// Creates the ballast file, if there is space.
    pub(super) fn keep_reserve(&self) {
        let path = self.reserve_path();
        // Written zeros would take almost no space on btrfs with compression.
        let allocated = fs::File::create(&path).and_then(|file| Ok(posix_fallocate(&file, 0, BYTES)?));
        if let Err(error) = allocated {
            tracing::warn!(path = %path.display(), %error, "cannot reserve space for removing images on a full disk");
        }
    }
}
