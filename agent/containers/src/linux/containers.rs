//! Creates, lists, stops and removes the containers of one agent, given an unpacked image and a network.
//!
//! ```text
//! RUN/tasks/TASK/        config.json, the shim's records
//! RUN/lease              until when singletons may run
//! DATA/containers/TASK/  upper and work directory of its overlay, generated /etc files: all it can write to
//! DATA/disks/TASK        with a disk limit: the file system image that is mounted on the directory above
//! DATA/logs/TASK/        its log, which outlives it: see [`super::logs`]
//! DATA/volumes/          see [`super::volumes`]
//! DATA/kept/TASK/        a failed container, kept for inspection: see [`kept`]
//! DATA/plain/ID/         the files and log of a plain container: see [`plain`]
//! DATA/spare/N           a removed container's sent files, for its replacement: see [`spare_copies`]
//! CGROUP/PARENT/TASK     in each hierarchy
//! ```
//!
//! No container state is kept in memory: each operation reads these paths and the process table. The exceptions are a
//! lock per task, so that creation and removal never overlap, the observer of a database's [`first_start`], and the list
//! of spare copies. Operations block on the kernel only briefly, and run on tokio's blocking threads.

mod api_socket;
mod budget;
pub(super) mod create;
mod first_start;
mod inside;
pub mod kept;
mod lifecycle;
mod links;
pub mod plain;
mod preflight;
mod removal;
pub(super) mod reservations;
mod secret_variables;
mod sent_files;
pub(super) mod snapshot_pause;
mod spare_copies;
mod throttle;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use nix::unistd::{SysconfVar, sysconf};
use oci_spec::image::ImageConfiguration;
use parking_lot::Mutex;
use roster_model::{
    cause::Cause,
    id::{NodeId, TaskId, VolumeName},
};
use roster_runtime::{
    cgroup::{CgroupDirs, Hierarchies},
    identity::Identity,
    signal,
};
use roster_shim::{
    clock::{self, BootTime},
    external_runtime::ExternalRuntime,
    record::{BundleDir, Running},
    report::cause,
};
use tokio::sync::{Notify, Semaphore, watch};

use super::{
    apparmor::DefaultProfile,
    bundle::ANNOTATION_STOP_SIGNAL,
    disk::{self, Disks, private_dir},
    etc,
    failure::failed,
    logs::LogIndex,
    shim_binary::ShimBinary,
    trash::Trash,
    volumes::{VolumeError, Volumes},
};
use crate::{Ended, Exit, Observed, Phase, RuntimeError, Started, cdi::Cdi, secrets::Files};

/// Maximum number of concurrent container starts. More would only contend for CPUs and kernel locks.
const START_CONCURRENCY: usize = 8;
/// Clock ticks per second if `sysconf` fails. This is the value on nearly all systems.
const DEFAULT_CLOCK_TICKS: u64 = 100;

/// Where an agent's containers are stored. Agents with different directories and cgroup parents do not interfere.
#[derive(Clone, Debug)]
pub struct ContainersConfig {
    /// Directory for large or persistent data. The unpacked images need not be on the same file system.
    pub data_dir: PathBuf,
    /// Directory on tmpfs, for state that must not survive a reboot.
    pub run_dir: PathBuf,
    /// The parent cgroup, relative to the root of each hierarchy.
    pub cgroup_parent: String,
    pub node: NodeId,
    /// Path of the `roster-shim` executable.
    pub shim: PathBuf,
    /// External OCI runtimes that services may select, by name.
    pub runtimes: BTreeMap<String, ExternalRuntime>,
    /// The CDI devices that services may request by name.
    pub cdi: Arc<Cdi>,
    /// Default disk limit of a container in bytes; `None`: no limit.
    pub disk: Option<u64>,
    /// Maximum number of failed containers kept for inspection; 0: none.
    pub keep_failed: usize,
}

/// The parts of its images that a container needs.
#[derive(Clone, Copy, Debug)]
pub struct RootImage<'a> {
    pub config: &'a ImageConfiguration,
    /// Unpacked layers, lowest first.
    pub layers: &'a [PathBuf],
    /// The unpacked layer of each of the spec's sent files, in the spec's order.
    pub sent_layers: &'a [PathBuf],
}

/// A running container's kernel-level handles: its init process, cgroup and disk.
#[derive(Clone, Debug)]
pub struct RunningContainer {
    /// The container's name, which is also that of its cgroup.
    pub task: TaskId,
    pub init: Identity,
    pub cgroup: CgroupDirs,
    /// The mount point of its own file system, if it has a disk limit.
    pub disk: Option<PathBuf>,
}

