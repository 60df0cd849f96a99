//! Moves a container out of the caller's systemd service, on v1 and hybrid hosts.
//!
//! When a service stops, systemd kills the processes in its cgroup in systemd's own hierarchy: `name=systemd`, and on
//! hybrid hosts the unified one. On v2 a container leaves the service by joining its own cgroup; on v1 it would stay,
//! and be killed with the service that created it. One cgroup for all containers is enough, because no service has its
//! name.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use cgroups_rs::hierarchies::UNIFIED_MOUNTPOINT;

use super::{CgroupDirs, Hierarchies, JoinHandles, OWN_PARENT, Version, hierarchies::make};
use crate::error::{StartError, Step};

/// systemd's two hierarchies, relative to the directory in which all hierarchies are mounted.
const SYSTEMD_V1: &str = "systemd";
const SYSTEMD_V2: &str = "unified";

impl Hierarchies {
    /// Like [`CgroupDirs::join_handles`], for a process that must outlive the service that starts it.
    pub fn join_handles(&self, dirs: &CgroupDirs) -> Result<JoinHandles, StartError> {
        let mut cgroup_handles = dirs.join_handles().step(|| "open the container's cgroup".to_owned())?;
        if self.version() == Version::V1 {
            let own =
                fs::read_to_string("/proc/self/cgroup").step(|| "find the runtime's systemd service".to_owned())?;
            for (hierarchy, version) in in_service(&own) {
                let root = Path::new(UNIFIED_MOUNTPOINT).join(hierarchy);
                // A hierarchy that is hidden or mounted elsewhere does not belong to a running systemd.
                if root.join("cgroup.procs").exists() {
                    leave(&root, version, &mut cgroup_handles)?;
                }
            }
        }
        Ok(cgroup_handles)
    }
}

fn leave(root: &Path, version: Version, cgroup_handles: &mut JoinHandles) -> Result<(), StartError> {
    let group: PathBuf = root.join(OWN_PARENT.trim_start_matches('/'));
    make(&group, &mut Vec::new())?;
    let opened: io::Result<()> = match version {
        Version::V1 => cgroup_handles.open_v1(&group),
        Version::V2 => cgroup_handles.open_v2(&group),
    };
    opened.step(|| "leave the caller's systemd service".to_owned())
}

/// The hierarchies in which a process with this `/proc/PID/cgroup` is in a cgroup that systemd may kill.
fn in_service(own: &str) -> Vec<(&'static str, Version)> {
    let is_in = |line: &str| match line.split_once(':')?.1.split_once(':')? {
        (_, "/" | OWN_PARENT) => None,
        ("name=systemd", _) => Some((SYSTEMD_V1, Version::V1)),
        ("", _) => Some((SYSTEMD_V2, Version::V2)),
        _ => None,
    };
    own.lines().filter_map(is_in).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_in_a_service_leaves_it() {
        let own =
            "12:pids:/system.slice/ci.service\n1:name=systemd:/system.slice/ci.service\n0::/system.slice/ci.service\n";
        assert_eq!(in_service(own), [(SYSTEMD_V1, Version::V1), (SYSTEMD_V2, Version::V2)]);
        assert_eq!(in_service("5:cpu:/x\n1:name=systemd:/\n0::/roster-runtime\n"), []);
    }
}
