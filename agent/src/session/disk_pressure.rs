//! Detects that the disk of the data directory has no space or inodes for another container.

use std::{
    path::PathBuf,
    sync::{Arc, OnceLock},
    time::Duration,
};

use roster_model::assignment::AssignmentSet;
use roster_util::{
    disk_space::{Available, available_to_root},
    task::start_blocking,
};
use tokio::time::Instant;
use tracing::warn;

use super::disk_users;

const MIN_BYTES: u64 = 1 << 20;
const MIN_INODES: u64 = 64;
/// A shortage ends at this multiple of the minimum, so that removing one failed container does not end it.
const RECOVERY_FACTOR: u64 = 4;
/// How long a change must last to be reported. A pull that does not fit fills the disk only briefly.
const DEBOUNCE: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shortage {
    Space,
    Inodes,
}

#[derive(Debug)]
pub struct DiskPressure {
    data_dir: PathBuf,
    shortage: Option<Shortage>,
    /// When a measurement last agreed with `shortage`.
    confirmed: Option<Instant>,
    /// The result of the search, which runs once for each shortage of space because it can take minutes.
    largest_user: Option<Arc<OnceLock<Option<String>>>>,
}

impl DiskPressure {
    pub fn new(data_dir: PathBuf) -> Self {
        Self { data_dir, shortage: None, confirmed: None, largest_user: None }
    }

    /// Measures the disk and describes the shortage. The text has no amounts, because each new text is an event.
    pub(super) fn check(&mut self) -> Option<String> {
        match available_to_root(&self.data_dir) {
            Ok(available) => self.observe(available, Instant::now()),
            Err(error) => warn!("cannot measure the disk of {}: {error}", self.data_dir.display()),
        }
        if self.shortage != Some(Shortage::Space) {
            self.largest_user = None;
        }
        let resource = match self.shortage? {
            Shortage::Space => "space",
            Shortage::Inodes => "inodes",
        };
        Some(format!("the disk of {} has no free {resource}", self.data_dir.display()))
    }

    /// Adds a remedy to the result of [`Self::check`], and the largest user as soon as that is known.
    pub(super) fn warning(&mut self, shortage: &str, set: Arc<AssignmentSet>) -> String {
        if self.shortage == Some(Shortage::Space) && self.largest_user.is_none() {
            let result = self.largest_user.insert(Arc::default()).clone();
            let data_dir = self.data_dir.clone();
            start_blocking(move || _ = result.get_or_init(|| disk_users::largest(&data_dir, &set)));
        }
        let largest = match self.largest_user.as_deref().and_then(OnceLock::get) {
            Some(Some(user)) => format!(", and the largest part of Roster's data is {user}"),
            _ => String::new(),
        };
        format!("{shortage}{largest}: remove a container or files that are not needed, or run `rctl image prune`")
    }

    fn observe(&mut self, available: Available, now: Instant) {
        let factor = |shortage| if self.shortage == Some(shortage) { RECOVERY_FACTOR } else { 1 };
        let measured = if available.bytes < MIN_BYTES * factor(Shortage::Space) {
            Some(Shortage::Space)
        } else if available.inodes.is_some_and(|inodes| inodes < MIN_INODES * factor(Shortage::Inodes)) {
            Some(Shortage::Inodes)
        } else {
            None
        };
        if measured == self.shortage || self.confirmed.is_none_or(|at| now.duration_since(at) >= DEBOUNCE) {
            (self.shortage, self.confirmed) = (measured, Some(now));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shortage_begins_and_ends_without_flapping() {
        let (mut pressure, start) = (DiskPressure::new(PathBuf::new()), Instant::now());
        for (second, mebibytes, inodes, expected) in [
            // The first measurement applies immediately, so a restart of the agent does not clear the condition.
            (0, 0, None, Some(Shortage::Space)),
            (10, 3, None, Some(Shortage::Space)),
            (11, 4, None, Some(Shortage::Space)),
            (15, 4, None, None),
            (16, 0, None, None),
            (19, 1, Some(64), None),
            (23, 1, Some(63), None),
            (24, 1, Some(63), Some(Shortage::Inodes)),
            (30, 1, Some(255), Some(Shortage::Inodes)),
            (35, 1, Some(256), None),
        ] {
            pressure.observe(Available { bytes: mebibytes << 20, inodes }, start + Duration::from_secs(second));
            assert_eq!(pressure.shortage, expected, "after {second} s");
        }
    }
}