#[derive(Debug)]
pub struct Containers {
    pub(super) config: ContainersConfig,
    hierarchies: Hierarchies,
    shim: ShimBinary,
    apparmor: DefaultProfile,
    disks: Disks,
    trash: Trash,
    spare_copies: spare_copies::SpareCopies,
    volumes: Arc<Volumes>,
    /// Secrets and configs.
    pub(super) files: Arc<Files>,
    /// A layer below every image with the standard mount points, so that none has to be created in an upper directory.
    base: PathBuf,
    starts: Semaphore,
    pub(super) logs: Arc<LogIndex>,
    /// Per-task locks, held while a container is created or removed.
    busy: Mutex<HashMap<TaskId, Arc<tokio::sync::Mutex<()>>>>,
    pause_locks: snapshot_pause::PauseLocks,
    /// Kept containers that have an active `rctl debug` session.
    inspected: watch::Sender<BTreeSet<TaskId>>,
    /// Notified when a container with a socket for the Docker API has started.
    pub(super) new_api_socket: Notify,
    /// Notified when volumes may have been created, changed or removed.
    pub(super) volume_changes: watch::Sender<()>,
}

#[derive(Debug, thiserror::Error)]
#[error("cannot {doing}: {source}")]
pub struct OpenError {
    doing: String,
    source: Box<dyn std::error::Error + Send + Sync>,
}

impl OpenError {
    pub(super) fn new(doing: String, source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        Self { doing, source: source.into() }
    }
}

impl Containers {
    /// Creates the directories, finishes an earlier agent's deletions, and opens the cgroup hierarchies.
    pub fn open(config: ContainersConfig) -> Result<Self, OpenError> {
        let failed = |doing: String| move |source: io::Error| OpenError::new(doing, source);
        let disks = Disks(config.data_dir.join("disks"));
        let data = ["containers", "logs", "kept"].map(|name| config.data_dir.join(name));
        for dir in data.iter().chain([&config.run_dir.join("tasks"), &disks.0]) {
            private_dir(dir).map_err(failed(format!("create the directory {}", dir.display())))?;
        }
        if let Some(reason) = config.disk.and_then(|_| disk::unsupported_reason()) {
            return Err(OpenError::new("limit containers' files (--container-disk)".to_owned(), reason));
        }
        let base = config.data_dir.join("base");
        etc::make_base_layer(&base).map_err(failed(format!("create the base layer {}", base.display())))?;
        let hierarchies =
            Hierarchies::open().map_err(|error| OpenError::new("use control groups".to_owned(), error))?;
        let shim = ShimBinary::open(&config.shim).map_err(failed(format!(
            "use {} to create containers (it is installed beside roster-agent)",
            config.shim.display()
        )))?;
        let trash = Trash::open(vec![config.data_dir.join("trash"), config.run_dir.join("trash")])
            .map_err(failed("open the trash directories".to_owned()))?;
        let spare_copies = spare_copies::SpareCopies::open(config.data_dir.join("spare"), &trash)
            .map_err(failed("prepare the directory for spare copies of sent files".to_owned()))?;
        let files = Files::new(&config.run_dir);
        let volumes = Volumes::open(&config.data_dir, &config.run_dir, config.node.clone())
            .map_err(failed("remove leftover temporary volume mounts".to_owned()))?;
        volumes.remove_backup_copies(&trash);
        let logs = LogIndex::new(&config.data_dir, ["containers", "kept"].map(|name| config.data_dir.join(name)));
        let starts = Semaphore::new(START_CONCURRENCY);
        let containers = Self {
            config,
            hierarchies,
            shim,
            apparmor: DefaultProfile::new(),
            disks,
            trash,
            spare_copies,
            volumes: Arc::new(volumes),
            files: Arc::new(files),
            base,
            starts,
            logs: Arc::new(logs),
            busy: Mutex::default(),
            pause_locks: snapshot_pause::PauseLocks::default(),
            inspected: watch::Sender::default(),
            new_api_socket: Notify::new(),
            volume_changes: watch::Sender::default(),
        };
        let readied = containers.recover_kept().and_then(|()| containers.evict_kept());
        readied.map_err(|error| OpenError::new("prepare the kept containers".to_owned(), error))?;
        if let Err(error) = containers.end_squeeze(snapshot_pause::FREEZE_ID) {
            tracing::warn!("cannot thaw a container after an interrupted snapshot; its shim will: {error}");
        }
        Ok(containers)
    }

    /// The directory of a task's or a plain container's log, whether or not the task still exists.
    pub fn log_dir(&self, task: &TaskId) -> PathBuf {
        self.plain(task).map_or_else(|| self.config.data_dir.join("logs").join(task.as_str()), |dir| dir.join("logs"))
    }

    fn bundle(&self, task: &TaskId) -> BundleDir {
        BundleDir(self.config.run_dir.join("tasks").join(task.as_str()))
    }

    /// The parent cgroup's path within each hierarchy.
    fn parent(&self) -> PathBuf {
        Path::new("/").join(self.config.cgroup_parent.trim_matches('/'))
    }

    fn group(&self, task: &TaskId) -> PathBuf {
        self.parent().join(task.as_str())
    }

    fn cgroup(&self, task: &TaskId) -> Result<CgroupDirs, RuntimeError> {
        let found = self.hierarchies.dirs(&self.group(task));
        found.map_err(|error| RuntimeError { cause: cause(error), transient: true })
    }

    fn layer_dir(&self, task: &TaskId) -> PathBuf {
        self.config.data_dir.join("containers").join(task.as_str())
    }

