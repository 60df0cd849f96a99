//! Failed containers that are kept for inspection.
//!
//! ```text
//! DATA/kept/TASK/  the upper directory, the generated /etc files, config.json with these paths, and kept.json; with a
//!                  disk limit, the first two are on the file system image `disk`, which is mounted at files/
//! DATA/logs/TASK/  its log, which is not pruned while the container is kept
//! ```
//!
//! The controller decides which containers to keep, one per slot. This module only keeps them and limits their number.
//!
//! Guarantees: a container counts as kept once a single rename has moved its directory into place; work interrupted
//! before that is redone or removed. Nothing is kept on a nearly full disk. A container stays for as long as an
//! `rctl debug` session uses it.

use std::{
    fs, io,
    os::fd::AsRawFd,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use nix::{
    mount::{MntFlags, MsFlags, mount, umount2},
    sched::{CloneFlags, unshare},
};
use oci_spec::runtime::Spec;
use roster_archive::Root;
use roster_model::{id::TaskId, time::Timestamp};
use roster_proto::wire;
use roster_runtime::cgroup::CgroupDirs;
use roster_shim::{
    Call, clock,
    record::{self, BundleDir},
};
use roster_util::task::start_blocking;
use roster_util::{disk_space::has_room, task::blocking};
use serde::{Deserialize, Serialize};

use super::{Containers, secret_variables};
use crate::{
    Ended, Exit, RuntimeError,
    linux::{
        disk,
        failure::failed,
        live::{self, LiveError, LiveInput, LiveOutput},
    },
};

/// Default maximum number of failed containers kept on one node.
pub const KEPT: usize = 32;
/// The file that marks a directory as a kept container.
const RECORD: &str = "kept.json";
/// For a container with a disk limit: its file system image, and that image's mount point.
const DISK: &str = "disk";
pub(super) const FILES: &str = "files";
/// How long to wait for an earlier debug session to finish.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The metadata stored with a kept container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptRecord {
    pub started: Timestamp,
    pub ended: Ended,
    pub figures: Figures,
}

/// The final statistics of its cgroups. `None` means that the kernel did not account the value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Figures {
    /// CPU time in nanoseconds.
    pub cpu: Option<u64>,
    /// Peak memory usage in bytes.
    pub memory_peak: Option<u64>,
    pub memory_limit: Option<u64>,
    /// Number of processes killed by the OOM killer.
    pub oom_kills: u64,
    /// Peak number of processes and threads.
    pub pids_peak: Option<u64>,
    /// Block I/O in bytes.
    pub read: Option<u64>,
    pub written: Option<u64>,
}

impl Figures {
    fn of(cgroup: &CgroupDirs) -> Self {
        let stats = cgroup.stats();
        let memory = cgroup.out_of_memory();
        let number = |name: &str| {
            cgroup.0.iter().find_map(|dir| fs::read_to_string(dir.join(name)).ok()?.trim().parse::<u64>().ok())
        };
        let moved = |op: &str| {
            let entries = stats.blkio.io_service_bytes_recursive.as_ref()?;
            Some(entries.iter().filter(|entry| entry.op.eq_ignore_ascii_case(op)).map(|entry| entry.value).sum())
        };
        Self {
            cpu: stats.cpu.usage.total,
            memory_peak: stats.memory.usage.max,
            memory_limit: memory.limit,
            oom_kills: memory.kills,
            pids_peak: number("pids.peak"),
            read: moved("read"),
            written: moved("write"),
        }
    }
}

fn recorded(bundle: &BundleDir) -> io::Result<Option<KeptRecord>> {
    record::read(&bundle.file(RECORD))
}

/// Held during a debug session in a kept container.
struct Inspection {
    containers: Arc<Containers>,
    task: TaskId,
}

impl Drop for Inspection {
    fn drop(&mut self) {
        self.containers.inspected.send_modify(|all| _ = all.remove(&self.task));
    }
}

impl Containers {
    pub(super) fn kept_dir(&self) -> PathBuf {
        self.config.data_dir.join("kept")
    }

    pub(super) fn kept_place(&self, task: &TaskId) -> PathBuf {
        self.kept_dir().join(task.as_str())
    }

    /// The directory of the kept container, if the task has one.
    pub(super) fn kept_bundle(&self, task: &TaskId) -> Option<BundleDir> {
        let place = self.kept_place(task);
        place.is_dir().then_some(BundleDir(place))
    }

    pub fn is_kept(&self, task: &TaskId) -> bool {
        self.kept_bundle(task).is_some()
    }

