//! The mount points of the cgroup v1 controllers.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::OnceLock,
};

use cgroups_rs::hierarchies::{Mountinfo, UNIFIED_MOUNTPOINT, mountinfo_self};
use nix::sys::statfs::{CGROUP_SUPER_MAGIC, statfs};

use super::absent;
use crate::error::StartError;

/// Controllers that every container joins, if the kernel has them. pids is used for killing, so it is first and
/// required on every host; memory counts OOM kills.
pub(super) const ALWAYS: [&str; 3] = ["pids", "memory", "cpu"];
/// Optional controllers, in which a container may also have a cgroup.
pub(super) const MAYBE: [&str; 9] =
    [CPU_TIME, CPU_SET, BLOCKS, "devices", "hugetlb", "net_cls", "net_prio", "rdma", FREEZER];
/// Mounted together with cpu on most hosts.
pub(super) const CPU_TIME: &str = "cpuacct";
pub(super) const CPU_SET: &str = "cpuset";
pub(super) const BLOCKS: &str = "blkio";
pub(super) const FREEZER: &str = "freezer";

/// The mount point of each controller, looked up lazily because most containers use only a few. Several may share one.
#[derive(Debug)]
pub(super) struct Roots {
    known: [(&'static str, OnceLock<Option<PathBuf>>); ALWAYS.len() + MAYBE.len()],
    /// All mounts; read only if the controllers are not where systemd and other init systems put them, because a
    /// container host may have hundreds and this runs for every container.
    mounts: Option<Vec<Mountinfo>>,
}

impl Roots {
    pub(super) fn find() -> Result<Self, StartError> {
        let usual = Self::among(None);
        if ALWAYS.iter().all(|controller| usual.get(controller).is_some()) {
            return Ok(usual);
        }
        let mounted = Self::among(Some(mountinfo_self()));
        mounted.need(ALWAYS[0])?;
        Ok(mounted)
    }

    fn among(mounts: Option<Vec<Mountinfo>>) -> Self {
        let mut all = ALWAYS.into_iter().chain(MAYBE);
        let known = std::array::from_fn(|_| (all.next().expect("as many as there are"), OnceLock::new()));
        Self { known, mounts }
    }

    /// The controllers of [`ALWAYS`] that the host has.
    pub(super) fn always(&self) -> Vec<&'static str> {
        ALWAYS.into_iter().filter(|controller| self.get(controller).is_some()).collect()
    }

    pub(super) fn get(&self, controller: &str) -> Option<&Path> {
        let (_, root) = self.known.iter().find(|(name, _)| *name == controller)?;
        let find = || match &self.mounts {
            None => usual(controller),
            Some(mounts) => mounted(mounts, controller),
        };
        root.get_or_init(find).as_deref()
    }

    /// A cgroup's directory, if it exists.
    pub(super) fn group(&self, controller: &str, path: &Path) -> Option<PathBuf> {
        // Most cgroups do not exist. One syscall shows that, while finding the mount point takes more.
        let usual = || Path::new(UNIFIED_MOUNTPOINT).join(controller).join(path);
        if self.mounts.is_none() && !usual().exists() {
            return None;
        }
        Some(self.get(controller)?.join(path)).filter(|group| group.exists())
    }

    pub(super) fn need(&self, controller: &str) -> Result<&Path, StartError> {
        self.get(controller).ok_or_else(|| {
            let mount = format!(
                "it is not mounted: mount it (mount -t cgroup -o {controller} cgroup {UNIFIED_MOUNTPOINT}/{controller}), \
                 or leave out what needs it"
            );
            StartError::impossible(format!("using the cgroup controller {controller}"), absent::reason(controller, mount))
        })
    }
}

/// The usual mount point: a directory named after the controller, or a symlink of that name to a shared mount.
fn usual(controller: &str) -> Option<PathBuf> {
    let path = Path::new(UNIFIED_MOUNTPOINT).join(controller);
    let is_root = statfs(&path).is_ok_and(|there| there.filesystem_type() == CGROUP_SUPER_MAGIC);
    is_root.then(|| match fs::read_link(&path) {
        Ok(target) => Path::new(UNIFIED_MOUNTPOINT).join(target),
        Err(_) => path,
    })
}

fn mounted(mounts: &[Mountinfo], controller: &str) -> Option<PathBuf> {
    let mount = mounts.iter().find(|mount| mount.super_opts.iter().any(|option| option == controller))?;
    Some(mount.mount_point.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usual_place_is_where_the_mount_is() {
        let mounts = mountinfo_self();
        for controller in ALWAYS.into_iter().chain(MAYBE) {
            if let Some(usual) = usual(controller) {
                assert_eq!(Some(usual), mounted(&mounts, controller), "{controller}");
            }
        }
    }
}
