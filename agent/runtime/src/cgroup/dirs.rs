//! A container's cgroups as plain directories: join, monitor, kill and remove.
//!
//! Works the same on v1, hybrid and v2, with plain file operations, for callers that know only a cgroup's directories
//! and not the hierarchies' mount points. [`super::Hierarchies`] creates cgroups and sets limits.
//!
//! On v1 a single-threaded process joins by writing `0` to `tasks`, because moving it from outside through
//! `cgroup.procs` waits for a kernel grace period (milliseconds). On v2 it is cloned into its cgroup.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write},
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use nix::{sys::signal, unistd::Pid};

use crate::rootfs::Hierarchy;

/// Timeout for processes to exit after SIGKILL.
const KILL_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum interval between polls of a cgroup that is not empty yet.
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A v1 memory limit above this means unlimited: the kernel rounds that value down to whole pages.
const NO_LIMIT: u64 = i64::MAX as u64 - 65536;

/// The cgroup directories of one container, one per hierarchy; a single one on v2.
///
/// The first is used for killing, so it is joined before the others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CgroupDirs(pub Vec<PathBuf>);

/// The kernel's out-of-memory (OOM) counters for a cgroup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OutOfMemory {
    /// Processes killed.
    pub kills: u64,
    /// The memory limit in bytes; `None` if the cgroup has no limit of its own.
    pub limit: Option<u64>,
}

/// Open file descriptors with which a process joins its cgroups, even after its view of the file system has changed.
#[derive(Debug, Default)]
pub struct JoinHandles {
    /// cgroup v1: `tasks` files, which the process writes to itself.
    pub(super) tasks: Vec<(PathBuf, File)>,
    /// cgroup v2: the directory passed to clone3.
    pub(super) directory: Option<OwnedFd>,
}

impl CgroupDirs {
    pub fn is_v2(&self) -> bool {
        self.0.first().is_some_and(|dir| dir.join("cgroup.controllers").exists())
    }

    pub fn join_handles(&self) -> io::Result<JoinHandles> {
        let mut cgroup_handles = JoinHandles::default();
        if self.is_v2() {
            cgroup_handles.open_v2(&self.0[0])?;
        } else {
            self.0.iter().try_for_each(|dir| cgroup_handles.open_v1(dir))?;
        }
        Ok(cgroup_handles)
    }

    /// The cgroups for an additional process next to the container's init process. On v2 a cgroup that enables
    /// controllers for its children cannot hold processes, so a container that creates child cgroups has its init in
    /// one of them. The original cgroup may also have been removed after its processes were moved elsewhere.
    pub fn beside(&self, first: u32) -> io::Result<Self> {
        let group = &self.0[0];
        let handed = group.join("cgroup.subtree_control");
        let root = root_of(group).filter(|root| root.join("cgroup.controllers").exists());
        let handed_down = if_present(fs::read_to_string(&handed)).map_err(|e| at(&handed, e))?;
        if root.is_none() || handed_down.is_some_and(|names| names.trim().is_empty()) {
            return Ok(self.clone());
        }
        // If init has exited there is nothing to read, and no process can join it anyway.
        let text = fs::read_to_string(format!("/proc/{first}/cgroup")).unwrap_or_default();
        let own = text.lines().find_map(|line| line.strip_prefix("0::/"));
        let home = root.zip(own).map(|(root, own)| root.join(own));
        Ok(Self(vec![home.unwrap_or_else(|| group.clone())]))
    }

    /// The hierarchies and cgroups to mount inside the container.
    pub(crate) fn hierarchies(&self) -> Vec<Hierarchy> {
        let is_v2 = self.is_v2();
        let of = |group: &PathBuf| {
            let mount_point = root_of(group)?;
            let name = if is_v2 { String::new() } else { mount_point.file_name()?.to_string_lossy().into_owned() };
            Some(Hierarchy { name, mount_point: mount_point.to_owned(), group: group.clone() })
        };
        self.0.iter().filter_map(of).collect()
    }

    /// Creates a child of the first cgroup, so that its processes can be killed separately from the rest.
    pub fn child(&self, name: &str) -> io::Result<Self> {
        let dir = self.0[0].join(name);
        fs::create_dir(&dir).map_err(|e| at(&dir, e))?;
        if let Err(error) = make_usable(&dir) {
            // Remove the unusable cgroup here, because no caller will.
            let _ = fs::remove_dir(&dir);
            return Err(error);
        }
        let rest = self.0.iter().skip(1).cloned();
        Ok(Self(std::iter::once(dir).chain(rest).collect()))
    }

    /// All processes in the cgroups and their descendants.
    pub fn processes(&self) -> io::Result<Vec<i32>> {
        let mut found = Vec::new();
        for dir in &self.0 {
            processes_below(dir, &mut found)?;
        }
        found.sort_unstable();
        found.dedup();
        Ok(found)
    }

