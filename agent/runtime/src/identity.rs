//! Distinguishes a process from a later one with the same pid.

use std::{
    fs::File,
    io::{self, Read},
    os::fd::OwnedFd,
};

use nix::libc;
use serde::{Deserialize, Serialize};

use crate::sys;

/// A flag from `include/linux/sched.h`, in field 9 of `/proc/PID/stat`.
const PF_EXITING: u32 = 4;

/// Identifies a process permanently; a pid alone is reused after the process exits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub pid: u32,
    /// Clock ticks from boot to its start: field 22 of `/proc/PID/stat`, proc_pid_stat(5).
    pub start: u64,
}

impl Identity {
    pub fn of(pid: u32) -> io::Result<Self> {
        let stat = Stat::read(pid)?;
        Ok(Self { pid, start: stat.start })
    }

    /// Whether the process exists, is the same process, and is not a zombie.
    pub fn is_running(self) -> bool {
        Stat::read(self.pid).is_ok_and(|stat| stat.start == self.start && !matches!(stat.state, 'Z' | 'X'))
    }

    /// Whether the process is exiting or gone. A pid namespace's init stays in this state until all others have exited.
    pub fn is_exiting(self) -> bool {
        !Stat::read(self.pid).is_ok_and(|stat| stat.start == self.start && stat.flags & PF_EXITING == 0)
    }

    /// A pidfd of exactly this process; `None` if it is gone.
    pub fn pidfd(self) -> io::Result<Option<OwnedFd>> {
        let pidfd = match sys::pidfd_open(self.pid) {
            Ok(pidfd) => pidfd,
            // ENOENT or EINVAL, depending on the kernel version, if the pid now belongs to a thread.
            Err(error) if matches!(error.raw_os_error(), Some(libc::ESRCH | libc::ENOENT | libc::EINVAL)) => {
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        // Checked after opening the pidfd: if the pid had been reused, the start time would differ.
        let same = Stat::read(self.pid).is_ok_and(|stat| stat.start == self.start);
        Ok(same.then_some(pidfd))
    }
}

struct Stat {
    state: char,
    flags: u32,
    start: u64,
}

impl Stat {
    fn read(pid: u32) -> io::Result<Self> {
        // Preallocate, or the line is read in many small pieces.
        let mut line = Vec::with_capacity(1024);
        File::open(format!("/proc/{pid}/stat"))?.read_to_end(&mut line)?;
        // The process's name need not be UTF-8.
        Self::parse(&String::from_utf8_lossy(&line))
            .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, format!("cannot parse /proc/{pid}/stat")))
    }

    /// The name in parentheses may itself hold spaces and parentheses; the last one closes it.
    fn parse(text: &str) -> Option<Self> {
        let mut fields = text[text.rfind(')')? + 1..].split_ascii_whitespace();
        let state = fields.next()?.chars().next()?;
        let flags = fields.nth(5)?.parse().ok()?;
        let start = fields.nth(12)?.parse().ok()?;
        Some(Self { state, flags, start })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_survives_a_hostile_process_name() {
        let text = "12 (a) R 1 (b) S 1 12 12 0 -1 4194560 1 0 0 0 0 0 0 0 20 0 1 0 98765 0 0";
        let stat = Stat::parse(text).expect("a whole line");
        assert_eq!((stat.state, stat.flags, stat.start), ('S', 4_194_560, 98765));
    }

    #[test]
    fn a_process_name_need_not_be_utf8() {
        let check = || {
            sys::set_process_name(c"caf\xe9").expect("a new name");
            let thread = u32::try_from(nix::unistd::gettid().as_raw()).expect("a pid");
            assert!(Identity::of(thread).expect("own stat").is_running());
        };
        std::thread::spawn(check).join().expect("no panic");
    }

    #[test]
    fn another_process_of_the_same_pid_is_not_it() {
        let me = Identity::of(std::process::id()).expect("own stat");
        assert!(me.is_running() && !me.is_exiting() && me.pidfd().expect("pidfd").is_some());
        let other = Identity { start: me.start + 1, ..me };
        assert!(!other.is_running() && other.is_exiting() && other.pidfd().expect("pidfd").is_none());
    }

    #[test]
    fn a_thread_that_has_its_pid_is_not_it() {
        let (ended, end) = std::sync::mpsc::channel::<()>();
        let (reported, tell) = std::sync::mpsc::channel();
        let thread = std::thread::spawn(move || {
            reported.send(nix::unistd::gettid().as_raw()).expect("heard");
            _ = end.recv();
        });
        let pid = u32::try_from(tell.recv().expect("told")).expect("a pid");
        let other = Identity { pid, start: 1 };
        assert!(other.pidfd().expect("no failure").is_none());
        drop(ended);
        thread.join().expect("ended");
    }
}
