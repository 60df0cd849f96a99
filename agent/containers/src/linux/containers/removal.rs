//! Removes a container, however much of it exists.

use std::{io, path::Path, sync::Arc, time::Duration};

use roster_model::id::TaskId;
use roster_runtime::sys;
use roster_util::task::blocking;

use super::{Containers, kept};
use crate::{
    RuntimeError,
    linux::{disk, failure::failed},
};

/// How long the shim of a killed container may take to write its records and exit.
const SHIM_DEADLINE: Duration = Duration::from_secs(5);

impl Containers {
    /// Kills remaining processes and removes everything but the log. Fails for a kept container with an active debug
    /// session.
    pub async fn remove(self: &Arc<Self>, task: &TaskId) -> Result<(), RuntimeError> {
        let lock = self.lock(task);
        let _guard = lock.lock().await;
        let (this, task) = (self.clone(), task.clone());
        blocking(move || {
            if this.is_inspected(&task) {
                return Err(failed(format!("remove what is kept of task {task}"), "it is in use by `rctl debug`"));
            }
            this.logs.note_removal(&task);
            this.set_sent_files_aside(&task);
            this.tear_down(&task)
        })
        .await
    }

    /// Whether there is anything to tear down, at a fifth of the syscalls. A path that cannot be checked counts as
    /// present.
    pub(super) fn has_traces(&self, task: &TaskId) -> bool {
        let places = [self.layer_dir(task), self.disks.of(task), self.bundle(task).0, self.kept_place(task)];
        places.iter().any(|place| place.try_exists().unwrap_or(true)) || self.hierarchies.has(&self.group(task))
    }

    /// Idempotent; continues after errors.
    pub(super) fn tear_down(&self, task: &TaskId) -> Result<(), RuntimeError> {
        self.tear_down_all_but(task, Path::new(""))
    }

    pub(super) fn tear_down_all_but(&self, task: &TaskId, kept: &Path) -> Result<(), RuntimeError> {
        let cgroup = self.cgroup(task)?;
        let mut errors = Vec::new();
        let mut attempt = |step: &str, result: io::Result<()>| {
            errors.extend(result.err().map(|error| format!("{step}: {error}")));
        };
        attempt("kill its processes", cgroup.kill());
        attempt("stop its shim", self.end_shim(task));
        attempt("have its runtime remove it", self.delete_foreign(task));
        attempt("remove its cgroup", cgroup.remove());
        attempt("unmount its files", disk::unmount(&self.layer_dir(task)));
        for place in [self.layer_dir(task), self.kept_place(task)].iter().filter(|place| *place != kept) {
            attempt("unmount what is kept of its files", disk::unmount(&place.join(kept::FILES)));
        }
        let places = [
            ("remove its files", self.layer_dir(task)),
            ("remove its disk", self.disks.of(task)),
            ("remove its bundle", self.bundle(task).0),
            ("remove what is kept of it", self.kept_place(task)),
        ];
        for (step, place) in places.into_iter().filter(|(_, place)| place != kept) {
            attempt(step, self.trash.take(&place));
        }
        if errors.is_empty() {
            return Ok(());
        }
        Err(failed(format!("remove task {task}"), errors.join("; ")))
    }

    /// Has an external runtime delete the container, in case its shim did not.
    fn delete_foreign(&self, task: &TaskId) -> io::Result<()> {
        let bundle = self.bundle(task);
        let Some(runtime) = bundle.foreign()? else { return Ok(()) };
        let places = bundle.foreign_places();
        if !places.has_state() {
            return Ok(());
        }
        runtime.call(&places, "delete", &["--force"], &[]).map_err(io::Error::other)
    }

    /// Waits for the shim to write its records and exit, and kills it after a timeout.
    pub(super) fn end_shim(&self, task: &TaskId) -> io::Result<()> {
        let Some(running) = self.bundle(task).running()? else { return Ok(()) };
        let Some(shim) = running.shim.pidfd()? else { return Ok(()) };
        if sys::wait_readable(&shim, SHIM_DEADLINE)? {
            return Ok(());
        }
        sys::pidfd_send_signal(&shim, nix::libc::SIGKILL)?;
        match sys::wait_readable(&shim, SHIM_DEADLINE)? {
            true => Ok(()),
            false => Err(io::Error::new(io::ErrorKind::TimedOut, "the shim did not exit after SIGKILL")),
        }
    }
}
