//! Out-of-memory (OOM) notifications for a cgroup: the kernel's cgroup-v1/memory.rst, "OOM Control", and cgroup-v2.rst.

use std::{
    fs::{self, File},
    io::{self, Read, Seek},
    os::fd::{AsFd, AsRawFd, BorrowedFd},
    path::PathBuf,
};

use nix::{
    poll::PollFlags,
    sys::eventfd::{EfdFlags, EventFd},
};

use super::CgroupDirs;

/// Poll this for [`MemoryWatch::events`], then call [`MemoryWatch::has_run_out`] to check whether it was an OOM event.
#[derive(Debug)]
pub struct MemoryWatch(Kind);

#[derive(Debug)]
enum Kind {
    V1 { event: EventFd, group: PathBuf },
    V2 { events: File, kills: u64 },
}

impl CgroupDirs {
    /// Returns `None` if the cgroup has no memory accounting.
    pub fn watch_memory(&self) -> io::Result<Option<MemoryWatch>> {
        for group in &self.0 {
            if let Ok(events) = File::open(group.join("memory.events")) {
                let mut watch = MemoryWatch(Kind::V2 { events, kills: 0 });
                watch.has_run_out()?;
                return Ok(Some(watch));
            }
            if let Ok(control) = File::open(group.join("memory.oom_control")) {
                let event = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?;
                let both = format!("{} {}", event.as_fd().as_raw_fd(), control.as_raw_fd());
                fs::write(group.join("cgroup.event_control"), both)?;
                return Ok(Some(MemoryWatch(Kind::V1 { event, group: group.clone() })));
            }
        }
        Ok(None)
    }
}

impl MemoryWatch {
    pub fn as_fd(&self) -> BorrowedFd<'_> {
        match &self.0 {
            Kind::V1 { event, .. } => event.as_fd(),
            Kind::V2 { events, .. } => events.as_fd(),
        }
    }

    pub fn events(&self) -> PollFlags {
        match self.0 {
            Kind::V1 { .. } => PollFlags::POLLIN,
            Kind::V2 { .. } => PollFlags::POLLPRI,
        }
    }

    /// Whether the cgroup ran out of memory since the last call.
    pub fn has_run_out(&mut self) -> io::Result<bool> {
        match &mut self.0 {
            // Removing the cgroup also signals the eventfd, once.
            Kind::V1 { event, group } => match event.read() {
                Ok(count) => Ok(count > 1 || group.exists()),
                Err(nix::Error::EAGAIN) => Ok(false),
                Err(error) => Err(error.into()),
            },
            // The file also changes when a limit is reached without a kill.
            Kind::V2 { events, kills } => {
                let mut text = String::new();
                events.rewind()?;
                if let Err(error) = events.read_to_string(&mut text) {
                    return if error.raw_os_error() == Some(nix::libc::ENODEV) { Ok(false) } else { Err(error) };
                }
                let before = *kills;
                *kills = text.lines().find_map(|line| line.strip_prefix("oom_kill ")?.parse().ok()).unwrap_or(before);
                Ok(*kills > before)
            }
        }
    }
}
