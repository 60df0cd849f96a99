//! Measures the memory and the processes that a host's containers may use together, and keeps processes for the host.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use nix::sys::sysinfo::sysinfo;

use super::Containers;
use crate::{
    RuntimeError,
    linux::{bundle::Budget, failure::failed},
};

/// The share of the kernel's process limit that all containers may use together.
const PROCESS_PERCENT: u64 = 75;

impl Containers {
    /// Includes the limits that an administrator has set on a cgroup above the containers.
    pub(super) fn budget(&self) -> Result<Budget, RuntimeError> {
        let unknown = |error: io::Error| failed("read the host's limits".to_owned(), error);
        let mut memory = sysinfo().map_err(|errno| unknown(errno.into()))?.ram_total();
        let mut processes = max_processes().map_err(unknown)?;
        for cgroup in self.ancestor_cgroups().map_err(unknown)? {
            memory = memory.min(read_limit(&cgroup.join(self.memory_limit_file())).map_err(unknown)?);
            processes = processes.min(read_limit(&cgroup.join("pids.max")).map_err(unknown)?);
        }
        // With cgroup v1, the runtime requires the pids controller anyway.
        let can_limit = !self.hierarchies.is_v2()
            || fs::read_to_string("/sys/fs/cgroup/cgroup.controllers").map_err(unknown)?.contains("pids");
        Ok(Budget {
            memory,
            processes: can_limit.then_some(processes),
            agent_oom_score: own_oom_score().map_err(unknown)?,
        })
    }

    /// The cgroups above the containers, in all hierarchies.
    pub(super) fn ancestor_cgroups(&self) -> io::Result<Vec<PathBuf>> {
        let parents = self.hierarchies.dirs(&self.parent()).map_err(io::Error::other)?.0;
        let ancestors = parents.iter().flat_map(|parent| parent.ancestors());
        Ok(ancestors.filter(|path| path.starts_with("/sys/fs/cgroup")).map(Path::to_owned).collect())
    }

    pub(super) fn memory_limit_file(&self) -> &'static str {
        if self.hierarchies.is_v2() { "memory.max" } else { "memory.limit_in_bytes" }
    }

    /// Limits the parent cgroup, which exists once a container has started. Otherwise several containers that each
    /// stay within their own limit could leave the daemons unable to start a thread.
    pub(super) fn limit_total_processes(&self) -> io::Result<()> {
        for directory in self.hierarchies.dirs(&self.parent()).map_err(io::Error::other)?.0 {
            let file = directory.join("pids.max");
            if file.try_exists()? && read_limit(&file)? == u64::MAX {
                fs::write(file, max_processes()?.to_string())?;
            }
        }
        Ok(())
    }
}

fn own_oom_score() -> io::Result<i32> {
    fs::read_to_string("/proc/self/oom_score_adj")?.trim().parse().map_err(io::Error::other)
}

fn max_processes() -> io::Result<u64> {
    let kernel = Path::new("/proc/sys/kernel");
    let limit = read_limit(&kernel.join("threads-max"))?.min(read_limit(&kernel.join("pid_max"))?);
    Ok(limit / 100 * PROCESS_PERCENT)
}

/// Returns `u64::MAX` if there is no limit.
pub(super) fn read_limit(path: &Path) -> io::Result<u64> {
    match fs::read_to_string(path) {
        Ok(text) if text.trim() == "max" => Ok(u64::MAX),
        Ok(text) => text.trim().parse().map_err(io::Error::other),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(u64::MAX),
        Err(error) => Err(error),
    }
}
