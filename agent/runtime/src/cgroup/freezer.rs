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
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use super::{
    CgroupDirs, Hierarchies,
    dirs::if_present,
    hierarchies::{Layout, below_root, make},
    roots::FREEZER,
};
use crate::error::{StartError, Step};

const MAX_POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Hierarchies {
    /// Returns when all processes are frozen. If that takes longer than the timeout `patience`, thaws them all.
    pub fn freeze(&self, path: &Path, patience: Duration) -> Result<(), StartError> {
        let home = CgroupDirs(vec![self.home(path)?]);
        let freezer = self.freezer(path)?;
        if let Freezer::V1(dir) = &freezer {
            make(dir, &mut Vec::new())?;
        }
        let frozen = freezer.freeze(&home, patience);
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
        let (file, value) = freezer.frozen_ancestor().switch(false);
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
        let is_told = |dir: &&Path| fs::read_to_string(dir.join("cgroup.freeze")).is_ok_and(|told| told.trim() == "1");
        match self {
            Freezer::V2(dir) => Freezer::V2(dir.ancestors().find(is_told).unwrap_or(&dir).to_owned()),
            Freezer::V1(dir) => Freezer::V1(dir),
        }
    }

    fn freeze(&self, home: &CgroupDirs, patience: Duration) -> io::Result<()> {
        let deadline = Instant::now() + patience;
        let mut pause = Duration::from_micros(50);
        loop {
            match self {
                // On every attempt: a process may have joined through handles opened before the freezer existed.
                Freezer::V1(dir) => home.move_all_into(dir, deadline)?,
                Freezer::V2(_) => {}
            }
            let (file, value) = self.switch(true);
            fs::write(file, value)?;
            if self.is_frozen()? && self.has_all(home)? {
                return Ok(());
            }
            if Instant::now() > deadline {
                let text = format!("could not pause all processes within {patience:?}; they are running again");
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

    /// The file that freezes or thaws the cgroup, and the value to write.
    fn switch(&self, frozen: bool) -> (PathBuf, &'static str) {
        match self {
            Freezer::V1(dir) => (dir.join("freezer.state"), if frozen { "FROZEN" } else { "THAWED" }),
            Freezer::V2(dir) => (dir.join("cgroup.freeze"), if frozen { "1" } else { "0" }),
        }
    }

    fn thaw(&self) -> io::Result<()> {
        let (file, value) = self.switch(false);
        // Do not create a missing file: the kernel would reject that with a less clear error.
        if_present(
            fs::OpenOptions::new().write(true).open(file).and_then(|mut file| file.write_all(value.as_bytes())),
        )?;
        Ok(())
    }

    fn is_frozen(&self) -> io::Result<bool> {
        // While freezing is in progress, v1 reports FREEZING and v2 still reports `frozen 0`.
        let (file, line) = match self {
            Freezer::V1(dir) => (dir.join("freezer.state"), "FROZEN"),
            Freezer::V2(dir) => (dir.join("cgroup.events"), "frozen 1"),
        };
        let text = if_present(fs::read_to_string(file))?.unwrap_or_default();
        Ok(text.lines().any(|there| there == line))
    }
}
