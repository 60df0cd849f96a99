//! Lifecycle of a running container: inspect, wait, stop, signal and freeze.

use std::{fs, io, sync::Arc, time::Duration};

use roster_model::id::TaskId;
use roster_runtime::{config, sys};
use roster_shim::clock;
use roster_shim::{clock::BootTime, lease::LeaseFile, report::cause};
use roster_util::task::blocking;
use tracing::warn;

use super::{Containers, RunningContainer, stop_signal, unknown};
use crate::{
    Ended, Exit, RuntimeError, StopSignal,
    linux::{failure::failed, readiness, signal_handlers},
};

/// Timeout for freezing. A process in disk I/O only freezes once that I/O completes.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(5);
/// Poll interval for a container that waits for a client to attach.
const ATTACH_POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Containers {
    /// Resolves when the container has exited.
    pub async fn ended(self: &Arc<Self>, task: &TaskId) -> Result<Ended, RuntimeError> {
        let bundle = self.bundle(task);
        let unreadable = |error| failed(format!("read the records in {}", bundle.0.display()), error);
        let running = bundle.running().map_err(unreadable)?.ok_or_else(|| unknown(task))?;
        let shim = running.shim.pidfd().map_err(|error| failed("open the shim's process".to_owned(), error))?;
        if let Some(shim) = shim {
            readiness::process_end(shim).await.map_err(|error| failed("wait for the shim".to_owned(), error))?;
        }
        if let Some(ended) = bundle.ended().map_err(unreadable)? {
            return Ok(ended);
        }
        // Kill any processes that outlived the shim, so that none runs unsupervised.
        self.kill(task).await?;
        Ok(Ended::new(Exit::ShimLost, clock::now()))
    }

    /// Waits until the container no longer waits for a client to attach. Polling is enough, because that is rarely
    /// long.
    pub async fn begun(&self, task: &TaskId) {
        let held = self.bundle(task).held();
        while held.exists() {
            tokio::time::sleep(ATTACH_POLL_INTERVAL).await;
        }
    }

    pub async fn stop(self: &Arc<Self>, task: &TaskId) -> Result<StopSignal, RuntimeError> {
        let bundle = self.bundle(task);
        let unreadable = |error| failed(format!("read the records in {}", bundle.0.display()), error);
        let config = fs::read(bundle.config()).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => unknown(task),
            _ => unreadable(error),
        })?;
        let spec = config::parse(&config).map_err(|error| unreadable(error.into()))?;
        // A program that has not started cannot handle the stop signal.
        let signal = if bundle.held().exists() { nix::libc::SIGKILL } else { stop_signal(&spec)? };
        let (this, task) = (self.clone(), task.clone());
        blocking(move || {
            // This comes first, because a program may remove its handler once it has got the signal.
            let handling = this.signal_handling(&task, signal);
            this.signal(&task, signal)?;
            // Thaw after signalling, so that the signal is the first thing that the process handles.
            if this.is_frozen(&task) {
                this.thaw(&task)?;
            }
            Ok(handling)
        })
        .await
    }

    /// An external runtime's init process may be a sandbox, which says nothing about the program.
    fn signal_handling(&self, task: &TaskId, signal: i32) -> StopSignal {
        let bundle = self.bundle(task);
        match (bundle.running(), bundle.foreign()) {
            (Ok(Some(running)), Ok(None)) if signal_handlers::lacks_handler(running.init.pid, signal) => {
                StopSignal::Unhandled
            }
            _ => StopSignal::Handled,
        }
    }

    /// Returns once all processes are frozen. If some do not freeze in time, all are thawed.
    pub fn freeze(&self, task: &TaskId) -> Result<(), RuntimeError> {
        if self.find_running(task)?.is_none() {
            return Ok(());
        }
        // A user's pause replaces a freeze fault, which would otherwise thaw the container when it expires.
        self.end_freeze(task).map_err(|error| failed("end the fault that has frozen it".to_owned(), error))?;
        let frozen = self.hierarchies.freeze(&self.group(task), FREEZE_TIMEOUT);
        frozen.map_err(|error| RuntimeError { cause: cause(error), transient: true })
    }

    pub fn thaw(&self, task: &TaskId) -> Result<(), RuntimeError> {
        let thawed = self.hierarchies.thaw(&self.group(task));
        thawed.map_err(|error| RuntimeError { cause: cause(error), transient: true })
    }

    /// False on a host without the freezer controller.
    pub(in crate::linux) fn is_frozen(&self, task: &TaskId) -> bool {
        self.hierarchies.is_frozen(&self.group(task)).unwrap_or(false)
    }

    /// Sends a signal to the init process. Returns false if it has exited. A frozen container receives any signal but
    /// SIGKILL only when it is thawed. Blocks; with an external runtime, for as long as that takes.
    pub fn signal(&self, task: &TaskId, signal: i32) -> Result<bool, RuntimeError> {
        let bundle = self.bundle(task);
        let unreadable = |error| failed(format!("read the records in {}", bundle.0.display()), error);
        let Some(running) = bundle.running().map_err(unreadable)? else { return Err(unknown(task)) };
        self.volumes.first_starts.note_signal(task);
        let step = || format!("send signal {signal} to the container");
        if let Some(runtime) = bundle.foreign().map_err(unreadable)? {
            // The init process may be the runtime's sandbox rather than a process of the container.
            if !running.init.is_running() {
                return Ok(false);
            }
            let sent = runtime.call(&bundle.foreign_places(), "kill", &[], &[&signal.to_string()]);
            return sent.map(|()| true).map_err(|error| RuntimeError { cause: cause(error), transient: true });
        }
        let Some(init) = running.init.pidfd().map_err(|error| failed(step(), error))? else { return Ok(false) };
        match sys::pidfd_send_signal(init, signal) {
            // On cgroup v1, even SIGKILL is delivered only after a thaw.
            Ok(()) if signal == nix::libc::SIGKILL && self.is_frozen(task) => self.thaw(task).map(|()| true),
            Ok(()) => Ok(true),
            Err(error) if error.raw_os_error() == Some(nix::libc::ESRCH) => Ok(false),
            Err(error) => Err(failed(step(), error)),
        }
    }

    pub fn find_running(&self, task: &TaskId) -> Result<Option<RunningContainer>, RuntimeError> {
        let bundle = self.bundle(task);
        let unreadable = |error| failed(format!("read the records in {}", bundle.0.display()), error);
        let Some(running) = bundle.running().map_err(unreadable)? else { return Ok(None) };
        if !running.init.is_running() {
            return Ok(None);
        }
        let disk = self.disks.of(task).exists().then(|| self.layer_dir(task));
        Ok(Some(RunningContainer { task: task.clone(), init: running.init, cgroup: self.cgroup(task)?, disk }))
    }

    pub async fn kill(self: &Arc<Self>, task: &TaskId) -> Result<(), RuntimeError> {
        self.volumes.first_starts.note_signal(task);
        let (cgroup, task) = (self.cgroup(task)?, task.clone());
        blocking(move || match cgroup.kill() {
            Err(error) if error.kind() == io::ErrorKind::TimedOut => {
                warn!(%task, "{error}: they are blocked in the kernel, perhaps on an unresponsive file server");
                Ok(())
            }
            killed => killed.map_err(|error| failed("kill the container".to_owned(), error)),
        })
        .await
    }

    pub fn extend_lease(&self, until: BootTime) -> Result<(), RuntimeError> {
        let file = LeaseFile::within(&self.config.run_dir);
        file.write(until).map_err(|error| failed(format!("write the lease {}", file.0.display()), error))
    }
}
