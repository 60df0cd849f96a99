//! Freezes the containers that can write to some volumes, for the last pass of a snapshot.
//!
//! Each shim thaws its container on its own timer, even if the agent is dead. Unlike `rctl pause`, this is reported to
//! nobody: the container keeps its traffic, and its probes and new commands wait.

use std::{
    collections::HashMap,
    fs, io,
    path::PathBuf,
    sync::{
        Arc,
        mpsc::{self, RecvTimeoutError},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use roster_model::{
    fault::Squeeze,
    id::{TaskId, VolumeName},
    units::HumanDuration,
};
use roster_shim::throttle::{Order, OrderError, order};
use tokio::sync::{OwnedRwLockReadGuard, RwLock};

use super::Containers;
use crate::RuntimeError;

/// The ID of the freeze in the shim, which no injected fault has.
pub(in crate::linux) const FREEZE_ID: &str = "volume snapshot";

/// How long the writers' probes and starts wait for the other nodes of a snapshot to be ready.
const PREPARED_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, thiserror::Error)]
pub enum PauseError {
    #[error("copying the last changes took over {}; raise `max_pause` in `x-snapshots`, or the --max-pause of a manual snapshot or a backup", HumanDuration(*.0))]
    TooLong(Duration),
    #[error("a container is starting with the volume, or an import into it is running")]
    Busy,
    #[error("another node was not ready to freeze its containers")]
    NotFrozen,
    #[error("task {0} has an injected fault")]
    Fault(TaskId),
    #[error("task {0} was stopped, paused or resumed during the last pass")]
    Interrupted(TaskId),
    #[error("cannot freeze task {task}: {error}")]
    Freeze { task: TaskId, error: OrderError },
    #[error("cannot freeze the volume's writers: {0}")]
    Io(#[from] io::Error),
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
}

/// What a pause keeps from changing.
#[derive(Clone, Debug, Default)]
pub struct PausedData {
    pub volumes: Vec<VolumeName>,
    /// The sources of bind mounts, which only a backup copies.
    pub host_paths: Vec<PathBuf>,
}

/// One lock for each container, which its probes share and a pause holds exclusively.
#[derive(Debug, Default)]
pub(super) struct PauseLocks(Mutex<HashMap<TaskId, Arc<RwLock<()>>>>);

impl PauseLocks {
    fn get(&self, task: &TaskId) -> Arc<RwLock<()>> {
        let mut locks = self.0.lock();
        locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        Arc::clone(locks.entry(task.clone()).or_default())
    }
}

/// Dropping it thaws the containers. It has its own thread, because the copier may be blocked on the network.
#[derive(Debug)]
pub struct SnapshotPause {
    /// A message freezes the containers, and closing it thaws them.
    orders: mpsc::Sender<()>,
    /// One message when the pause is prepared, and one when the containers are frozen.
    steps: mpsc::Receiver<()>,
    is_frozen: bool,
    thread: JoinHandle<Result<Duration, PauseError>>,
}

impl SnapshotPause {
    /// Returns once nothing can write to the volumes. Blocks.
    pub fn freeze(self) -> Result<Self, PauseError> {
        if self.is_frozen {
            return Ok(self);
        }
        // If the thread has ended, its result gives the reason.
        _ = self.orders.send(());
        Self { is_frozen: true, ..self }.await_step()
    }

    /// Thaws the containers, and returns how long they were frozen. Fails if one may have run meanwhile. Blocks.
    pub fn end(self) -> Result<Duration, PauseError> {
        drop(self.orders);
        self.thread.join().unwrap_or_else(|payload| std::panic::resume_unwind(payload))
    }

    fn await_step(self) -> Result<Self, PauseError> {
        match self.steps.recv() {
            Ok(()) => Ok(self),
            Err(_) => Err(self.end().expect_err("the thread succeeds only after it has reported the freeze")),
        }
    }
}

impl Containers {
    /// Waits until no snapshot has frozen the container. None does so until the result is dropped.
    pub(in crate::linux) async fn defer_snapshots(&self, task: &TaskId) -> OwnedRwLockReadGuard<()> {
        self.pause_locks.get(task).read_owned().await
    }

