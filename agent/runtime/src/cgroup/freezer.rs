//! The cgroup freezer: pauses and resumes all of a container's processes at once.
//!
//! v2 can freeze any cgroup. v1 has a separate freezer hierarchy, in which a container gets a cgroup only when it is
//! first frozen, because most never are. That cgroup stays until the container's others are removed:
//! [`Hierarchies::dirs`] includes it from then on, also for processes that join.
//!
//! SIGKILL kills frozen processes immediately on v2; on v1 only when they are thawed, which [`CgroupDirs::kill`] does.
//!
//! Sources: the kernel's Documentation/admin-guide/cgroup-v1/freezer-subsystem.rst and cgroup-v2.rst.

use std::{
    fs, io,
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use cgroups_rs::freezer::{FreezerController, FreezerState};

use super::{
    CgroupDirs, Hierarchies,
    dirs::{if_present, io_error},
    hierarchies::{Layout, below_root, make},
    roots::FREEZER,
};
use crate::error::{StartError, Step};

const MAX_POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Hierarchies {
    /// Returns when all processes are frozen. If that takes longer than the timeout `timeout`, thaws them all.
    pub fn freeze(&self, path: &Path, timeout: Duration) -> Result<(), StartError> {
        let home = CgroupDirs(vec![self.home(path)?]);
        let freezer = self.freezer(path)?;
        if let Freezer::V1(dir) = &freezer {
            make(dir, &mut Vec::new())?;
        }
        let frozen = freezer.freeze(&home, timeout);
        if frozen.is_err() {
            freezer.thaw().step(|| format!("thaw {}", freezer.dir().display()))?;
        }
        frozen.step(|| format!("freeze {}", freezer.dir().display()))
    }

    /// Does nothing if the container is not frozen or is gone.
    pub fn thaw(&self, path: &Path) -> Result<(), StartError> {
        let freezer = self.freezer(path)?;
        freezer.thaw().step(|| format!("thaw {}", freezer.dir().display()))
    }

    pub fn is_frozen(&self, path: &Path) -> Result<bool, StartError> {
        let freezer = self.freezer(path)?;
        freezer.is_frozen().step(|| format!("check whether {} is frozen", freezer.dir().display()))
    }

    /// Rejects a frozen cgroup, because a container would never start in it.
    pub(super) fn refuse_frozen(&self, path: &Path) -> Result<(), StartError> {
        let freezer = match &self.layout {
            Layout::V2(root) => Freezer::V2(root.join(path)),
            Layout::V1(roots) => match roots.group(FREEZER, path) {
                Some(dir) => Freezer::V1(dir),
                None => return Ok(()),
            },
        };
        if !freezer.is_frozen().step(|| format!("check whether {} is frozen", freezer.dir().display()))? {
            return Ok(());
        }
        let what = format!("using the cgroup {}", freezer.dir().display());
        let (file, value) = match freezer.frozen_ancestor() {
            Freezer::V1(dir) => (dir.join("freezer.state"), "THAWED"),
            Freezer::V2(dir) => (dir.join("cgroup.freeze"), "0"),
        };
        let reason = format!("it is frozen: thaw it (echo {value} > {}), or choose another cgroup", file.display());
        Err(StartError::impossible(what, reason))
    }

    fn freezer(&self, path: &Path) -> Result<Freezer, StartError> {
        let path = below_root(path)?;
        Ok(match &self.layout {
            Layout::V2(root) => Freezer::V2(root.join(path)),
            Layout::V1(roots) => Freezer::V1(roots.need(FREEZER)?.join(path)),
        })
    }
}

/// The cgroup directory through which a container is frozen.
enum Freezer {
    V1(PathBuf),
    V2(PathBuf),
}

impl Freezer {
    fn dir(&self) -> &Path {
        match self {
            Freezer::V1(dir) | Freezer::V2(dir) => dir,
        }
    }

    /// The cgroup on which the freeze was requested: on v2 its descendants are frozen too.
    fn frozen_ancestor(self) -> Self {
        let is_requested =
            |dir: &&Path| matches!(FreezerController::new(dir.to_path_buf(), true).state(), Ok(FreezerState::Frozen));
        match self {
            Freezer::V2(dir) => Freezer::V2(dir.ancestors().find(is_requested).unwrap_or(&dir).to_owned()),
            Freezer::V1(dir) => Freezer::V1(dir),
        }
    }

    fn freeze(&self, home: &CgroupDirs, timeout: Duration) -> io::Result<()> {
        let deadline = Instant::now() + timeout;
        let mut pause = Duration::from_micros(50);
        loop {
            match self {
                // On every attempt: a process may have joined through handles opened before the freezer existed.
                Freezer::V1(dir) => home.move_all_into(dir, deadline)?,
                Freezer::V2(_) => {}
            }
            self.controller().freeze().map_err(io_error)?;
            if self.is_frozen()? && self.has_all(home)? {
                return Ok(());
            }
            if Instant::now() > deadline {
                let text = format!("could not pause all processes within {timeout:?}; they are running again");
                return Err(io::Error::new(io::ErrorKind::TimedOut, text));
            }
            thread::sleep(pause);
            pause = (pause * 2).min(MAX_POLL_INTERVAL);
        }
    }

    fn has_all(&self, home: &CgroupDirs) -> io::Result<bool> {
        match self {
            Freezer::V1(dir) => Ok(home.missing_from(dir)?.is_empty()),
            Freezer::V2(_) => Ok(true),
        }
    }

    fn controller(&self) -> FreezerController {
        FreezerController::new(self.dir().to_owned(), matches!(self, Freezer::V2(_)))
    }

    fn thaw(&self) -> io::Result<()> {
        if_present(self.controller().thaw().map_err(io_error)).map(drop)
    }

    /// False while freezing is still in progress.
    fn is_frozen(&self) -> io::Result<bool> {
        match self {
            Freezer::V1(_) => {
                Ok(matches!(if_present(self.controller().state().map_err(io_error))?, Some(FreezerState::Frozen)))
            }
            // cgroups-rs reads only the request, `cgroup.freeze`.
            Freezer::V2(dir) => {
                let events = if_present(fs::read_to_string(dir.join("cgroup.events")))?.unwrap_or_default();
                Ok(events.lines().any(|line| line == "frozen 1"))
            }
        }
    }
}