    /// Tears down everything except the files to keep. Returns false if the container was removed instead, because
    /// there was nothing to keep or no space.
    pub async fn keep(self: &Arc<Self>, task: &TaskId) -> Result<bool, RuntimeError> {
        let lock = self.lock(task);
        let _guard = lock.lock().await;
        let (this, task) = (self.clone(), task.clone());
        blocking(move || {
            if let Err(error) = this.logs.note_failure(&task, roster_shim::clock::now()) {
                tracing::warn!(%task, "cannot mark its log as that of a failure: {error}");
            }
            this.logs.note_removal(&task);
            let kept = this.keep_now(&task)?;
            this.evict_kept()?;
            Ok(kept)
        })
        .await
    }

    fn keep_now(&self, task: &TaskId) -> Result<bool, RuntimeError> {
        let step = |error: io::Error| failed(format!("keep the failed container of task {task}"), error);
        if self.kept_bundle(task).is_none() {
            let wanted = self.config.keep_failed > 0;
            let room = wanted && has_room(&self.config.data_dir).map_err(step)?;
            if !room || !self.set_aside(task).map_err(step)? {
                return self.tear_down(task).map(|()| false);
            }
            self.move_disk_image(task).map_err(step)?;
            // The rename comes last: after it the container counts as kept, so everything else must already be gone.
            self.tear_down_all_but(task, &self.layer_dir(task))?;
            fs::rename(self.layer_dir(task), self.kept_place(task)).map_err(step)?;
        }
        mount_disk(&BundleDir(self.kept_place(task))).map_err(step)?;
        Ok(true)
    }

