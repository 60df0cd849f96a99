//! RUN: runs a program in its own container and turns its changes into a layer.
//!
//! Step containers are created like all others, but under separate directories and a separate cgroup, which assignment
//! sets do not affect. Guarantees: a build's containers are removed whatever its outcome; a step's mounts leave no
//! trace in the layer; a step that uses too much memory is killed before any service is.

use std::{
    collections::BTreeMap,
    ffi::OsStr,
    fs::{self, Permissions},
    io,
    os::unix::fs::{PermissionsExt, chown},
    path::{Path, PathBuf},
    sync::Arc,
};

use futures::StreamExt;
use nix::unistd::{UnlinkatFlags, unlinkat};
use oci_spec::image::ImageConfiguration;
use parking_lot::Mutex;
use roster_agent_containers::{
    build_steps::PREFIX,
    linux::{
        bundle,
        containers::{Containers, RootImage},
        logs::{LogQuery, LogSource, read_logs},
    },
};
use roster_agent_image::overlay::is_whiteout;
use roster_agent_network::Network;
use roster_archive::{Root, fd};
use roster_model::{
    assignment::Assignment,
    collect::CollectBTree,
    id::{Slot, TaskId},
    spec::{Mount, NetworkMode, Propagation, Rights, TaskSpec, TmpfsOptions},
};
use roster_proto::wire;
use roster_shim::Exit;
use roster_util::{disk_space, task::blocking_in_place};
use tokio::{sync::mpsc, task::JoinHandle};
use tokio_util::sync::CancellationToken;

use super::{Builder, error::BuildError, event, run_options::RunOptions, step_output};

/// `oom_score_adj` above that of every service, so that the OOM killer picks builds first.
const OOM_SCORE: i32 = 900;
/// Environment variables that are set in every service container but must not end up in an image.
const SERVICE_VARIABLES: [&str; 6] =
    ["ROSTER_TASK_NAME", "ROSTER_TASK_ID", "ROSTER_SERVICE", "ROSTER_STACK", "ROSTER_SLOT", "ROSTER_NODE"];

/// A program to run, with everything it needs on this host.
#[derive(Debug, Default)]
pub(super) struct Order {
    pub(super) args: Vec<String>,
    pub(super) env: BTreeMap<String, String>,
    pub(super) dir: String,
    pub(super) user: String,
    pub(super) surroundings: RunOptions,
    pub(super) places: Vec<Place>,
}

/// A mount of the step's container.
#[derive(Debug)]
pub(super) enum Place {
    Host { source: PathBuf, target: String, read_only: bool },
    Memory { target: String, size: Option<u64> },
}

impl Place {
    fn target(&self) -> &str {
        match self {
            Self::Host { target, .. } | Self::Memory { target, .. } => target,
        }
    }
}

/// A container that must not outlive its step.
struct Step {
    containers: Arc<Containers>,
    network: Arc<Network>,
    task: TaskId,
    is_cleared: bool,
}

impl Step {
    /// Removes the container in a spawned task. Returns `None` if removal has already started, or if the agent is
    /// shutting down, in which case the next agent removes it.
    fn clear(&mut self) -> Option<JoinHandle<()>> {
        let runtime = tokio::runtime::Handle::try_current().ok()?;
        if std::mem::replace(&mut self.is_cleared, true) {
            return None;
        }
        let (containers, network, task) = (self.containers.clone(), self.network.clone(), self.task.clone());
        Some(runtime.spawn(async move {
            if let Err(problem) = clear(&containers, &network, &task).await {
                tracing::warn!(%task, "a build's container could not be removed: {problem}");
            }
        }))
    }
}

/// Pending removals of finished steps' containers. The next step does not wait for them, but the end of the build does.
#[derive(Debug, Default)]
pub(super) struct Clearing(Mutex<Vec<JoinHandle<()>>>);

impl Clearing {
    fn add(&self, mut step: Step) {
        self.0.lock().extend(step.clear());
    }

    pub(super) async fn finish(&self) {
        let all = std::mem::take(&mut *self.0.lock());
        futures::future::join_all(all).await;
    }
}

