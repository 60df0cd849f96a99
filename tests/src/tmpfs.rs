//! A small disk for one directory of a host.

use std::{
    fs,
    path::{Path, PathBuf},
};

use nix::mount::{MntFlags, MsFlags, mount, umount2};

/// A tmpfs over a directory, unmounted on drop.
#[derive(Debug)]
pub struct SmallDirectory(PathBuf);

impl SmallDirectory {
    #[track_caller]
    pub fn mount(path: &Path, size: &str) -> Self {
        fs::create_dir_all(path).expect("the directory can be created");
        let options = format!("size={size},mode=0700");
        mount(Some("tmpfs"), path, Some("tmpfs"), MsFlags::empty(), Some(&*options)).expect("root may mount");
        Self(path.to_owned())
    }
}

impl Drop for SmallDirectory {
    fn drop(&mut self) {
        if let Err(error) = umount2(&self.0, MntFlags::MNT_DETACH) {
            eprintln!("left over: {}: {error}", self.0.display());
        }
    }
}
