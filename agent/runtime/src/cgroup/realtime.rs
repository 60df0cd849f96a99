//! cgroup v1 real-time budgets: `cpu.rt_runtime_us` microseconds per period (`cpu.rt_period_us`).
//!
//! A new cgroup has no budget, and the sum of its children's budgets must not exceed its own; the kernel reports both
//! cases as a bare EINVAL. Ancestors that belong to this runtime are raised to what their descendants need, and lowered
//! again afterwards. Other ancestors are left to their owners, who may not want a budget there.
//!
//! There is no locking: the kernel rejects what does not fit, and the loser of a race retries ([`TRIES`]). Source: the
//! kernel's Documentation/scheduler/sched-rt-group.rst.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use nix::libc;

use super::resources::Write;
use crate::error::{StartError, Step};

pub(super) const RUNTIME: &str = "cpu.rt_runtime_us";
const PERIOD: &str = "cpu.rt_period_us";
/// Maximum attempts: more than the likely number of concurrent callers.
pub(super) const TRIES: u32 = 16;
/// A whole period, in the kernel's fixed-point unit for shares.
const WHOLE: i128 = 1 << 20;

pub(super) fn is_about(write: &Write) -> bool {
    [RUNTIME, PERIOD].contains(&write.file.as_str())
}

/// Raises the budgets of the ancestors, up to and including `ours`, to fit the one that `writes` set at `path`.
pub(super) fn make_room(root: &Path, ours: &str, path: &Path, writes: &[Write]) -> Result<(), StartError> {
    let wanted = |file| writes.iter().find(|write| write.file == file).and_then(|write| write.value.parse().ok());
    let (runtime, period): (Option<i128>, Option<i128>) = (wanted(RUNTIME), wanted(PERIOD));
    let (ours, group) = (root.join(ours.trim_start_matches('/')), root.join(path));
    if !group.starts_with(&ours) {
        return Ok(());
    }
    let step = || format!("reserve a real-time budget in {}", ours.display());
    let runtime = runtime.map_or_else(|| read(&group.join(RUNTIME)), Ok).step(step)?;
    let period = period.map_or_else(|| read(&group.join(PERIOD)), Ok).step(step)?;
    // The kernel rejects this case itself.
    if runtime > period {
        return Ok(());
    }
    let (mut group, mut needs) = (group, share(runtime, period));
    let mut raises = Vec::new();
    while group != ours {
        let parent = group.parent().unwrap_or(&ours).to_owned();
        needs += others(&parent, Some(&group)).step(step)?;
        let (budget, period) = budget(&parent).step(step)?;
        if needs > share(budget, period) {
            raises.push((parent.clone(), for_share(needs, period)));
        }
        needs = needs.max(share(budget, period));
        group = parent;
    }
    // Top down, because each budget must fit into its parent's.
    for (group, needed) in raises.iter().rev() {
        fs::write(group.join(RUNTIME), needed.to_string()).map_err(|error| budget_error(group, *needed, error))?;
    }
    Ok(())
}

/// Call this before removing the cgroup at `path`: the kernel counts its budget until long after the removal.
pub(super) fn release(root: &Path, ours: &str, path: &Path) -> Result<(), StartError> {
    let group = root.join(path);
    if !group.starts_with(root.join(ours.trim_start_matches('/'))) {
        return Ok(());
    }
    tolerate(settle(&group), &group)?;
    shrink_ancestors(root, ours, path)
}

/// Lowers the ancestors' budgets after the cgroup at `path` has reduced its own.
pub(super) fn shrink_ancestors(root: &Path, ours: &str, path: &Path) -> Result<(), StartError> {
    let ours = root.join(ours.trim_start_matches('/'));
    let group = root.join(path);
    if !group.starts_with(&ours) {
        return Ok(());
    }
    for group in group.ancestors().skip(1).take_while(|group| group.starts_with(&ours)) {
        tolerate(settle(group), group)?;
    }
    Ok(())
}

