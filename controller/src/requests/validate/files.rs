//! Secrets and configs of a stack.

use std::path::Path;

use roster_model::spec::{FileMount, FileSource, MAX_FILE, StackSpec};

use super::{MAX_PATH, Problems, brief};

/// Permission bits.
const MAX_MODE: u32 = 0o7777;

impl Problems {
    pub(super) fn files(&mut self, stack: &StackSpec) {
        self.count("secrets and configs", stack.files.len());
        for (id, source) in &stack.files {
            let is_too_large = matches!(source, FileSource::Open(content) if content.0.len() > MAX_FILE);
            self.require(!is_too_large, &id.to_string(), || {
                format!("is larger than {} MiB, which is the most a secret or config can have", MAX_FILE >> 20)
            });
        }
    }

    pub(super) fn file_mounts(&mut self, at: &str, mounts: &[FileMount]) {
        self.count(at, mounts.len());
        for mount in mounts {
            let at = format!("{at}.{}", mount.file.name);
            self.require(mount.mode <= MAX_MODE, &at, || format!("the mode {:o} is above 07777", mount.mode));
            self.require(is_place(&mount.target), &at, || {
                format!("{:?} is not a valid target path in a container", brief(&mount.target.to_string_lossy()))
            });
        }
    }
}

fn is_place(path: &Path) -> bool {
    let text = path.to_string_lossy();
    let is_plain = !text.split('/').any(|part| part == "..") && !text.contains('\0') && text.len() <= MAX_PATH;
    path.is_absolute() && is_plain && path.file_name().is_some() && !path.starts_with("/proc")
}
