//! Finds out whether an OOM kill was due to the container's own limit, and otherwise which container used the most.

use std::{fs, path::Path};

use nix::sys::resource::{UsageWho, getrusage};
use roster_model::id::TaskId;
use roster_runtime::cgroup::CgroupDirs;

/// The allocation that fails is not part of the peak, and may be a huge page.
const PEAK_TOLERANCE: u64 = 2 << 20;

/// cgroup v2 counts the allocations that failed at the limit. v1 has only the peak.
pub(crate) fn has_reached(cgroup: &CgroupDirs, limit: u64) -> bool {
    for directory in &cgroup.0 {
        if let Some(failures) = sum(&directory.join("memory.events"), &["oom"]) {
            return failures > 0;
        }
        for name in ["memory.memsw.max_usage_in_bytes", "memory.max_usage_in_bytes"] {
            if let Ok(text) = fs::read_to_string(directory.join(name))
                && let Ok(peak) = text.trim().parse::<u64>()
            {
                return peak + PEAK_TOLERANCE >= limit;
            }
        }
    }
    false
}

/// Compares the exited container with its sibling cgroups. The page cache does not count, because it is reclaimable.
pub(crate) fn largest_container(cgroup: &CgroupDirs) -> Option<TaskId> {
    let own = cgroup.0.iter().find(|directory| directory.join("memory.stat").exists())?;
    // The exited container's memory is free by now, so it counts with the peak of its largest process.
    let own_bytes = u64::try_from(getrusage(UsageWho::RUSAGE_CHILDREN).ok()?.max_rss()).ok()? * 1024;
    let mut largest = (own_bytes, own.file_name()?.to_owned());
    for sibling in fs::read_dir(own.parent()?).ok()?.flatten() {
        // v2 calls anonymous memory `anon`, and v1 `total_rss`.
        if let Some(bytes) = sum(&sibling.path().join("memory.stat"), &["anon", "total_rss", "shmem"]) {
            largest = largest.max((bytes, sibling.file_name()));
        }
    }
    TaskId::new(largest.1.to_str()?).ok()
}

/// Adds up the values of these keys. `None`: the cgroup has no such file, or was removed meanwhile.
fn sum(file: &Path, keys: &[&str]) -> Option<u64> {
    let mut total = 0;
    for line in fs::read_to_string(file).ok()?.lines() {
        if let Some((key, value)) = line.split_once(' ')
            && keys.contains(&key)
        {
            total += value.parse::<u64>().ok()?;
        }
    }
    Some(total)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kill_alone_does_not_mean_that_the_limit_was_reached() {
        for (file, text, expected) in [
            ("memory.events", "max 9\noom 0\noom_kill 1\n", false),
            ("memory.events", "max 9\noom 1\noom_kill 1\n", true),
            ("memory.max_usage_in_bytes", "18000000\n", false),
            ("memory.max_usage_in_bytes", "104857600\n", true),
        ] {
            let directory = tempfile::tempdir().unwrap();
            fs::write(directory.path().join(file), text).unwrap();
            assert_eq!(has_reached(&CgroupDirs(vec![directory.path().to_owned()]), 100 << 20), expected, "{text}");
        }
    }
}