    fn move_disk_image(&self, task: &TaskId) -> io::Result<()> {
        match fs::rename(self.disks.of(task), self.layer_dir(task).join(DISK)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Writes the container's metadata next to its files. Returns false if the container never started.
    fn set_aside(&self, task: &TaskId) -> io::Result<bool> {
        let (bundle, dir) = (self.bundle(task), self.layer_dir(task));
        let aside = BundleDir(dir.clone());
        if recorded(&aside)?.is_some() {
            return Ok(true);
        }
        let Some(running) = bundle.running()? else { return Ok(false) };
        let cgroup = self.cgroup(task).map_err(io::Error::other)?;
        cgroup.kill()?;
        self.end_shim(task)?;
        let lost = || Ended::new(Exit::ShimLost, clock::now());
        let ended = bundle.ended()?.unwrap_or_else(lost);
        let mut spec = bundle.spec().map_err(io::Error::other)?;
        let files = self.kept_place(task).join(if self.disks.of(task).exists() { FILES } else { "" });
        rewrite_paths(&mut spec, &dir, &files);
        secret_variables::remove(&mut spec);
        // The container's own disk may be full, so move its mount aside and write the metadata outside of it.
        disk::move_mount(&dir, &dir.join(FILES))?;
        fs::write(aside.config(), serde_json::to_vec(&spec)?)?;
        match fs::create_dir(aside.rootfs()) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        let record = KeptRecord { started: running.at, ended, figures: Figures::of(&cgroup) };
        record::write(&aside.0, RECORD, &record)?;
        Ok(true)
    }

    /// Evicts the oldest kept containers beyond the limit, and at least one per call while the disk is nearly full.
    pub(super) fn evict_kept(&self) -> Result<(), RuntimeError> {
        let dir = self.kept_dir();
        let step = |error: io::Error| failed(format!("free space in {}", dir.display()), error);
        let mut all: Vec<(SystemTime, TaskId)> = Vec::new();
        for entry in fs::read_dir(&dir).map_err(step)? {
            let entry = entry.map_err(step)?;
            let task = entry.file_name().into_string().ok().and_then(|name| TaskId::new(name).ok());
            let written = fs::metadata(entry.path().join(RECORD)).and_then(|found| found.modified());
            all.extend(task.map(|task| (written.unwrap_or(SystemTime::UNIX_EPOCH), task)));
        }
        let most = match has_room(&dir).map_err(step)? {
            true => self.config.keep_failed,
            false => self.config.keep_failed.min(all.len().saturating_sub(1)),
        };
        all.sort();
        let too_many = all.len().saturating_sub(most);
        for (_, task) in all.into_iter().take(too_many).filter(|(_, task)| !self.is_inspected(task)) {
            let place = self.kept_place(&task);
            disk::unmount(&place.join(FILES)).and_then(|()| self.trash.take(&place)).map_err(step)?;
        }
        Ok(())
    }

    /// Kills processes left by an earlier agent's debug sessions, and mounts the disks again after a reboot.
    pub(super) fn recover_kept(&self) -> Result<(), RuntimeError> {
        let step = |error: io::Error| failed("prepare the kept containers".to_owned(), error);
        for entry in fs::read_dir(self.kept_dir()).map_err(step)? {
            let name = entry.map_err(step)?.file_name().into_string();
            if let Some(task) = name.ok().and_then(|name| TaskId::new(name).ok()) {
                self.clear_group(&task)?;
                if let Err(error) = mount_disk(&BundleDir(self.kept_place(&task))) {
                    tracing::warn!(%task, %error, "cannot mount the disk of a kept container: its files cannot be read");
                }
            }
        }
        Ok(())
    }

    fn clear_group(&self, task: &TaskId) -> Result<(), RuntimeError> {
        let cgroup = self.cgroup(task)?;
        let cleared = cgroup.kill().and_then(|()| cgroup.remove());
        cleared.map_err(|error| failed("clear the program's cgroup".to_owned(), error))
    }

    pub(super) fn is_inspected(&self, task: &TaskId) -> bool {
        self.inspected.borrow().contains(task)
    }

    /// Starts an exclusive debug session. Waits briefly, because the previous one may be about to finish.
    async fn inspect(self: &Arc<Self>, task: &TaskId) -> Option<Inspection> {
        let mut all = self.inspected.subscribe();
        let begun = async {
            loop {
                let free = all.wait_for(|all| !all.contains(task)).await.is_ok();
                if free && self.inspected.send_if_modified(|all| all.insert(task.clone())) {
                    return;
                }
            }
        };
        tokio::time::timeout(INSPECT_TIMEOUT, begun).await.ok()?;
        Some(Inspection { containers: self.clone(), task: task.clone() })
    }

    pub fn kept_record(&self, task: &TaskId) -> io::Result<Option<KeptRecord>> {
        recorded(&BundleDir(self.kept_place(task)))
    }

    /// Runs a program from the host in a kept container, until it exits.
    pub(in crate::linux) async fn run_in_kept(
        self: &Arc<Self>,
        task: &TaskId,
        program: &wire::Program,
        input: LiveInput,
        output: LiveOutput,
    ) -> Result<(), LiveError> {
        if !program.tools {
            return Err(LiveError::OnlyKept(task.to_string()));
        }
        if program.detached {
            return Err(live::cannot_detach());
        }
        let lock = self.lock(task);
        // Wait for any removal in progress.
        let guard = lock.lock().await;
        let bundle = self.kept_bundle(task).ok_or_else(|| LiveError::NotRunning(task.to_string()))?;
        // Its layers can have only one writable mount at a time.
        let inspection = self.inspect(task).await.ok_or(LiveError::Inspected)?;
        drop(guard);
        let cannot = |source| LiveError::Io { doing: "prepare the kept container's files", source };
        let files = if bundle.file(DISK).exists() { bundle.file(FILES) } else { bundle.0.clone() };
        // The thread holds the inspection, so that no other session can begin if this one is cancelled.
        let renewed = blocking(move || renew_work(&files.join("work")).map(|()| inspection));
        let inspection = renewed.await.map_err(cannot)?;
        let spec = bundle.spec().map_err(LiveError::Start)?;
        let resources = spec.linux().as_ref().and_then(|linux| linux.resources().clone()).unwrap_or_default();
        let cgroup = self.hierarchies.create(&self.group(task), &resources, true).map_err(LiveError::Start)?;
        // Cleans up however this future finishes, including cancellation.
        let _cleared = Cleared { inspection: Some(inspection) };
        let shim = self.shim.live(&Call::Kept { bundle: bundle.0, cgroup: cgroup.0 })?;
        live::run(shim, &live::order(program), false, input, output).await
    }

    /// Opens the kept container's root read-only, without its mounts.
    pub(super) fn kept_root(&self, bundle: &BundleDir) -> Result<Root, LiveError> {
        let cannot = |source| LiveError::Io { doing: "open the kept container's root", source };
        let layers = layers_of(&bundle.spec().map_err(LiveError::Start)?);
        let place = bundle.rootfs();
        merged(&layers, None, &place).map(Root::whole).map_err(cannot)
    }
}

/// On drop, kills the debug session's cgroup and releases the container.
struct Cleared {
    inspection: Option<Inspection>,
}

impl Drop for Cleared {
    fn drop(&mut self) {
        let Some(inspection) = self.inspection.take() else { return };
        let clear = move || {
            if let Err(error) = inspection.containers.clear_group(&inspection.task) {
                tracing::warn!(task = %inspection.task, "{error}");
            }
        };
        match tokio::runtime::Handle::try_current() {
            Ok(_) => drop(start_blocking(clear)),
            Err(_) => clear(),
        }
    }
}

/// Recreates the work directory, because a `volatile` overlay leaves one that a later mount refuses.
pub(super) fn renew_work(work: &Path) -> io::Result<()> {
    match fs::remove_dir_all(work) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    fs::create_dir(work)
}

fn mount_disk(bundle: &BundleDir) -> io::Result<()> {
    let disk = bundle.file(DISK);
    if disk.exists() { disk::mount_again(&disk, &bundle.file(FILES)) } else { Ok(()) }
}

/// Mounts the layers (topmost first) as a private overlay and returns its root. It is writable if an upper and a work
/// directory are given. `place` is a temporary mount point.
pub fn merged(layers: &[PathBuf], writes: Option<(&Path, &Path)>, place: &Path) -> io::Result<fs::File> {
    on_own_thread(|| {
        mount_privately(layers, writes, place)?;
        let root = fs::File::open(place)?;
        umount2(place, MntFlags::MNT_DETACH)?;
        Ok(root)
    })
}

/// A separate thread can leave the agent's mount namespace, and the descriptors that it opens outlive the thread.
pub(super) fn on_own_thread<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    let result = std::thread::scope(|scope| scope.spawn(work).join());
    result.unwrap_or_else(|_| Err(io::Error::other("the thread that mounts it panicked")))
}

/// Moves this thread to a new mount namespace, and mounts the overlay there.
pub(super) fn mount_privately(layers: &[PathBuf], writes: Option<(&Path, &Path)>, place: &Path) -> io::Result<()> {
    unshare(CloneFlags::CLONE_FS | CloneFlags::CLONE_NEWNS)?;
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>)?;
    let open: Vec<fs::File> = layers.iter().map(fs::File::open).collect::<io::Result<_>>()?;
    let names: Vec<String> = open.iter().map(|layer| format!("/proc/self/fd/{}", layer.as_raw_fd())).collect();
    // `/proc/self` is the process, whose descriptors the thread shares.
    let mut data = format!("lowerdir={}", names.join(":"));
    let mut flags = MsFlags::MS_NODEV | MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC;
    let written = writes.map(|(upper, work)| Ok::<_, io::Error>([fs::File::open(upper)?, fs::File::open(work)?]));
    let written = written.transpose()?;
    match &written {
        Some([upper, work]) => {
            let (upper, work) = (upper.as_raw_fd(), work.as_raw_fd());
            data.push_str(&format!(",upperdir=/proc/self/fd/{upper},workdir=/proc/self/fd/{work}"));
            // Use the same options as for containers, so that `crate::layers` can read the result.
            data.push_str(",redirect_dir=off,metacopy=off");
        }
        None => flags |= MsFlags::MS_RDONLY,
    }
    Ok(mount(Some("overlay"), place, Some("overlay"), flags, Some(data.as_str()))?)
}

