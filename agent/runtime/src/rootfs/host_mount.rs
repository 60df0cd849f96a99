//! The root of a container without its own mount namespace: a clone of its directory's mount, attached to that
//! directory on the host. All of the container's mounts are below it and are removed with it.
//!
//! It is identified by its mount id, which must be recorded before it is attached, so that cleanup never unmounts
//! another mount at the same path.

use std::{
    fs, io,
    os::fd::{AsFd, AsRawFd, OwnedFd},
    path::{Path, PathBuf},
};

use nix::mount::{MntFlags, umount2};
use oci_spec::runtime::Spec;
use serde::{Deserialize, Serialize};

use super::{pivot_root::mount_point, sources};
use crate::{
    error::{StartError, Step},
    sys,
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostMount {
    path: PathBuf,
    /// The mount id: the first field in mountinfo.
    id: u64,
}

/// A root mount that is not attached yet.
#[derive(Debug)]
pub struct Prepared {
    pub mount: HostMount,
    tree: OwnedFd,
}

impl HostMount {
    pub fn prepare(spec: &Spec, bundle: &Path) -> Result<Prepared, StartError> {
        if sources::root_mount(spec).is_some() {
            let reason = "it needs a mount namespace of the container's own";
            return Err(StartError::impossible("the mount on /", reason));
        }
        let tree = sources::root_tree(spec, bundle)?;
        let id = mount_id(&tree).step(|| "inspect the root file system's cloned mount".to_owned())?;
        Ok(Prepared { mount: Self { path: sources::root_path(spec, bundle)?, id }, tree })
    }

    /// Unmounts it with all submounts. Succeeds if it is gone or was never attached.
    pub fn remove(&self) -> io::Result<()> {
        let text = fs::read("/proc/self/mountinfo")?;
        let id = format!("{} ", self.id);
        let is_it = |line: &[u8]| line.starts_with(id.as_bytes()) && mount_point(line).as_deref() == Some(&*self.path);
        if !text.split(|byte| *byte == b'\n').any(is_it) {
            return Ok(());
        }
        let top = sources::root_directory(&self.path).map_err(io::Error::other)?;
        if mount_id(&top)? != self.id {
            return Err(io::Error::other("something else is mounted over the container's root"));
        }
        let flags = MntFlags::MNT_DETACH;
        Ok(umount2(&*format!("/proc/self/fd/{}", top.as_raw_fd()), flags)?)
    }
}

impl Prepared {
    pub fn attach(self) -> Result<(), StartError> {
        let path = &self.mount.path;
        let step = || format!("mount the root file system {}", path.display());
        sys::attach_mount(&self.tree, sources::root_directory(path)?).step(step)
    }
}

/// proc_pid_fdinfo(5).
fn mount_id(fd: impl AsFd) -> io::Result<u64> {
    let text = fs::read_to_string(format!("/proc/self/fdinfo/{}", fd.as_fd().as_raw_fd()))?;
    let id = text.lines().find_map(|line| line.strip_prefix("mnt_id:")?.trim().parse().ok());
    id.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "cannot parse fdinfo"))
}
