//! The files and logs of plain containers, which outlive their tasks.
//!
//! ```text
//! DATA/plain/ID/files/        upper and work directory of its overlay
//! DATA/plain/ID/disk          with a disk limit: the file system image that is mounted on files/
//! DATA/plain/ID/linked/       the containers that link to it
//! DATA/plain/ID/logs/         the log of all its tasks
//! DATA/plain/ID/task          the ID of its current or last task
//! DATA/plain/ID/stopped.json  its layers and mounts, for access while it is stopped
//! ```
//!
//! Requests name a container by [`TaskId::of_container`].
//!
//! Guarantees: the files are deleted only at the controller's explicit request. They have at most one writable mount at
//! a time, because a start and a copy both hold the container's lock.

use std::{
    fs::{self, File},
    io,
    os::{
        fd::OwnedFd,
        unix::fs::{OpenOptionsExt, PermissionsExt},
    },
    path::{Path, PathBuf},
    sync::Arc,
};

use nix::{
    mount::{MsFlags, mount},
    unistd::{chdir, chroot},
};
use roster_archive::Root;
use roster_model::{
    assignment::Assignment,
    id::{ServiceId, Slot, TaskId, VolumeName},
    spec::Mount,
};
use roster_runtime::sys;
use roster_shim::record;
use roster_util::task::blocking;
use serde::{Deserialize, Serialize};
use tokio::sync::OwnedMutexGuard;

use super::{Containers, RootImage, api_socket, kept};
use crate::{
    Phase, RuntimeError,
    linux::{
        disk::{self, private_dir},
        etc,
        failure::failed,
        volumes::{Ready, with_declared, without_absent_sockets},
    },
};

const DIRECTORY: &str = "plain";
const FILES: &str = "files";
const STOPPED: &str = "stopped.json";

#[derive(Debug, Serialize, Deserialize)]
struct Stopped {
    assignment: Assignment,
    /// The image's layers, topmost first.
    lower: Vec<PathBuf>,
}

/// Keeps the mounts of a stopped container in place, and the container from starting.
#[derive(Debug)]
pub(in crate::linux) struct Opened {
    _namespace: File,
    _volumes: Ready,
    _lock: OwnedMutexGuard<()>,
}

impl Containers {
    fn plain_dir(&self, id: &TaskId) -> PathBuf {
        self.config.data_dir.join(DIRECTORY).join(id.as_str())
    }

    /// The directory of the plain container with this ID. `None` for the ID of a task.
    pub(super) fn plain(&self, id: &TaskId) -> Option<PathBuf> {
        Some(self.plain_dir(id)).filter(|dir| dir.is_dir())
    }

    /// The directory that has the `upper` and `work` directories of the task's overlay.
    pub(super) fn writable_dir(&self, assignment: &Assignment) -> PathBuf {
        match container_of(assignment) {
            Some(id) => self.plain_dir(&id).join(FILES),
            None => self.layer_dir(&assignment.task),
        }
    }

    /// The current or last task of the plain container with this ID, or else the ID itself.
    pub(in crate::linux) fn task_of(&self, id: &TaskId) -> TaskId {
        let task = fs::read_to_string(self.plain_dir(id).join("task"));
        task.ok().and_then(|task| TaskId::new(task).ok()).unwrap_or_else(|| id.clone())
    }

    /// Makes the container's files ready to be mounted by this task. The caller holds the container's lock.
    pub(super) fn begin_plain_run(&self, id: &TaskId, assignment: &Assignment) -> Result<(), RuntimeError> {
        self.refuse_running(id)?;
        self.provide_files(id, assignment)?;
        let written = fs::write(self.plain_dir(id).join("task"), assignment.task.as_str());
        written.map_err(|error| failed("record its task".to_owned(), error))
    }

    fn refuse_running(&self, id: &TaskId) -> Result<(), RuntimeError> {
        match self.phase(&self.task_of(id))? {
            Phase::Running(_) => Err(failed(format!("use the files of container {id}"), "it is running")),
            _ => Ok(()),
        }
    }

