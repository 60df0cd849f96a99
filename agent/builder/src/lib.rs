//! Builds images from Dockerfiles on a node.
//!
//! `roster-dockerfile` plans the build and [`Builder`] executes it: `stages` in parallel, the steps of each stage in
//! sequence. `run` gives each RUN step a container, `files` and `copy` implement COPY and ADD, and `caller` requests
//! the build context and SSH signatures from the client. Each step is first looked up in the image store's build cache,
//! by a key that covers the layers below it, its instruction with all values, and the content of the files it uses.
//!
//! ```text
//! DATA/builds/contexts/BOOT/HEX   uploaded build contexts, by the digest of the file list; kept until reboot
//! DATA/builds/caches/HEX          `RUN --mount=type=cache` directories, by the digest of their identity
//! DATA/builds/…, RUN/builds       step containers, laid out as for services (see `roster-agent-containers`)
//! ```
//!
//! Guarantees: a build's containers are removed whatever its outcome; no symlink can lead a copy outside its source or
//! destination; SSH private keys never reach the node.
//!
//! Not supported: steps for another architecture, and the per-step entitlements `--security=insecure` and
//! `--network=host`.

mod archive;
mod caches;
mod caller;
mod chmod;
mod content;
mod context;
mod copy;
mod delivery;
mod error;
mod fetch;
mod files;
mod mounts;
mod proxies;
mod run;
mod run_options;
mod ssh;
mod stages;
mod step_output;
mod tree;

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Weak},
    time::{Duration, SystemTime},
};

use nix::sys::sysinfo::sysinfo;
use roster_agent_containers::{
    build_steps::is_step,
    linux::containers::{Containers, ContainersConfig, OpenError},
};
use roster_agent_image::{ImageError, ImageStore};
use roster_agent_network::Network;
use roster_model::id::TaskId;
use roster_proto::wire;
use roster_util::{
    disk_space,
    task::{blocking, blocking_in_place},
};
use tokio::sync::{Semaphore, mpsc};

use self::caches::PerCache;
pub use self::{caller::BuildInput, error::BuildError};

/// Subdirectory of the run directory for the secrets and SSH sockets of running steps.
const STEP_MOUNTS_DIR: &str = "given";
/// Retention of unused contexts and caches: maximum age in days, and maximum count.
const CONTEXT_DAYS: u64 = 2;
const MAX_CONTEXTS: usize = 16;
const CACHE_DAYS: u64 = 30;
const MAX_CACHES: usize = 1000;
/// How far a file's modification time may lag behind the clock.
const MTIME_LAG: Duration = Duration::from_secs(1);
/// Fraction of the host's memory that one step may use.
const MEMORY_SHARE: (u64, u64) = (3, 4);

/// Cheap to share. Each build holds its own handle on the image store.
#[derive(Debug)]
pub struct Builder {
    images: Arc<ImageStore>,
    containers: Arc<Containers>,
    network: Arc<Network>,
    data_dir: PathBuf,
    run_dir: PathBuf,
    /// Limits the number of concurrent steps across all builds.
    turns: Semaphore,
    at_once: u32,
    /// Held by the step that uses an exclusive (not `sharing=shared`) cache.
    cache_locks: PerCache<tokio::sync::Mutex<()>>,
    /// Held by every step that has a cache mounted.
    cache_users: PerCache<()>,
    /// The start of each running build, which may need any context or cache that was used since. Locked while those expire.
    build_starts: parking_lot::Mutex<Vec<Weak<SystemTime>>>,
    memory: Option<u64>,
}

/// A failure of the node, as opposed to an error in the Dockerfile or in a step.
#[derive(Debug, thiserror::Error)]
pub enum BuilderError {
    #[error("cannot prune build contexts and caches: {0}")]
    Prune(io::Error),
    #[error(transparent)]
    Images(#[from] ImageError),
}

impl Builder {
    /// `config` is the configuration used for service containers. Blocks on disk I/O.
    pub fn open(config: ContainersConfig, images: Arc<ImageStore>, network: Arc<Network>) -> Result<Self, OpenError> {
        let (data_dir, run_dir) = (config.data_dir.join("builds"), config.run_dir.join("builds"));
        let containers = Containers::open(ContainersConfig {
            data_dir: data_dir.clone(),
            run_dir: run_dir.clone(),
            cgroup_parent: cgroup_parent(&config.cgroup_parent),
            disk: None,
            keep_failed: 0,
            ..config
        })?;
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        Ok(Self {
            images,
            containers: Arc::new(containers),
            network,
            data_dir,
            run_dir,
            turns: Semaphore::new(processors),
            at_once: u32::try_from(processors).unwrap_or(1),
            cache_locks: PerCache::default(),
            cache_users: PerCache::default(),
            build_starts: parking_lot::Mutex::default(),
            memory: sysinfo().ok().map(|host| host.ram_total() / MEMORY_SHARE.1 * MEMORY_SHARE.0),
        })
    }

