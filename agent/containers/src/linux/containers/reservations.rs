//! Gives a container's processes a lower `oom_score_adj` only while the container is within its memory reservation.
//!
//! The kernel scores each process separately, so with a fixed value, any number of small processes would be protected.
//! Cgroup v2 has no notification for a usage threshold, so the usage is polled.

use std::{
    collections::BTreeMap,
    fs, io,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use nix::{
    libc::{ENODEV, ENOENT, ESRCH},
    time::ClockId,
};
use roster_model::{assignment::Assignment, id::TaskId, spec::TaskSpec};

use super::{Containers, budget::read_limit};
use crate::{RuntimeError, linux::failure::failed};

/// How fast containers are assumed to allocate. The next check is due before they can use up the available memory.
const BYTES_PER_MILLISECOND: u64 = 4 << 20;
const MIN_INTERVAL: Duration = Duration::from_millis(25);
const MAX_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest pause as a multiple of a check's CPU time, for slow hosts and those with many reservations.
const PAUSE_FACTOR: u32 = 20;

#[derive(Debug)]
pub struct ReservationMonitor {
    containers: Arc<Containers>,
    verified: BTreeMap<TaskId, Verified>,
}

/// The state of a container when all of its processes last had the right score.
#[derive(Debug)]
enum Verified {
    Within,
    ExceededAt(Instant),
}

impl ReservationMonitor {
    pub(in crate::linux) fn new(containers: Arc<Containers>) -> Self {
        Self { containers, verified: BTreeMap::new() }
    }

    /// The reservation in bytes, if it decides the container's score.
    pub fn reservation(spec: &TaskSpec) -> Option<u64> {
        spec.resources.reservations.memory.filter(|_| spec.kernel.oom_score_adj.is_none())
    }

    /// Updates the scores, and returns the time until the next check. An error does not skip the other containers.
    pub fn check(&mut self, tasks: &BTreeMap<TaskId, Assignment>) -> Result<Duration, RuntimeError> {
        let began = cpu_time()?;
        self.verified.retain(|task, _| tasks.contains_key(task));
        let mut result = Ok(());
        for assignment in tasks.values() {
            result = result.and(self.check_container(assignment));
        }
        result?;
        let available = self.available_memory().map_err(|error| failed("read the free memory".to_owned(), error))?;
        let pause = cpu_time()?.saturating_sub(began) * PAUSE_FACTOR;
        Ok(Duration::from_millis(available / BYTES_PER_MILLISECOND).max(pause).clamp(MIN_INTERVAL, MAX_INTERVAL))
    }

    fn check_container(&mut self, Assignment { task, spec, .. }: &Assignment) -> Result<(), RuntimeError> {
        let Some(reservation) = Self::reservation(spec) else { return Ok(()) };
        let not_updated = |error: io::Error| failed(format!("update the oom_score_adj of task {task}"), error);
        let cgroup = self.containers.cgroup(task)?;
        let usage: io::Result<u64> = cgroup.0.iter().map(|directory| self.usage(directory)).sum();
        let is_within = usage.map_err(not_updated)? <= reservation;
        match self.verified.get(task) {
            Some(Verified::Within) if is_within => return Ok(()),
            // This expires, because processes from `exec` start with the lower score.
            Some(Verified::ExceededAt(at)) if !is_within && at.elapsed() < MAX_INTERVAL => return Ok(()),
            _ => self.verified.remove(task),
        };
        let budget = self.containers.budget()?;
        let mut has_changed = false;
        for pid in cgroup.processes().map_err(not_updated)? {
            let path = format!("/proc/{pid}/oom_score_adj");
            let Ok(current) = unless_gone(fs::read_to_string(&path)).map_err(not_updated)?.trim().parse() else {
                continue;
            };
            if let Some(score) = budget.corrected_oom_score(current, is_within.then_some(reservation)) {
                unless_gone(fs::write(&path, score.to_string())).map_err(not_updated)?;
                has_changed = true;
            }
        }
        // A process may have forked before its score changed, so the next check looks again.
        if !has_changed {
            let state = if is_within { Verified::Within } else { Verified::ExceededAt(Instant::now()) };
            self.verified.insert(task.clone(), state);
        }
        Ok(())
    }

    /// The bytes that a cgroup uses, with swap but without caches, which the kernel frees before it kills a process.
    fn usage(&self, cgroup: &Path) -> io::Result<u64> {
        let stat = unless_gone(fs::read_to_string(cgroup.join("memory.stat")))?;
        if !self.containers.hierarchies.is_v2() {
            return Ok(sum_fields(&stat, &["total_rss", "total_shmem", "total_swap"]));
        }
        let swap = unless_gone(fs::read_to_string(cgroup.join("memory.swap.current")))?;
        Ok(sum_fields(&stat, &["anon", "shmem", "pagetables", "kernel_stack"]) + swap.trim().parse().unwrap_or(0))
    }

    /// The bytes that containers can allocate until the host, or a cgroup above them, is out of memory.
    fn available_memory(&self) -> io::Result<u64> {
        let mut available = sum_fields(&fs::read_to_string("/proc/meminfo")?, &["MemAvailable:"]) * 1024;
        for cgroup in self.containers.ancestor_cgroups()? {
            let limit = read_limit(&cgroup.join(self.containers.memory_limit_file()))?;
            if limit != u64::MAX {
                available = available.min(limit.saturating_sub(self.usage(&cgroup)?));
            }
        }
        Ok(available)
    }
}

fn cpu_time() -> Result<Duration, RuntimeError> {
    let time = ClockId::CLOCK_THREAD_CPUTIME_ID.now();
    time.map(Duration::from).map_err(|errno| failed("read the CPU time".to_owned(), errno))
}

/// Adds up the named values in lines of the form `NAME VALUE`.
fn sum_fields(text: &str, names: &[&str]) -> u64 {
    let value = |line: &str| {
        let mut words = line.split_ascii_whitespace();
        if names.contains(&words.next()?) { words.next()?.parse::<u64>().ok() } else { None }
    };
    text.lines().filter_map(value).sum()
}

/// Treats the file of a process or cgroup that does not exist, or no longer, as empty.
fn unless_gone<T: Default>(result: io::Result<T>) -> io::Result<T> {
    match result {
        Err(error) if matches!(error.raw_os_error(), Some(ENOENT | ENODEV | ESRCH)) => Ok(T::default()),
        result => result,
    }
}