    /// Creates what is missing, and mounts the disk again after a reboot. Nothing may have the files mounted.
    fn provide_files(&self, id: &TaskId, assignment: &Assignment) -> Result<(), RuntimeError> {
        let dir = self.plain_dir(id);
        let (files, image) = (dir.join(FILES), dir.join("disk"));
        let step = |error| failed(format!("prepare the container's files in {}", dir.display()), error);
        private_dir(&files).map_err(step)?;
        // The node's default limit may have been set after the container got its files, which a disk would hide.
        let is_new = !image.exists() && !files.join("upper").exists();
        if let Some(size) = assignment.spec.resources.limits.disk.or(self.config.disk).filter(|_| is_new) {
            disk::make_durable(&image, size)?;
        }
        let provide = || {
            if image.exists() {
                disk::mount_again(&image, &files)?;
            }
            if !files.join("upper").exists() {
                // The upper directory's mode becomes that of `/` in the container.
                fs::create_dir(files.join("upper"))?;
                fs::set_permissions(files.join("upper"), fs::Permissions::from_mode(etc::ENTERABLE))?;
            }
            kept::renew_work(&files.join("work"))
        };
        provide().map_err(step)
    }

    /// Records what [`Self::open_stopped`] and [`Self::layers`] need, and creates the container's volumes.
    pub(in crate::linux) async fn prepare_stopped(
        self: &Arc<Self>,
        assignment: &Assignment,
        image: RootImage<'_>,
    ) -> Result<(), RuntimeError> {
        let _lock = self.lock(&assignment.task).lock_owned().await;
        let assignment =
            with_declared(&without_absent_sockets(&api_socket::without(assignment)), image.config).into_owned();
        let stopped = Stopped { assignment, lower: self.layers_of(&image) };
        self.volumes.ready(&stopped.assignment, stopped.lower.clone()).await?;
        let this = self.clone();
        blocking(move || {
            let id = &stopped.assignment.task;
            // It may have started since the controller sent the request.
            if this.refuse_running(id).is_ok() {
                this.provide_files(id, &stopped.assignment)?;
            }
            record::write(&this.plain_dir(id), STOPPED, &stopped)
                .map_err(|error| failed("record its layers".to_owned(), error))
        })
        .await
    }

    /// The layers of a stopped container, the writable one first.
    pub(super) fn stopped_layers(dir: &Path) -> Result<Vec<PathBuf>, RuntimeError> {
        Ok([dir.join(FILES).join("upper")].into_iter().chain(read(dir)?.lower).collect())
    }

    /// Opens the root of a stopped plain container, with its volumes and bind mounts. `None` if it runs, or if the ID
    /// is that of a task.
    pub(in crate::linux) async fn open_stopped(
        self: &Arc<Self>,
        id: &TaskId,
    ) -> Result<Option<(Root, Opened)>, RuntimeError> {
        let Some(dir) = self.plain(id) else { return Ok(None) };
        let lock = self.lock(id).lock_owned().await;
        if self.refuse_running(id).is_err() {
            return Ok(None);
        }
        let Stopped { assignment, lower } = read(&dir)?;
        let volumes = self.volumes.ready(&assignment, lower.clone()).await?;
        let source = |mount: &Mount| match mount {
            Mount::Bind { source, target, read_only, .. } => Some((source.clone(), target.clone(), *read_only)),
            Mount::Volume { target, read_only, .. } => {
                Some((volumes.sources.get(target)?.clone(), target.clone(), *read_only))
            }
            Mount::Tmpfs { .. } | Mount::Sent { .. } => None,
        };
        let mut mounts: Vec<_> = assignment.spec.mounts.iter().filter_map(source).collect();
        mounts.sort_by_key(|(_, target, _)| target.components().count());
        let open = move || {
            let mount = || mount_stopped(&dir, &lower, &mounts, assignment.spec.read_only);
            kept::on_own_thread(mount).map_err(|error| failed("open the stopped container's files".to_owned(), error))
        };
        let (root, namespace) = blocking(open).await?;
        Ok(Some((Root::whole(root), Opened { _namespace: namespace, _volumes: volumes, _lock: lock })))
    }