fn tolerate(settled: io::Result<()>, group: &Path) -> Result<(), StartError> {
    match settled {
        // The kernel has no real-time budgets, or the cgroup was just removed, is still in use, or was reassigned.
        Err(error)
            if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENODEV | libc::EINVAL | libc::EBUSY)) =>
        {
            Ok(())
        }
        settled => settled.step(|| format!("release the real-time budget of {}", group.display())),
    }
}

fn settle(group: &Path) -> io::Result<()> {
    let budget = read(&group.join(RUNTIME))?;
    // Real-time budgets are rare, so keep this cheap for containers without one.
    if budget <= 0 {
        return Ok(());
    }
    let needed = for_share(others(group, None)?, read(&group.join(PERIOD))?);
    if needed < budget { fs::write(group.join(RUNTIME), needed.to_string()) } else { Ok(()) }
}

/// Explains why the kernel rejected this budget or period for the cgroup.
pub(super) fn refused(group: &Path, write: &Write, error: io::Error) -> StartError {
    let value = write.value.parse().unwrap_or(0);
    let (budget, period) = match (write.file.as_str(), read(&group.join(RUNTIME)), read(&group.join(PERIOD))) {
        (RUNTIME, _, Ok(period)) => (value, period),
        (_, Ok(budget), _) => (budget, value),
        _ => return budget_error(group, value, error),
    };
    if budget <= period {
        return budget_error(group, budget, error);
    }
    let what = format!("writing {value} to {}", group.join(&write.file).display());
    StartError::impossible(what, format!("a budget of {budget} is more than the whole period, which is {period}"))
}

/// The error for a budget that does not fit into the cgroup's ancestors.
fn budget_error(group: &Path, budget: i128, error: io::Error) -> StartError {
    let file = |dir: &Path| dir.join(RUNTIME);
    let above = group.ancestors().skip(1).map(file).map_while(|file| Some((read(&file).ok()?, file)));
    let above: Vec<(i128, PathBuf)> = above.collect();
    let without = "or leave linux.resources.cpu.realtimeRuntime out";
    let reason = match (above.iter().rfind(|(budget, _)| *budget == 0), above.first()) {
        _ if error.raw_os_error() != Some(libc::EINVAL) => error.to_string(),
        (Some((_, file)), _) => {
            let file = file.display();
            format!("{file} is 0, which limits all cgroups below it: write a budget there first, {without}")
        }
        (None, Some((budget, file))) => format!(
            "{} is {budget}, which is the total for all cgroups below it: request less, {without}",
            file.display()
        ),
        (None, None) => error.to_string(),
    };
    StartError::impossible(format!("writing {budget} to {}", group.join(RUNTIME).display()), reason)
}

/// The sum of the shares of the parent's children, except `but`.
fn others(parent: &Path, but: Option<&Path>) -> io::Result<i128> {
    let mut sum = 0;
    for entry in fs::read_dir(parent)? {
        let dir = entry?.path();
        if but == Some(&dir) || !dir.is_dir() {
            continue;
        }
        match budget(&dir) {
            Ok((runtime, period)) => sum += share(runtime, period),
            // The cgroup was just removed.
            Err(error)
                if matches!(error.kind(), io::ErrorKind::NotFound) || error.raw_os_error() == Some(libc::ENODEV) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(sum)
}

/// Rounded down, as the kernel does before it sums shares. A negative budget means unlimited.
fn share(runtime: i128, period: i128) -> i128 {
    match runtime {
        ..0 => WHOLE,
        _ => runtime * WHOLE / period.max(1),
    }
}

/// The smallest budget that yields this share.
fn for_share(share: i128, period: i128) -> i128 {
    (share * period + WHOLE - 1) / WHOLE
}

fn budget(group: &Path) -> io::Result<(i128, i128)> {
    Ok((read(&group.join(RUNTIME))?, read(&group.join(PERIOD))?))
}

fn read(file: &Path) -> io::Result<i128> {
    fs::read_to_string(file)?.trim().parse().map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_are_counted_as_the_kernel_does() {
        assert_eq!(share(950_000, 1_000_000), 996_147);
        assert_eq!(share(1_000_000, 1_000_000), WHOLE);
        assert_eq!((share(0, 1_000_000), share(-1, 1_000_000), share(1, 1_000_000)), (0, WHOLE, 1));
    }
}
