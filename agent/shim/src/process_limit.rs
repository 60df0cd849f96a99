//! Finds out which limit kept a container from starting a process. Its own error says only "try again".

use std::{fs, path::Path};

use roster_runtime::cgroup::CgroupDirs;

/// A line for the log of a container that has failed. `None` if no limit was reached.
pub(crate) fn note(cgroup: &CgroupDirs) -> Option<String> {
    let own = cgroup.0.iter().find(|directory| directory.join("pids.max").exists())?;
    let parent = own.parent()?;
    let has_failed_forks = |cgroup: &Path| number(cgroup, "pids.events").is_some_and(|count| count > 0);
    // Linux has the peak since 6.1.
    let Some(peak) = number(own, "pids.peak") else {
        return has_failed_forks(own)
            .then(|| "the container or its node reached its process limit: see `rctl stats`".to_owned());
    };
    if let Some(limit) = number(own, "pids.max")
        && peak >= limit
    {
        return has_failed_forks(own)
            .then(|| format!("the container reached its limit of {limit} processes and threads: see `pids_limit`"));
    }
    // Since Linux 6.11, cgroup v2 counts a failed fork at the cgroup whose limit was reached.
    let is_node_full =
        has_failed_forks(parent) && number(parent, "pids.current")? + peak >= number(parent, "pids.max")?;
    if !has_failed_forks(own) && !is_node_full {
        return None;
    }
    let mut largest = (peak, own.file_name()?.to_owned());
    for sibling in fs::read_dir(parent).ok()?.flatten() {
        largest = largest.max((number(&sibling.path(), "pids.current").unwrap_or(0), sibling.file_name()));
    }
    let (count, task) = largest;
    Some(format!(
        "the node ran out of processes, and the container with the most has {count}: see `rctl why {}`",
        task.display()
    ))
}

/// The last word of a file's first line. `None` if the file is missing, or says `max`.
fn number(cgroup: &Path, file: &str) -> Option<u64> {
    fs::read_to_string(cgroup.join(file)).ok()?.lines().next()?.rsplit(' ').next()?.parse().ok()
}