    /// Deletes the container's files and log and, with `volumes`, its anonymous volumes.
    pub(in crate::linux) async fn delete_plain(
        self: &Arc<Self>,
        service: &ServiceId,
        volumes: bool,
    ) -> Result<(), RuntimeError> {
        let (this, id) = (self.clone(), TaskId::of_container(service));
        let prefix = VolumeName::prefix_of_replica(service, &Slot::Replica(1));
        let _lock = self.lock(&id).lock_owned().await;
        blocking(move || {
            this.refuse_running(&id)?;
            let dir = this.plain_dir(&id);
            let deleted = disk::unmount(&dir.join(FILES)).and_then(|()| this.trash.take(&dir));
            deleted.map_err(|error| failed(format!("delete {}", dir.display()), error))?;
            let all = if volumes { this.volumes.list(&[], false)? } else { Vec::new() };
            let mut own = all.iter().filter(|volume| volume.name.as_str().starts_with(&prefix));
            Ok(own.try_for_each(|volume| this.remove_volume(&volume.name))?)
        })
        .await
    }
}

/// The ID of the plain container that the task is a run of.
pub(super) fn container_of(assignment: &Assignment) -> Option<TaskId> {
    assignment.spec.plain.map(|_| TaskId::of_container(&assignment.service))
}

fn read(dir: &Path) -> Result<Stopped, RuntimeError> {
    let stopped =
        record::read(&dir.join(STOPPED)).and_then(|record| record.ok_or_else(|| io::ErrorKind::NotFound.into()));
    stopped.map_err(|error| failed(format!("read {}", dir.join(STOPPED).display()), error))
}

/// Mounts the container's files in a new mount namespace of this thread, and changes the thread's root. Returns that
/// root and the namespace, with which the mounts end. Each of `mounts` is a source, a target and whether it is read-only.
fn mount_stopped(
    dir: &Path,
    lower: &[PathBuf],
    mounts: &[(PathBuf, PathBuf, bool)],
    read_only: bool,
) -> io::Result<(File, File)> {
    let (files, place) = (dir.join(FILES), dir.join("root"));
    private_dir(&place)?;
    kept::renew_work(&files.join("work"))?;
    kept::mount_privately(lower, Some((&files.join("upper"), &files.join("work"))), &place)?;
    let namespace = File::open("/proc/thread-self/ns/mnt")?;
    let open = |(source, ..): &(PathBuf, PathBuf, bool)| Ok((sys::clone_mount(source, true)?, source.is_dir()));
    let sources: Vec<(OwnedFd, bool)> = mounts.iter().map(open).collect::<io::Result<_>>()?;
    // From here on, the container's symbolic links cannot lead to the host's files.
    chdir(&place)?;
    chroot(".")?;
    let protect = |path: &Path| {
        let flags = MsFlags::MS_BIND | MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY | MsFlags::MS_NODEV;
        mount(None::<&str>, path, None::<&str>, flags, None::<&str>)
    };
    for ((source, is_dir), (_, target, read_only)) in sources.into_iter().zip(mounts) {
        if !target.exists() {
            fs::create_dir_all(if is_dir { target } else { target.parent().unwrap_or(target) })?;
            if !is_dir {
                File::create_new(target)?;
            }
        }
        // With `O_PATH`, a FIFO in the target's place cannot block.
        sys::attach_mount(source, File::options().read(true).custom_flags(nix::libc::O_PATH).open(target)?)?;
        if *read_only {
            protect(target)?;
        }
    }
    if read_only {
        protect(Path::new("/"))?;
    }
    Ok((File::open("/")?, namespace))
}

/// Unmounts the disks of all plain containers in an agent's data directory.
pub fn unmount_disks(data_dir: &Path) -> io::Result<()> {
    match fs::read_dir(data_dir.join(DIRECTORY)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        entries => entries?.try_for_each(|entry| disk::unmount(&entry?.path().join(FILES))),
    }
}
