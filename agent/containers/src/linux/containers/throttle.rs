//! Fault injection that throttles a container's CPU or freezes it. The shim applies and removes the fault; see
//! [`roster_shim::throttle`].

use std::{fs, time::Duration};

use roster_model::{fault::Squeeze, id::TaskId};
use roster_shim::{
    clock::BootTime,
    record::Squeezed,
    throttle::{Order, OrderError, order},
};

use super::Containers;
use crate::linux::live::LiveError;

impl Containers {
    /// Returns once the fault is in effect. Blocks.
    pub fn squeeze(&self, task: &TaskId, fault: &str, how: Squeeze, lasts: Duration) -> Result<(), OrderError> {
        let until = BootTime::now().plus(lasts).0;
        let squeezed = Squeezed { id: fault.to_owned(), how, group: self.group(task), until };
        order(&self.bundle(task), &Order::Begin(squeezed))
    }

    /// Removes the fault from all containers. Does nothing if there is no such fault. Blocks.
    pub fn end_squeeze(&self, fault: &str) -> Result<(), OrderError> {
        let mut meant = self.squeezed().into_iter().filter(|(_, squeezed)| squeezed.id == fault);
        meant.try_for_each(|(task, _)| order(&self.bundle(&task), &Order::End(fault.to_owned())))
    }

    /// The containers that currently have such a fault.
    pub fn squeezed(&self) -> Vec<(TaskId, Squeezed)> {
        let names = fs::read_dir(self.config.run_dir.join("tasks")).into_iter().flatten().flatten();
        let tasks = names.filter_map(|entry| TaskId::new(entry.file_name().into_string().ok()?).ok());
        tasks.filter_map(|task| self.squeeze_of(&task).map(|squeezed| (task, squeezed))).collect()
    }

    pub(super) fn squeeze_of(&self, task: &TaskId) -> Option<Squeezed> {
        let squeezed = self.bundle(task).squeezed().ok().flatten()?;
        // An exited container still has its record, so check that it is running.
        self.find_running(task).is_ok_and(|seen| seen.is_some()).then_some(squeezed)
    }

    /// Whether the container is frozen by a fault, which must not be reported as a pause.
    pub(super) fn is_frozen_by_fault(&self, task: &TaskId) -> bool {
        self.squeeze_of(task).is_some_and(|squeezed| squeezed.how == Squeeze::Frozen)
    }

    /// Removes a freeze fault, if there is one, so that a pause can replace it.
    pub(super) fn end_freeze(&self, task: &TaskId) -> Result<(), OrderError> {
        match self.squeeze_of(task) {
            Some(squeezed) if squeezed.how == Squeeze::Frozen => order(&self.bundle(task), &Order::End(squeezed.id)),
            _ => Ok(()),
        }
    }

    /// Fails if the container is frozen, for operations that would otherwise block until it is thawed. The pause of a
    /// snapshot is short, so this waits for it instead.
    pub(in crate::linux) async fn refuse_frozen(&self, task: &TaskId) -> Result<(), LiveError> {
        let _deferred = self.defer_snapshots(task).await;
        match self.is_frozen(task) {
            false => Ok(()),
            true if self.is_frozen_by_fault(task) => Err(LiveError::Frozen),
            true => Err(LiveError::Paused),
        }
    }
}
