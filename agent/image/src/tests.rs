//! Tests of the store through its public interface. Archives are built here, byte by byte where they must be invalid.
//!
//! Unpacking sets owners and creates device nodes, so these tests run as root, like the agent.

mod build;
mod commit;
mod files;
mod hostile;
mod layers;
mod lifecycle;
mod p2p;
mod patch;
mod registry;
mod resume;
mod save;
mod script;
mod search;
mod tokens;

use std::{
    collections::BTreeMap,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use super::{ImageStore, RegistryConfig, digest::Digest, error::ImageError, limits::Limits};

/// A store in a directory of its own.
struct Fixture {
    store: ImageStore,
    dir: tempfile::TempDir,
}

impl Fixture {
    fn new() -> Self {
        Self::with_limits(Limits { download_outage: std::time::Duration::ZERO, ..Limits::default() })
    }

    fn with_limits(limits: Limits) -> Self {
        Self::with(limits, RegistryConfig::default())
    }

    fn with(limits: Limits, places: RegistryConfig) -> Self {
        assert!(nix::unistd::geteuid().is_root(), "these tests unpack images and need root");
        let dir = tempfile::tempdir().unwrap();
        // One level below, so that an escape by `..` would be seen.
        let store = ImageStore::open_with(&dir.path().join("outer/store"), limits, places, Box::new(|| Ok(Vec::new())))
            .unwrap();
        Self { store, dir }
    }

    fn root(&self) -> PathBuf {
        self.dir.path().join("outer/store")
    }

    /// Everything in and around the store.
    fn contents(&self) -> BTreeMap<PathBuf, String> {
        let mut found = BTreeMap::new();
        describe(self.dir.path(), Path::new(""), &mut found);
        found
    }

    /// Asserts that the archive is rejected and leaves nothing behind.
    async fn refuses(&self, archive: &[u8]) -> ImageError {
        let before = self.contents();
        let error = match self.store.load(archive).await {
            Ok(images) => {
                panic!("the archive was taken: {:?}", images.iter().map(|image| &image.names).collect::<Vec<_>>())
            }
            Err(error) => error,
        };
        assert_eq!(self.contents(), before, "a refused archive left something ({error})");
        error
    }
}

/// Records each file's type, mode, owner, and content digest or symlink target.
fn describe(root: &Path, relative: &Path, found: &mut BTreeMap<PathBuf, String>) {
    for entry in there(std::fs::read_dir(root.join(relative))).into_iter().flatten() {
        let name = relative.join(entry.unwrap().file_name());
        let path = root.join(&name);
        let Some(meta) = there(path.symlink_metadata()) else { continue };
        let mut text = format!("{:o} {}:{}", meta.mode(), meta.uid(), meta.gid());
        if meta.is_file() {
            let Some(bytes) = there(std::fs::read(&path)) else { continue };
            text.push_str(&format!(" {}", Digest::of(&bytes)));
        } else if meta.is_symlink() {
            let Some(target) = there(std::fs::read_link(&path)) else { continue };
            text.push_str(&format!(" -> {}", target.display()));
        } else if meta.is_dir() {
            describe(root, &name, found);
        }
        found.insert(name, text);
    }
}

/// Returns `None` if the file is gone, because the store may be cleaning up concurrently.
fn there<T>(read: std::io::Result<T>) -> Option<T> {
    match read {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
        read => Some(read.unwrap()),
    }
}