    /// The processes that are not in `dir`, a cgroup of another hierarchy.
    pub(super) fn missing_from(&self, dir: &Path) -> io::Result<Vec<i32>> {
        let mut there = Vec::new();
        processes_below(dir, &mut there)?;
        Ok(self.processes()?.into_iter().filter(|pid| !there.contains(pid)).collect())
    }

    /// Moves all processes into a cgroup of another hierarchy. Repeats until none is missing, because a process may
    /// fork before it is moved.
    pub(super) fn move_all_into(&self, dir: &Path, deadline: Instant) -> io::Result<()> {
        let path = dir.join("cgroup.procs");
        loop {
            let missing = self.missing_from(dir)?;
            if missing.is_empty() {
                return Ok(());
            }
            if Instant::now() > deadline {
                let text = format!("processes {missing:?} could not be moved in time");
                return Err(io::Error::new(io::ErrorKind::TimedOut, text));
            }
            for pid in missing {
                match fs::write(&path, pid.to_string()) {
                    Err(error) if error.raw_os_error() == Some(nix::libc::ESRCH) => {}
                    result => result.map_err(|e| at(&path, e))?,
                }
            }
        }
    }

    /// Sends SIGKILL to all processes until the cgroup is empty, even if it is frozen.
    ///
    /// Terminates even with a fork bomb: the pids limit applies, and all of a container's processes die with its init.
    pub fn kill(&self) -> io::Result<()> {
        let deadline = Instant::now() + KILL_TIMEOUT;
        let mut pause = Duration::from_micros(100);
        loop {
            let processes = self.processes()?;
            if processes.is_empty() {
                return Ok(());
            }
            if Instant::now() > deadline {
                let text = format!("processes {processes:?} did not exit within {KILL_TIMEOUT:?} of SIGKILL");
                return Err(io::Error::new(io::ErrorKind::TimedOut, text));
            }
            self.kill_once(&processes)?;
            thread::sleep(pause);
            pause = (pause * 2).min(MAX_POLL_INTERVAL);
        }
    }

    fn kill_once(&self, processes: &[i32]) -> io::Result<()> {
        let at_once = self.0[0].join("cgroup.kill");
        if at_once.exists() {
            match fs::write(&at_once, "1") {
                Err(error) if is_threaded(&error) => {}
                // The process that was creating the container may have removed the cgroup meanwhile.
                written => return if_present(written).map(|_| ()).map_err(|e| at(&at_once, e)),
            }
        }
        for pid in processes {
            match signal::kill(Pid::from_raw(*pid), signal::SIGKILL) {
                Ok(()) | Err(nix::Error::ESRCH) => {}
                Err(error) => return Err(error.into()),
            }
        }
        self.thaw()
    }

    /// On v1 a frozen process dies only after it is thawed. Every freezer cgroup except the root has a state file.
    fn thaw(&self) -> io::Result<()> {
        for state in self.0.iter().map(|dir| dir.join("freezer.state")).filter(|state| state.exists()) {
            if_present(fs::write(&state, "THAWED")).map_err(|e| at(&state, e))?;
        }
        Ok(())
    }

    /// Kills all processes and removes the directories. Succeeds if they are already gone.
    pub fn remove(&self) -> io::Result<()> {
        let deadline = Instant::now() + KILL_TIMEOUT;
        let mut pause = Duration::from_micros(50);
        loop {
            let busy = match self.0.iter().try_for_each(|dir| remove_below(dir)) {
                Ok(()) => return Ok(()),
                Err(error) if error.raw_os_error() == Some(nix::libc::EBUSY) => error,
                Err(error) => return Err(error),
            };
            if Instant::now() > deadline {
                return Err(busy);
            }
            // An exiting process keeps its cgroup busy for a moment after it has left the process list.
            self.kill()?;
            thread::sleep(pause);
            pause = (pause * 2).min(MAX_POLL_INTERVAL);
        }
    }

    /// Reads `memory.oom_control` (v1) or `memory.events` (v2); zero without a memory controller.
    pub fn out_of_memory(&self) -> OutOfMemory {
        let read = |name: &str| self.0.iter().find_map(|dir| fs::read_to_string(dir.join(name)).ok());
        let counter = |text: &str| {
            text.lines().find_map(|line| line.strip_prefix("oom_kill ")).and_then(|n| n.trim().parse().ok())
        };
        let kills = ["memory.events", "memory.oom_control"].iter().find_map(|name| counter(&read(name)?)).unwrap_or(0);
        let limit = ["memory.max", "memory.limit_in_bytes"]
            .iter()
            .find_map(|name| read(name)?.trim().parse::<u64>().ok())
            .filter(|limit| *limit < NO_LIMIT);
        OutOfMemory { kills, limit }
    }
}

