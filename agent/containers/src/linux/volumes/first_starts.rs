//! Empties the new volumes of a database whose first start has failed. Its image initializes only an empty directory, so
//! the next container would otherwise skip the remaining init scripts, and be healthy.
//!
//! Guarantees: a volume is emptied only if it was empty when the container started, and nothing else has used it since.
//! Its files, the *remains*, are kept as the volume `NAME.failed-start`, in place of those from an earlier failure. If the
//! same spec has failed before, and its remains are in use or more complete, the new files are discarded instead. The
//! evidence is only in memory, so a restart of the agent leaves the volumes as they are.
//!
//! [`containers`](crate::linux::containers) decides whether the start has failed.

use std::{
    collections::HashMap,
    fs::{self, File},
    io,
    path::Path,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
};

use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use parking_lot::Mutex;
use roster_model::{
    assignment::Assignment,
    id::{TaskId, VolumeName},
    spec::{Mount, TaskSpec, sent_files::STORED_ENTRY},
};
use roster_project_files::stored::MANIFEST;
use roster_util::task::blocking;
use tokio_util::sync::CancellationToken;

use super::{
    VolumeError, Volumes, Wanted, failed, import,
    mark::{Mark, kept_stem},
    mounts_of,
};
use crate::linux::{disk::private_dir, trash::Trash};

/// A container that has started on empty volumes. Dropping this leaves them as they are.
#[derive(Debug)]
pub(in crate::linux) struct FirstStart {
    pub(in crate::linux) task: TaskId,
    spec: Arc<TaskSpec>,
    volumes: Vec<VolumeName>,
    /// The previous first start on these volumes had the same spec, and has failed.
    pub(in crate::linux) repeats_failure: bool,
    was_signaled: AtomicBool,
    has_other_user: AtomicBool,
    concluded: CancellationToken,
}

impl FirstStart {
    /// Whether the agent has signaled or killed the container, which may then be why it has exited.
    pub(in crate::linux) fn was_signaled(&self) -> bool {
        self.was_signaled.load(Ordering::SeqCst)
    }

    /// Whether something other than the container may have written to the volumes.
    pub(in crate::linux) fn has_other_user(&self) -> bool {
        self.has_other_user.load(Ordering::SeqCst)
    }
}

impl Drop for FirstStart {
    fn drop(&mut self) {
        self.concluded.cancel();
    }
}

/// The first starts in progress on this node.
#[derive(Debug, Default)]
pub(in crate::linux) struct FirstStarts {
    in_progress: Mutex<Vec<Weak<FirstStart>>>,
    /// For each volume that was emptied and not mounted since, the spec that has failed.
    failed_specs: Mutex<HashMap<VolumeName, Arc<TaskSpec>>>,
}

impl FirstStarts {
    fn register(&self, assignment: &Assignment, volumes: Vec<VolumeName>) -> Arc<FirstStart> {
        let failed_specs = self.failed_specs.lock();
        let start = Arc::new(FirstStart {
            task: assignment.task.clone(),
            spec: Arc::clone(&assignment.spec),
            repeats_failure: volumes.iter().all(|name| failed_specs.get(name) == Some(&assignment.spec)),
            volumes,
            was_signaled: AtomicBool::new(false),
            has_other_user: AtomicBool::new(false),
            concluded: CancellationToken::new(),
        });
        self.in_progress.lock().push(Arc::downgrade(&start));
        start
    }

    fn list(&self) -> Vec<Arc<FirstStart>> {
        let mut in_progress = self.in_progress.lock();
        in_progress.retain(|start| start.strong_count() > 0);
        in_progress.iter().filter_map(Weak::upgrade).collect()
    }

    fn find(&self, task: &TaskId) -> Option<Arc<FirstStart>> {
        self.list().into_iter().find(|start| start.task == *task)
    }

    /// Records that a task is about to mount the volume or, with `None`, that an import into it begins.
    pub(super) fn note_use(&self, volume: &VolumeName, user: Option<&TaskId>) {
        self.failed_specs.lock().remove(volume);
        for start in self.list().iter().filter(|start| start.volumes.contains(volume) && user != Some(&start.task)) {
            start.has_other_user.store(true, Ordering::SeqCst);
        }
    }

    /// Records that a user copies files into the task's container.
    pub(in crate::linux) fn note_copy_into(&self, task: &TaskId) {
        if let Some(start) = self.find(task) {
            start.has_other_user.store(true, Ordering::SeqCst);
        }
    }

    pub(in crate::linux) fn note_signal(&self, task: &TaskId) {
        if let Some(start) = self.find(task) {
            start.was_signaled.store(true, Ordering::SeqCst);
        }
    }

    /// Waits until the volumes of a container that has exited are emptied, or are known to stay.
    pub(in crate::linux) async fn await_conclusion(&self, task: &TaskId) {
        let concluded = self.find(task).map(|start| start.concluded.clone());
        if let Some(concluded) = concluded {
            concluded.cancelled().await;
        }
    }
}

