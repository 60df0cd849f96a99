//! Runs commands, and counts containers in the kernel's process list.

use std::{
    collections::BTreeSet,
    fs,
    time::{Duration, Instant},
};

pub const TIMEOUT: Duration = Duration::from_secs(120);

const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Starting many containers needs every core, so sleep between polls for this multiple of the last poll's duration.
pub const REST: u32 = 4;

const MANY: usize = 10;

/// Counts the containers of one benchmark in the kernel's process list.
///
/// Polling takes CPU time from what is measured, so the command lines of unrelated processes that already exist are
/// read only once.
#[derive(Debug)]
pub struct ProcessCounter {
    wanted: Vec<u8>,
    others: BTreeSet<u32>,
}

impl ProcessCounter {
    /// Call this just before the measurement starts.
    pub fn new(marker: &str) -> Self {
        let mut census = Self { wanted: command_line(marker), others: BTreeSet::new() };
        census.others = census.candidates().filter(|pid| !census.is_ours(*pid)).collect();
        census
    }

    /// The PIDs of all processes whose command line is `sleep MARKER`, regardless of which system started them.
    pub fn count(&self) -> BTreeSet<u32> {
        self.candidates().filter(|pid| self.is_ours(*pid)).collect()
    }

    fn candidates(&self) -> impl Iterator<Item = u32> {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        pids.filter(|pid| !self.others.contains(pid))
    }

    /// A process that has exited in the meantime does not count.
    fn is_ours(&self, pid: u32) -> bool {
        fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|cmdline| cmdline == self.wanted)
    }

    pub fn wait_for(&self, count: usize) -> Result<BTreeSet<u32>, String> {
        let rest = if count > MANY { REST } else { 0 };
        wait_resting(rest, || Some(self.count()).filter(|pids| pids.len() == count))
            .ok_or_else(|| format!("{} of {count} containers run after {TIMEOUT:?}", self.count().len()))
    }
}

/// The matching PIDs at this moment.
pub fn sleepers(marker: &str) -> BTreeSet<u32> {
    ProcessCounter { wanted: command_line(marker), others: BTreeSet::new() }.count()
}

fn command_line(marker: &str) -> Vec<u8> {
    format!("sleep\0{marker}\0").into_bytes()
}

/// Polls `look` until it returns a value. Returns `None` on timeout.
pub fn wait_for<T>(look: impl FnMut() -> Option<T>) -> Option<T> {
    wait_resting(0, look)
}

pub fn wait_resting<T>(rest: u32, mut look: impl FnMut() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let began = Instant::now();
        match look() {
            Some(found) => return Some(found),
            None if Instant::now() > deadline => return None,
            None => std::thread::sleep(POLL_INTERVAL.max(began.elapsed() * rest)),
        }
    }
}

pub fn wait_for_count(marker: &str, count: usize) -> Result<BTreeSet<u32>, String> {
    ProcessCounter::new(marker).wait_for(count)
}

/// Runs a command to completion. On failure, the error contains its stderr.
pub fn run(command: &mut std::process::Command) -> Result<String, String> {
    let output = command.output().map_err(|error| format!("cannot start {command:?}: {error}"))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    Err(format!("{command:?}: {}: {}", output.status, String::from_utf8_lossy(&output.stderr).trim()))
}