impl Drop for Step {
    fn drop(&mut self) {
        self.clear();
    }
}

pub(super) async fn clear(containers: &Arc<Containers>, network: &Network, task: &TaskId) -> Result<(), BuildError> {
    let removed = containers.remove(task).await;
    let detached = network.detach(task).await;
    if let Err(error) = blocking_in_place(|| containers.move_to_trash(&containers.log_dir(task))) {
        tracing::warn!(%task, %error, "cannot remove the log of a build step");
    }
    removed?;
    Ok(detached?)
}

impl Builder {
    /// Runs the program on these layers, lowest first, and moves its changes to `upper`, which must not exist yet. Its
    /// output is sent to `events` under the step's id.
    pub(super) async fn run(
        &self,
        order: Order,
        layers: &[PathBuf],
        dir: &Path,
        upper: &Path,
        (id, events): (u32, &mpsc::Sender<wire::BuildEvent>),
        clearing: &Clearing,
    ) -> Result<(), BuildError> {
        let stubs = dir.join("stubs");
        create_mount_points(&stubs, &order.places).map_err(BuildError::io("create mount points"))?;
        let layers: Vec<PathBuf> = [stubs].into_iter().chain(layers.iter().cloned()).collect();
        let task = TaskId::new(format!("{PREFIX}{:016x}", rand::random::<u64>()))?;
        let (containers, network) = (self.containers.clone(), self.network.clone());
        let step = Step { containers, network, task: task.clone(), is_cleared: false };
        let targets: Vec<String> = order.places.iter().map(|place| place.target().to_owned()).collect();
        let assignment = self.assignment(task.clone(), order);
        let done = async {
            self.start(&assignment, &layers).await?;
            self.watch(&task, id, events).await.map_err(|error| {
                let is_full = disk_space::is_full(&self.data_dir).unwrap_or(false);
                if is_full { BuildError::DiskFull(Box::new(error)) } else { error }
            })?;
            let written = self.containers.layers(&task)?;
            let written = written.first().ok_or(BuildError::MissingLayer)?;
            remove_traces(written, &targets).map_err(BuildError::io("remove mount points from the layer"))?;
            fs::rename(written, upper).map_err(BuildError::io("store the step's layer"))
        };
        let done = done.await;
        clearing.add(step);
        done
    }

    async fn start(&self, assignment: &Assignment, layers: &[PathBuf]) -> Result<(), BuildError> {
        let attachment = match assignment.spec.network {
            NetworkMode::None | NetworkMode::Host => None,
            _ => Some(self.network.attach(&assignment.task).await?),
        };
        let resolv_conf = self.network.resolv_conf()?.text(&assignment.spec.names, None);
        let addresses: Vec<_> = attachment.iter().map(|attachment| attachment.address).collect();
        let network = match &attachment {
            None if assignment.spec.network == NetworkMode::Host => bundle::Network::Host { name_server: None },
            None => bundle::Network::None,
            Some(attachment) => bundle::Network::Path {
                netns: &attachment.netns,
                addresses: &addresses,
                endpoints: &[],
                host: attachment.host,
                resolv_conf: &resolv_conf,
            },
        };
        let image = RootImage { config: &ImageConfiguration::default(), layers, sent_layers: &[] };
        self.containers.start(assignment, image, network).await?;
        Ok(())
    }

    /// Forwards the step's output until it exits. A non-zero exit code is an error.
    async fn watch(&self, task: &TaskId, id: u32, events: &mpsc::Sender<wire::BuildEvent>) -> Result<(), BuildError> {
        let source = LogSource { dir: self.containers.log_dir(task), task: task.clone() };
        let stop = CancellationToken::new();
        let query = LogQuery { follow: true, ..LogQuery::default() };
        let mut lines = std::pin::pin!(read_logs(source, query, stop.clone()));
        let printed = async {
            while let Some(batch) = lines.next().await {
                let output = wire::BuildOutput { id, data: step_output::render(batch).into() };
                if events.send(event(wire::build_event::Event::Output(output))).await.is_err() {
                    break;
                }
            }
        };
        let ended = async {
            let ended = self.containers.ended(task).await;
            stop.cancel();
            ended
        };
        let ((), ended) = tokio::join!(printed, ended);
        match ended?.how {
            Exit::Code(0) => Ok(()),
            other => Err(BuildError::Exited(other)),
        }
    }