    /// The file that is mounted on the container's `/etc/hosts`.
    pub(super) fn hosts_file(&self, task: &TaskId) -> PathBuf {
        self.layer_dir(task).join("hosts")
    }

    /// Lists every container of which any trace exists, including those of earlier agents.
    pub fn list(&self) -> Result<Vec<Observed>, RuntimeError> {
        let mut tasks = BTreeSet::new();
        for dir in [
            &self.config.run_dir.join("tasks"),
            &self.config.data_dir.join("containers"),
            &self.disks.0,
            &self.kept_dir(),
        ] {
            let entries = fs::read_dir(dir).map_err(|error| failed(format!("list {}", dir.display()), error))?;
            for entry in entries {
                let entry = entry.map_err(|error| failed(format!("list {}", dir.display()), error))?;
                // Ignore names that are not task ids.
                tasks.extend(entry.file_name().into_string().ok().and_then(|name| TaskId::new(name).ok()));
            }
        }
        let groups = self.hierarchies.list(&self.parent()).map_err(|error| failed("list cgroups".to_owned(), error))?;
        tasks.extend(groups.into_iter().filter_map(|name| TaskId::new(name).ok()));
        let observed = |task: TaskId| {
            let phase = self.phase(&task)?;
            let is_running = matches!(phase, Phase::Running(_));
            // The shim records its freeze before it begins, and removes the record after the thaw. Either can happen
            // between these checks.
            let frozen =
                is_running && self.is_frozen(&task) && !self.is_frozen_by_fault(&task) && self.is_frozen(&task);
            let oom_kills = if is_running { self.cgroup(&task)?.out_of_memory().kills } else { 0 };
            Ok(Observed { task, phase, frozen, oom_kills })
        };
        tasks.into_iter().map(observed).collect()
    }

    pub(super) fn phase(&self, task: &TaskId) -> Result<Phase, RuntimeError> {
        let bundle = self.bundle(task);
        let unreadable = |error| failed(format!("read the records in {}", bundle.0.display()), error);
        let Some(running) = bundle.running().map_err(unreadable)? else {
            return Ok(if self.kept_bundle(task).is_some() { Phase::Kept } else { Phase::Broken });
        };
        // Check liveness first: a shim that exits between the two checks has already written its exit record.
        let alive = running.shim.is_running();
        match bundle.ended().map_err(unreadable)? {
            Some(ended) => Ok(Phase::Ended(ended)),
            None if alive => Ok(Phase::Running(running.into())),
            None => Ok(Phase::Ended(Ended::new(Exit::ShimLost, clock::now()))),
        }
    }

    pub(super) fn volumes(&self) -> &Arc<Volumes> {
        &self.volumes
    }

    /// Blocks only briefly: the files are deleted in the background.
    pub(super) fn remove_volume(&self, name: &VolumeName) -> Result<(), VolumeError> {
        self.volumes.remove(name, &self.trash)
    }

    /// Renames a directory below the data directory, and deletes it in the background. On a full disk, this blocks until
    /// it is deleted.
    pub fn move_to_trash(&self, directory: &Path) -> io::Result<()> {
        self.trash.take(directory)
    }

    pub(super) fn remove_backup_copies(&self) {
        self.volumes.remove_backup_copies(&self.trash);
    }

    fn lock(&self, task: &TaskId) -> Arc<tokio::sync::Mutex<()>> {
        let mut busy = self.busy.lock();
        // Drop the locks that are neither held nor awaited.
        busy.retain(|_, lock| Arc::strong_count(lock) > 1);
        busy.entry(task.clone()).or_default().clone()
    }
}

impl From<Running> for Started {
    fn from(running: Running) -> Self {
        let Running { init, address, at, .. } = running;
        Self { pid: init.pid, address, at, since_boot: begun(init) }
    }
}

/// A process's start time according to the kernel, accurate to a clock tick. It needs no record and cannot be changed.
fn begun(process: Identity) -> BootTime {
    let ticks = sysconf(SysconfVar::CLK_TCK).ok().flatten().and_then(|ticks| u64::try_from(ticks).ok());
    BootTime(Duration::from_millis(process.start.saturating_mul(1000) / ticks.unwrap_or(DEFAULT_CLOCK_TICKS).max(1)))
}

fn stop_signal(spec: &oci_spec::runtime::Spec) -> Result<i32, RuntimeError> {
    let name = spec.annotations().as_ref().and_then(|annotations| annotations.get(ANNOTATION_STOP_SIGNAL));
    let Some(name) = name else { return Ok(nix::libc::SIGTERM) };
    signal::parse(name).ok_or_else(|| RuntimeError {
        cause: Cause::Impossible {
            what: format!("stopping with signal {name:?}"),
            reason: "there is no such signal: write SIGTERM, TERM or 15".to_owned(),
        },
        transient: false,
    })
}

fn unknown(task: &TaskId) -> RuntimeError {
    let cause = Cause::Impossible {
        what: format!("finding the container of task {task}"),
        reason: "there is none on this node".to_owned(),
    };
    RuntimeError { cause, transient: false }
}
