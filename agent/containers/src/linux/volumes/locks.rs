//! One lock for each volume.

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;
use roster_model::id::VolumeName;

#[derive(Debug, Default)]
pub(super) struct Locks(Mutex<HashMap<VolumeName, Arc<Mutex<()>>>>);

impl Locks {
    /// The volume's lock. It counts as in use until the result is dropped.
    pub(super) fn of(&self, name: &VolumeName) -> Arc<Mutex<()>> {
        let mut locks = self.0.lock();
        locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        locks.entry(name.clone()).or_default().clone()
    }

    pub(super) fn is_in_use(&self, name: &VolumeName) -> bool {
        let locks = self.0.lock();
        locks.get(name).is_some_and(|lock| Arc::strong_count(lock) > 1)
    }

    /// Runs `work` with the volume's lock held.
    pub(super) fn with<T>(&self, name: &VolumeName, work: impl FnOnce() -> T) -> T {
        let lock = self.of(name);
        let _guard = lock.lock();
        work()
    }
}