impl JoinHandles {
    /// The cgroup v2 directory to clone the process into.
    pub fn directory(&self) -> Option<BorrowedFd<'_>> {
        self.directory.as_ref().map(AsFd::as_fd)
    }

    /// Moves the calling process into the v1 cgroups. It must be single-threaded.
    pub fn enter(self) -> io::Result<()> {
        self.tasks.into_iter().try_for_each(|(path, mut file)| file.write_all(b"0").map_err(|e| at(&path, e)))
    }

    pub(super) fn open_v1(&mut self, dir: &Path) -> io::Result<()> {
        let tasks = dir.join("tasks");
        let file = OpenOptions::new().write(true).open(&tasks).map_err(|e| at(&tasks, e))?;
        self.tasks.push((tasks, file));
        Ok(())
    }

    pub(super) fn open_v2(&mut self, dir: &Path) -> io::Result<()> {
        self.directory = Some(File::open(dir).map_err(|e| at(dir, e))?.into());
        Ok(())
    }
}

/// The mount point of a cgroup's hierarchy: the topmost ancestor with `cgroup.procs`. The cgroup itself may be gone.
fn root_of(group: &Path) -> Option<&Path> {
    let is_group = |dir: &&Path| dir.join("cgroup.procs").exists();
    let mut above = group.ancestors();
    let nearest = above.find(is_group)?;
    above.take_while(is_group).last().or(Some(nearest))
}

/// A new v2 cgroup whose parent has threaded children accepts no processes until it is made threaded too.
fn make_usable(dir: &Path) -> io::Result<()> {
    let kind = dir.join("cgroup.type");
    match if_present(fs::read_to_string(&kind)).map_err(|e| at(&kind, e))? {
        Some(text) if text.trim() == "domain invalid" => fs::write(&kind, "threaded").map_err(|e| at(&kind, e)),
        _ => Ok(()),
    }
}

/// Whether this is the error that a threaded v2 cgroup returns for process-level operations.
fn is_threaded(error: &io::Error) -> bool {
    error.raw_os_error() == Some(nix::libc::EOPNOTSUPP)
}

fn processes_below(dir: &Path, found: &mut Vec<i32>) -> io::Result<()> {
    let text = match fs::read_to_string(dir.join("cgroup.procs")) {
        Err(error) if is_threaded(&error) => {
            let threads = if_present(fs::read_to_string(dir.join("cgroup.threads")))?;
            threads.map(|threads| threads.lines().filter_map(process_of).collect())
        }
        read => if_present(read)?,
    };
    let Some(text) = text else { return Ok(()) };
    found.extend(text.lines().filter_map(|line| line.parse::<i32>().ok()).filter(|pid| *pid > 0));
    for child in subdirectories(dir)? {
        processes_below(&child, found)?;
    }
    Ok(())
}

/// Maps a line of `cgroup.threads` to the matching line of `cgroup.procs`; `None` if the thread has exited.
fn process_of(thread: &str) -> Option<String> {
    let status = fs::read_to_string(format!("/proc/{thread}/status")).ok()?;
    status.lines().find_map(|line| line.strip_prefix("Tgid:")).map(|process| format!("{}\n", process.trim()))
}

fn remove_below(dir: &Path) -> io::Result<()> {
    // The common case, a cgroup without children, takes one syscall.
    match fs::remove_dir(dir) {
        Ok(()) => return Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) if error.raw_os_error() == Some(nix::libc::EBUSY) => {}
        Err(error) => return Err(at(dir, error)),
    }
    for child in subdirectories(dir)? {
        remove_below(&child)?;
    }
    if_present(fs::remove_dir(dir)).map(drop)
}

fn subdirectories(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let Some(entries) = if_present(fs::read_dir(dir))? else { return Ok(Vec::new()) };
    let mut found = Vec::new();
    for entry in entries {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            found.push(entry.path());
        }
    }
    Ok(found)
}

/// A cgroup may be removed between listing and reading: ENOENT, or ENODEV if the file was already open.
pub(super) fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if matches!(error.raw_os_error(), Some(nix::libc::ENOENT | nix::libc::ENODEV)) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Converts an error of cgroups-rs, keeping the errno that caused it.
pub(super) fn io_error(error: cgroups_rs::error::Error) -> io::Error {
    let cause = std::error::Error::source(&error).and_then(|cause| cause.downcast_ref::<io::Error>());
    cause.and_then(io::Error::raw_os_error).map_or_else(|| io::Error::other(error), io::Error::from_raw_os_error)
}

fn at(path: &Path, error: io::Error) -> io::Error {
    io::Error::new(error.kind(), PathError { path: path.to_owned(), error })
}

#[derive(Debug, thiserror::Error)]
#[error("{}: {error}", path.display())]
struct PathError {
    path: PathBuf,
    error: io::Error,
}