    /// Returns once no container can start with the volumes, and no probe of their writers runs. Blocks.
    pub(in crate::linux) fn prepare_pause(
        self: Arc<Self>,
        data: PausedData,
        limit: Duration,
    ) -> Result<SnapshotPause, PauseError> {
        let ((completed, steps), (orders, ordered)) = (mpsc::channel(), mpsc::channel());
        let thread = thread::Builder::new().name("snapshot".to_owned()).spawn(move || {
            let pause = || {
                let writers = self.writers(&data)?;
                // A frozen probe would time out, and count as failed.
                let locks: Vec<_> = writers.iter().map(|task| self.pause_locks.get(task)).collect();
                let _guards: Vec<_> = locks.iter().map(|lock| lock.blocking_write()).collect();
                if completed.send(()).is_err() || ordered.recv_timeout(PREPARED_TIMEOUT).is_err() {
                    return Err(PauseError::NotFrozen);
                }
                let paused = self.while_frozen(&writers, limit, |time_left| {
                    completed.send(()).is_ok() && ordered.recv_timeout(time_left) != Err(RecvTimeoutError::Timeout)
                })?;
                // Nothing keeps a container from starting with a bind mount.
                if !data.host_paths.is_empty() && self.writers(&data)?.iter().any(|task| !writers.contains(task)) {
                    return Err(PauseError::Busy);
                }
                Ok(paused)
            };
            self.volumes.without_new_writers(&data.volumes, pause).ok_or(PauseError::Busy)?
        })?;
        SnapshotPause { orders, steps, is_frozen: false, thread }.await_step()
    }

    fn writers(&self, data: &PausedData) -> Result<Vec<TaskId>, PauseError> {
        let mut writers = Vec::new();
        for entry in fs::read_dir(self.config.run_dir.join("tasks"))? {
            if let Ok(task) = TaskId::new(entry?.file_name().to_string_lossy().into_owned())
                && self.volumes.are_writable_by(&data.volumes, &data.host_paths, &self.cgroup(&task)?.processes()?)?
            {
                writers.push(task);
            }
        }
        // The order in which their locks are taken.
        writers.sort();
        Ok(writers)
    }

    /// `wait` returns whether the pass has ended within the given time.
    fn while_frozen(
        &self,
        writers: &[TaskId],
        limit: Duration,
        wait: impl FnOnce(Duration) -> bool,
    ) -> Result<Duration, PauseError> {
        if let Some(task) = writers.iter().find(|task| self.squeeze_of(task).is_some()) {
            return Err(PauseError::Fault(task.clone()));
        }
        let running: Vec<&TaskId> = writers.iter().filter(|task| !self.is_frozen(task)).collect();
        let began = Instant::now();
        let freeze_and_wait = || {
            for &task in &running {
                let frozen = self.squeeze(task, FREEZE_ID, Squeeze::Frozen, limit);
                frozen.map_err(|error| PauseError::Freeze { task: task.clone(), error })?;
            }
            if !wait(limit.saturating_sub(began.elapsed())) || began.elapsed() >= limit {
                return Err(PauseError::TooLong(limit));
            }
            for task in writers {
                let has_own_freeze = self.squeeze_of(task).is_some_and(|squeezed| squeezed.id == FREEZE_ID);
                if !self.is_frozen(task) || running.contains(&task) && !has_own_freeze {
                    return Err(PauseError::Interrupted(task.clone()));
                }
            }
            Ok(())
        };
        let result = freeze_and_wait();
        for task in running {
            if let Err(error) = order(&self.bundle(task), &Order::End(FREEZE_ID.to_owned())) {
                tracing::warn!(%task, "cannot thaw the container after a snapshot; its shim will: {error}");
            }
        }
        result.map(|()| began.elapsed())
    }
}