    fn assignment(&self, task: TaskId, order: Order) -> Assignment {
        let mut spec = TaskSpec::of_image("build");
        spec.entrypoint = Some(order.args);
        spec.environment = order.env;
        spec.environment_unset = SERVICE_VARIABLES.map(str::to_owned).into_iter().collect_set();
        spec.working_dir = Some(order.dir);
        spec.user = Some(order.user).filter(|user| !user.is_empty());
        spec.hostname = Some("build".to_owned());
        spec.network = order.surroundings.network;
        spec.names.extra_hosts = order.surroundings.hosts;
        spec.kernel.ulimits = order.surroundings.ulimits;
        spec.kernel.shm_size = order.surroundings.shm_size;
        // As in Docker, so that sudo and programs with file capabilities work.
        spec.rights = Rights { no_new_privileges: Some(false), ..Rights::default() };
        spec.kernel.oom_score_adj = Some(OOM_SCORE);
        spec.resources.limits.memory = self.memory;
        spec.mounts = order.places.into_iter().map(mount).collect();
        Assignment::new(task, "build/step".parse().expect("both are names"), Slot::Replica(1), spec)
    }
}

fn mount(place: Place) -> Mount {
    match place {
        Place::Host { source, target, read_only } => Mount::Bind {
            source,
            target: target.into(),
            read_only,
            create_source: false,
            propagation: Propagation::Rprivate,
        },
        Place::Memory { target, size } => {
            let options = TmpfsOptions { exec: true, suid: true, ..TmpfsOptions::default() };
            Mount::Tmpfs { target: target.into(), size, mode: None, read_only: false, options }
        }
    }
}

/// Creates a bottom layer that holds the mount points, so that they are not created in the writable layer.
fn create_mount_points(stubs: &Path, places: &[Place]) -> io::Result<()> {
    fs::create_dir_all(stubs)?;
    fs::set_permissions(stubs, Permissions::from_mode(0o755))?;
    // Mount points below /dev are created on a tmpfs.
    for place in places.iter().filter(|place| !place.target().starts_with("/dev/")) {
        let path = stubs.join(place.target().trim_start_matches('/'));
        let is_file = matches!(place, Place::Host { source, .. } if !source.is_dir());
        fs::create_dir_all(if is_file { path.parent().unwrap_or(stubs) } else { &path })?;
        if is_file {
            fs::write(&path, [])?;
        }
    }
    Ok(())
}

/// Removes mount points from the writable layer. They are created there if the image hides the stub layer's.
fn remove_traces(upper: &Path, targets: &[String]) -> io::Result<()> {
    let root = Root::layer(upper)?;
    for target in targets {
        let path = Path::new(target.trim_start_matches('/'));
        let (parent, name) = (path.parent().unwrap_or(Path::new("")), path.file_name().unwrap_or(OsStr::new("")));
        let Ok(parent) = root.directory(parent) else { continue };
        // Remove only empty files and directories, because mount points are created empty.
        match fd::stat_at(&parent, name)? {
            Some(stat) if fd::is_dir(&stat) => {
                _ = unlinkat(&parent, name, UnlinkatFlags::RemoveDir);
            }
            Some(stat) if stat.st_size == 0 && !is_whiteout(&stat) => {
                unlinkat(&parent, name, UnlinkatFlags::NoRemoveDir)?;
            }
            _ => {}
        }
    }
    Ok(())
}

/// Writes a file to be mounted into a step, with the given mode and owner.
pub(super) fn write_step_file(path: &Path, content: &[u8], mode: u32, uid: u32, gid: u32) -> io::Result<()> {
    fs::write(path, content)?;
    fs::set_permissions(path, Permissions::from_mode(mode))?;
    chown(path, Some(uid), Some(gid))
}