/// The layers of a root file system, the writable one first.
pub(super) fn layers_of(spec: &Spec) -> Vec<PathBuf> {
    let mounts = spec.mounts().as_deref().unwrap_or_default();
    let root = mounts.iter().find(|mount| mount.destination() == Path::new("/"));
    let options = root.and_then(|root| root.options().clone()).unwrap_or_default();
    let of = |key: &str| options.iter().filter_map(|option| option.strip_prefix(key)).map(PathBuf::from).collect();
    let layers: [Vec<PathBuf>; 2] = [of("upperdir="), of("lowerdir=")];
    layers.concat()
}

/// The layers of all current and kept containers in these directories. The image store must not delete them.
pub fn layers_in_use(data_dir: &Path, run_dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut layers = Vec::new();
    for dir in [data_dir.join("kept"), run_dir.join("tasks")] {
        let entries = match fs::read_dir(&dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            entries => entries?,
        };
        for entry in entries {
            match BundleDir(entry?.path()).spec() {
                Ok(spec) => layers.extend(layers_of(&spec)),
                // Partly created or just removed, so it has no layers mounted.
                Err(error) => tracing::debug!(%error, "a container without a configuration"),
            }
        }
    }
    Ok(layers)
}

/// Rewrites the spec's paths below `from` for a rename of that directory to `to`.
fn rewrite_paths(spec: &mut Spec, from: &Path, to: &Path) {
    let moved = |path: &Path| path.strip_prefix(from).ok().map(|rest| to.join(rest));
    let mut mounts = spec.mounts().clone().unwrap_or_default();
    for mount in &mut mounts {
        if let Some(source) = mount.source().as_deref().and_then(moved) {
            mount.set_source(Some(source));
        }
        if mount.destination() != Path::new("/") {
            continue;
        }
        let mut options = mount.options().clone().unwrap_or_default();
        for option in &mut options {
            let place = option.split_once('=').and_then(|(key, path)| Some((key, moved(Path::new(path))?)));
            if let Some((key, path)) = place {
                *option = format!("{key}={}", path.display());
            }
        }
        mount.set_options(Some(options));
    }
    spec.set_mounts(Some(mounts));
}