impl Volumes {
    /// Returns `None` unless the task is a database whose own volumes are all empty and unused.
    pub(in crate::linux) async fn begin_first_start(
        self: &Arc<Self>,
        assignment: &Assignment,
    ) -> Result<Option<Arc<FirstStart>>, VolumeError> {
        let volumes = resettable_volumes(assignment);
        if volumes.is_empty() {
            return Ok(None);
        }
        // Registering before the checks ensures that any other user is either found by them, or noted later.
        let start = self.first_starts.register(assignment, volumes);
        for name in &start.volumes {
            // Mounting verifies the volume's identity, and completes an interrupted import.
            let identity = assignment.identities.get(name).copied();
            let data = self.mount(&Wanted { name: name.clone(), file_system: None, identity }).await?.path;
            let (this, volume) = (Arc::clone(self), name.clone());
            let is_new = blocking(move || Ok(has_no_files(&data)? && this.is_unused_and_local(&volume)?)).await;
            if !is_new.map_err(failed(format!("read volume {name}")))? {
                return Ok(None);
            }
        }
        Ok(Some(start))
    }

    fn is_unused_and_local(&self, name: &VolumeName) -> io::Result<bool> {
        let data = self.home(name).join("data");
        Ok(!self.is_importing(name)
            && !self.imports.mounting.is_in_use(name)
            && !import::is_elsewhere(&data)?
            && mounts_of::container_with(&data)?.is_none())
    }

    /// Empties the volumes of a container that has exited, unless they have had another user. Blocks on disk I/O.
    pub(in crate::linux) fn undo_first_start(&self, start: &FirstStart, trash: &Trash) -> Result<(), VolumeError> {
        let undone = self.without_new_writers(&start.volumes, || {
            if start.has_other_user() {
                return Ok(());
            }
            for name in &start.volumes {
                self.empty_after_failure(name, start, trash)?;
                self.first_starts.failed_specs.lock().insert(name.clone(), Arc::clone(&start.spec));
            }
            Ok(())
        });
        // `None`: the volumes are busy, so they have another user and stay as they are.
        undone.unwrap_or(Ok(()))
    }

    fn empty_after_failure(&self, name: &VolumeName, start: &FirstStart, trash: &Trash) -> Result<(), VolumeError> {
        let step = || failed(format!("empty volume {name}"));
        let home = self.home(name);
        if has_no_files(&home.join("data")).map_err(step())? {
            return Ok(());
        }
        let remains = VolumeName::new(format!("{}.failed-start", kept_stem(name)));
        let remains = remains.map_err(|error| step()(io::Error::other(error)))?;
        let remains_home = self.home(&remains);
        // The directory has a mark if a user is reverting to it, or has given a volume this name.
        let is_in_use = self.exporting.is_in_use(&remains) || Mark::read(&remains_home).map_err(step())?.is_some();
        // The agent has interrupted this attempt, so it may have written less than the earlier one.
        let are_remains_more_complete = start.was_signaled() && remains_home.exists();
        if start.repeats_failure && (is_in_use || are_remains_more_complete) {
            let discarded = home.join("failed-start");
            // The directory exists if the agent has crashed while it discarded an earlier attempt's files.
            trash.take(&discarded).map_err(step())?;
            return move_files(&home, &discarded).and_then(|()| trash.take(&discarded)).map_err(step());
        }
        if is_in_use {
            let reason = format!("{remains}, which would get its files, is in use");
            return Err(VolumeError::Impossible { what: format!("emptying volume {name}"), reason });
        }
        self.remove(&remains, trash)?;
        move_files(&home, &remains_home).map_err(step())?;
        tracing::warn!(volume = %name, %remains, "emptied the volume, because its database's first start has failed");
        Ok(())
    }
}

/// The task's volumes with data that are emptied after a failed first start.
fn resettable_volumes(assignment: &Assignment) -> Vec<VolumeName> {
    let Some(named) = &assignment.resettable_volumes else { return Vec::new() };
    let name = |mount: &Mount| match mount {
        Mount::Volume { name: Some(name), .. } => named.get(name).cloned(),
        Mount::Volume { target, .. } => Some(VolumeName::of_replica(&assignment.service, &assignment.slot, target)),
        _ => None,
    };
    let mut volumes = Vec::from_iter(assignment.spec.storage_mounts().filter_map(name));
    // A volume may be mounted twice, but its lock cannot be taken twice.
    volumes.sort();
    volumes.dedup();
    volumes
}

/// Whether a volume's `data` is empty, or is a stored directory that has only its own records. The next container's
/// start creates those again.
fn has_no_files(data: &Path) -> io::Result<bool> {
    let is_stored_directory = data.join(MANIFEST).try_exists()?;
    for entry in fs::read_dir(data)? {
        let entry = entry?;
        let is_record = entry.file_name() == MANIFEST || entry.file_name() == STORED_ENTRY && is_empty(&entry.path())?;
        if !is_stored_directory || !is_record {
            return Ok(false);
        }
    }
    Ok(true)
}

fn is_empty(directory: &Path) -> io::Result<bool> {
    Ok(fs::read_dir(directory)?.next().is_none())
}

/// Exchanges `data` in a volume's directory for an empty one. After a crash, the volume has all of its files or none.
fn move_files(home: &Path, new_home: &Path) -> io::Result<()> {
    let (data, new_data) = (home.join("data"), new_home.join("data"));
    private_dir(new_home)?;
    fs::create_dir(&new_data)?;
    new_home.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all())?;
    renameat2(AT_FDCWD, &data, AT_FDCWD, &new_data, RenameFlags::RENAME_EXCHANGE)?;
    File::open(new_home)?.sync_all()?;
    File::open(home)?.sync_all()
}