    /// Removes the containers of builds that an earlier agent did not finish.
    pub async fn clear(&self) -> Result<(), BuildError> {
        let mounts = self.run_dir.join(STEP_MOUNTS_DIR);
        blocking_in_place(|| delivery::remove(&mounts)).map_err(BuildError::file("remove", mounts.display()))?;
        let left = blocking_in_place(|| self.containers.list())?;
        let attached = self.network.attached().await?;
        let mut steps: Vec<TaskId> = left.into_iter().map(|observed| observed.task).collect();
        steps.extend(attached.into_iter().filter(is_step));
        steps.sort_unstable();
        steps.dedup();
        for step in steps {
            run::clear(&self.containers, &self.network, &step).await?;
        }
        Ok(())
    }

    /// Runs a build and reports progress to `events`. A [`BuildError`] is reported as an event,
    /// not as a [`BuilderError`]. Dropping the future cancels the build.
    pub async fn build(
        self: &Arc<Self>,
        order: wire::BuildOrder,
        input: BuildInput,
        events: mpsc::Sender<wire::BuildEvent>,
    ) -> Result<(), BuilderError> {
        let builder = self.clone();
        let _start = blocking(move || builder.begin_build()).await.map_err(BuilderError::Prune)?;
        Ok(stages::build(self.clone(), order, input, events).await?)
    }

    /// Makes room for a build, and returns its start time. The build counts as running while that is held. Blocks.
    fn begin_build(&self) -> io::Result<Arc<SystemTime>> {
        self.tidy()?;
        let start = Arc::new(SystemTime::now() - MTIME_LAG);
        self.build_starts.lock().push(Arc::downgrade(&start));
        Ok(start)
    }

    /// Removes expired contexts and caches. When space is short, removes all contexts, and then all caches.
    fn tidy(&self) -> io::Result<()> {
        let contexts = self.contexts()?;
        let is_filling = disk_space::is_filling(&contexts, true)?;
        // A build waits for the deletion only if it may need the space.
        let remove = |directory: &Path| {
            if is_filling { delivery::remove(directory) } else { self.containers.move_to_trash(directory) }
        };
        for entry in fs::read_dir(self.kept("contexts")?)? {
            let path = entry?.path();
            if path != contexts {
                remove(&path)?;
            }
        }
        let max_contexts = if is_filling { 0 } else { MAX_CONTEXTS };
        for directory in self.expire_unused(&contexts, CONTEXT_DAYS, max_contexts)? {
            remove(&directory)?;
        }
        let max_caches = if disk_space::has_room(&contexts)? { MAX_CACHES } else { 0 };
        for directory in self.expire_unused(&self.caches()?, CACHE_DAYS, max_caches)? {
            remove(&directory)?;
        }
        Ok(())
    }

    /// Returns the directories to delete.
    fn expire_unused(&self, directory: &Path, max_days: u64, max_count: usize) -> io::Result<Vec<PathBuf>> {
        let mut starts = self.build_starts.lock();
        starts.retain(|start| start.strong_count() > 0);
        let needed_since = starts.iter().filter_map(Weak::upgrade).map(|start| *start).min();
        context::expire(directory, Duration::from_secs(max_days * 24 * 60 * 60), max_count, needed_since)
    }

    /// Removes uploaded build contexts and `--mount=type=cache` directories. Waits for running steps, and keeps the
    /// contexts of builds that may still be in progress.
    pub async fn forget(&self) -> io::Result<()> {
        let _all = self.turns.acquire_many(self.at_once).await.expect("the semaphore is never closed");
        // In place, so that a cancelled call keeps the permits until the caches are deleted.
        blocking_in_place(|| {
            for directory in self.expire_unused(&self.contexts()?, 0, 0)? {
                delivery::remove(&directory)?;
            }
            fs::remove_dir_all(self.caches()?)
        })
    }

    /// The context directory for the current boot. Contexts from earlier boots may not have been fully written to disk.
    fn contexts(&self) -> io::Result<PathBuf> {
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
        self.kept(&format!("contexts/{}", boot.trim()))
    }

    fn caches(&self) -> io::Result<PathBuf> {
        self.kept("caches")
    }

    fn kept(&self, what: &str) -> io::Result<PathBuf> {
        let dir = self.data_dir.join(what);
        fs::create_dir_all(&dir)?;
        Ok(dir)
    }
}

/// The parent cgroup of builds: a sibling of the services' parent cgroup.
pub fn cgroup_parent(services: &str) -> String {
    format!("{}-builds", services.trim_end_matches('/'))
}

fn event(event: wire::build_event::Event) -> wire::BuildEvent {
    wire::BuildEvent { event: Some(event) }
}
