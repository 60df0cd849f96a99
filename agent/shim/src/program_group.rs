//! The cgroups of a probe, hook or exec, and the order in which its processes end.
//!
//! The reaper must outlive every process that is killed. Otherwise the container's process 1 inherits them, and
//! PostgreSQL, for example, takes an unknown child that was killed for a crashed backend.

use std::io;

use roster_runtime::{
    cgroup::{CgroupDirs, JoinHandles},
    enter::Entered,
    error::{StartError, Step},
    sys::WaitStatus,
};

use crate::process;

#[derive(Debug)]
pub(crate) struct ProgramGroup {
    /// Below the container's cgroup.
    reaper: CgroupDirs,
    /// Below the reaper's cgroup, for the program and its descendants.
    program: CgroupDirs,
}

impl ProgramGroup {
    pub(crate) fn create(container: &CgroupDirs, name: &str) -> Result<Self, StartError> {
        let step = || "create a cgroup for the program".to_owned();
        let reaper = container.child(name).step(step)?;
        match reaper.child("program") {
            Ok(program) => Ok(Self { reaper, program }),
            Err(error) => {
                // The first error is the one to report, and the container's removal also removes this cgroup.
                let _ = without_container(&reaper).remove();
                Err(error).step(step)
            }
        }
    }

    pub(crate) fn reaper_handles(&self) -> Result<JoinHandles, StartError> {
        self.reaper.join_handles().step(|| "open the reaper's cgroup".to_owned())
    }

    pub(crate) fn program_handles(&self) -> Result<JoinHandles, StartError> {
        self.program.join_handles().step(|| "open the program's cgroup".to_owned())
    }

    /// Kills the program and its descendants, and waits until the reaper has reaped them. In a paused container, that
    /// takes until it is unpaused or stopped. Returns the program's status.
    pub(crate) fn kill(&self, entered: &Entered) -> Result<WaitStatus, StartError> {
        // Directly, because the program may not have joined its cgroup yet.
        process::kill(&entered.pidfd).step(|| "kill the program".to_owned())?;
        match without_container(&self.program).kill() {
            // On cgroup v1, frozen processes have the signal by now, but exit only when they are thawed.
            Err(error) if error.kind() == io::ErrorKind::TimedOut => {}
            killed => killed.step(|| "kill what the program started".to_owned())?,
        }
        entered.wait().step(|| "wait for the program".to_owned())
    }

    /// The cgroup with the reaper, the program and its descendants, and no other process of the container.
    pub(crate) fn cgroup(&self) -> CgroupDirs {
        without_container(&self.reaper)
    }
}

/// A child cgroup exists only in the first hierarchy. In the others, its directories are the container's.
fn without_container(child: &CgroupDirs) -> CgroupDirs {
    CgroupDirs(child.0[..1].to_vec())
}
