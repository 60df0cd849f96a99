//! The production runtime: implements the container operations with the image store, the network and [`containers`].
//!
//! A container needs only its unpacked layers from the image store and, in bridge mode, a namespace from the network.
//! So each of the three can be used and tested without the others.

mod apparmor;
pub mod bundle;
pub mod containers;
pub mod devices;
pub mod disk;
mod etc;
mod failure;
pub mod live;
pub mod logs;
mod ports;
mod readiness;
mod shim_binary;
mod signal_handlers;
pub mod trash;
mod volumes;

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Read, Write},
    net::{Ipv4Addr, SocketAddr},
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use roster_agent_image::{Image, ImageError, ImageStore};
use roster_agent_network::{
    Attachment, Destinations, HostsEntries, InboundConnection, Network, NetworkEndpoint, NetworkError, ProxyStatistics,
};
use roster_archive::Root;
use roster_model::{
    assignment::{Assignment, PublishedPort, VolumeIdentity},
    cause::Cause,
    collect::CollectBTree,
    fault::Squeeze,
    id::{NodeId, ServiceId, TaskId, VolumeName},
    report::NodeVolume,
    spec::{ExposedPort, Hook, NetworkMode, Protocol, TaskSpec},
};
use roster_proto::wire::live_work::Work;
use roster_shim::{clock::BootTime, external_runtime::ExternalRuntime};
use roster_util::{error::Chain, task::blocking};
use tokio::{net::TcpStream, sync::Mutex};

use self::{
    containers::{
        Containers, ContainersConfig, OpenError, RootImage,
        create::{not_ready, severed},
        kept::KeptRecord,
        plain::Opened,
        snapshot_pause::FREEZE_ID,
    },
    failure::failed,
    live::{LiveError, LiveInput, LiveOutput},
    logs::{LogIndex, LogSource},
};
use crate::{
    Ended, Exposure, Observed, Phase, Prepared, Probed, Runtime, RuntimeError, Started, StopSignal, cdi::Cdi,
    secrets::Files,
};
pub use roster_shim::throttle::OrderError;

pub use self::{
    apparmor::has_default_apparmor,
    containers::{
        RunningContainer,
        reservations::ReservationMonitor,
        snapshot_pause::{PauseError, PausedData, SnapshotPause},
    },
    volumes::{
        CopyPurpose, HeldCopies, HostPath, ImportLayout, ImportMode, Replacement, RestoreTarget, Restores, Source,
        VolumeError, VolumeMoves, Wanted as WantedVolume, WriteScanner,
    },
};

/// The major and minor version of the oldest kernel that can run containers: the first with mount_setattr(2).
pub const MINIMUM_KERNEL: (u32, u32) = (5, 12);

/// How long to wait for secrets and configs, which arrive separately from the assignment set that names them.
const SECRETS_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub struct LinuxConfig {
    /// Writable layers, logs: `/var/lib/roster`.
    pub data_dir: PathBuf,
    /// Bundles and records, on tmpfs: `/run/roster`.
    pub run_dir: PathBuf,
    /// `roster`: containers' cgroups are `/roster/TASK` in each hierarchy.
    pub cgroup_parent: String,
    pub node: NodeId,
    /// See [`shim_beside`].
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

/// Cheap to clone.
#[derive(Clone, Debug)]
pub struct LinuxRuntime {
    containers: Arc<Containers>,
    images: Arc<ImageStore>,
    network: Arc<Network>,
    /// Published ports that this host does not forward, because something else on it uses them.
    withheld: Arc<Mutex<BTreeSet<(u16, Protocol)>>>,
    /// The last [`Exposure::shared_names`], so that only changes cause I/O.
    shared_names: Arc<Mutex<BTreeMap<TaskId, HostsEntries>>>,
}

/// The path of `roster-shim`, which is installed next to the running executable.
pub fn shim_beside() -> io::Result<PathBuf> {
    let own = std::env::current_exe()?;
    Ok(own.parent().unwrap_or(Path::new("/")).join("roster-shim"))
}

impl LinuxRuntime {
    /// Adopts the containers of an earlier agent with the same configuration. Blocks on disk I/O.
    pub fn open(config: LinuxConfig, images: Arc<ImageStore>, network: Arc<Network>) -> Result<Self, OpenError> {
        let LinuxConfig { data_dir, run_dir, cgroup_parent, node, shim, runtimes, cdi, disk, keep_failed } = config;
        let config =
            ContainersConfig { data_dir, run_dir, cgroup_parent, node, shim, runtimes, cdi, disk, keep_failed };
        let containers = Containers::open(config)?;
        Ok(Self {
            containers: Arc::new(containers),
            images,
            network,
            withheld: Arc::default(),
            shared_names: Arc::default(),
        })
    }

    /// Removes the entries from the containers' hosts files. A failure is only logged, because a container can cause
    /// one, which must not hold up the ports of the others.
    async fn remove_hosts_entries(&self, shared_names: &BTreeMap<TaskId, HostsEntries>) {
        let mut applied = self.shared_names.lock().await;
        for (task, entries) in shared_names {
            if applied.get(task) != Some(entries) {
                let (path, entries) = (self.containers.hosts_file(task), entries.clone());
                if let Err(error) = blocking(move || etc::remove_service_entries(&path, &entries)).await {
                    tracing::warn!(%task, "cannot remove the service's names from the container's /etc/hosts: {error}");
                }
            }
        }
        applied.clone_from(shared_names);
    }

    /// The task's log, which outlives its container.
    pub fn log_source(&self, task: &TaskId) -> LogSource {
        LogSource { dir: self.containers.log_dir(task), task: task.clone() }
    }

    pub fn log_index(&self) -> Arc<LogIndex> {
        self.containers.logs.clone()
    }

    /// The store of secrets and configs for its containers.
    pub fn files(&self) -> Arc<Files> {
        self.containers.files.clone()
    }

    /// The CDI devices available to its containers.
    pub fn cdi(&self) -> Arc<Cdi> {
        self.containers.config.cdi.clone()
    }

    pub async fn load_default_apparmor(&self) {
        self.containers.load_default_apparmor().await;
    }

    /// The init process, cgroup and disk of a container, if it is running.
    pub fn find_running(&self, task: &TaskId) -> Result<Option<RunningContainer>, RuntimeError> {
        self.containers.find_running(task)
    }

    /// The listening TCP sockets in a container's network namespace.
    pub async fn tcp_listeners(&self, task: TaskId) -> io::Result<BTreeSet<SocketAddr>> {
        let containers = self.containers.clone();
        blocking(move || containers.tcp_listeners(&task)).await
    }

    /// See [`Network::count_requests`].
    pub async fn count_requests(&self, tasks: &BTreeSet<TaskId>) -> Result<BTreeMap<TaskId, u64>, NetworkError> {
        self.network.count_requests(tasks).await
    }

    /// The connections that this host has refused for each of the services, since they last changed.
    pub async fn count_refusals(
        &self,
        services: &BTreeMap<ServiceId, Destinations>,
    ) -> Result<BTreeMap<ServiceId, u64>, NetworkError> {
        self.network.count_refusals(services).await
    }

    /// See [`Network::proxy_statistics`].
    pub async fn proxy_statistics(&self) -> Result<Option<ProxyStatistics>, NetworkError> {
        self.network.proxy_statistics().await
    }

    /// The metadata of a failed container, if it is kept for inspection.
    pub fn kept(&self, task: &TaskId) -> io::Result<Option<KeptRecord>> {
        self.containers.kept_record(task)
    }

    /// The layers of a container's root file system, the writable one first.
    pub fn layers(&self, task: &TaskId) -> Result<Vec<PathBuf>, RuntimeError> {
        self.containers.layers(task)
    }

    /// Whether the container's cgroup is frozen.
    pub fn is_frozen(&self, task: &TaskId) -> bool {
        self.containers.is_frozen(task)
    }

    /// The external runtime that created the container, if any.
    pub fn foreign(&self, task: &TaskId) -> Result<Option<String>, RuntimeError> {
        self.containers.external_runtime_of(task)
    }

    /// Signals the container's init process. Returns false if it has exited.
    pub async fn signal(&self, task: &TaskId, signal: i32) -> Result<bool, RuntimeError> {
        let (containers, task) = (self.containers.clone(), task.clone());
        blocking(move || containers.signal(&task, signal)).await
    }

    /// Throttles or freezes the container for `lasts`. The fault expires even if this agent exits.
    pub async fn squeeze(&self, task: &TaskId, fault: &str, how: Squeeze, lasts: Duration) -> Result<(), OrderError> {
        let (containers, task, fault) = (self.containers.clone(), task.clone(), fault.to_owned());
        blocking(move || containers.squeeze(&task, &fault, how, lasts)).await
    }

    /// Removes the fault. Does nothing if there is no such fault.
    pub async fn end_squeeze(&self, fault: &str) -> Result<(), OrderError> {
        let (containers, fault) = (self.containers.clone(), fault.to_owned());
        blocking(move || containers.end_squeeze(&fault)).await
    }

    /// The ids of the throttle and freeze faults currently applied to containers.
    pub async fn squeezed(&self) -> Result<Vec<String>, OrderError> {
        let containers = self.containers.clone();
        let squeezed = blocking(move || containers.squeezed()).await;
        Ok(squeezed.into_iter().map(|(_, squeezed)| squeezed.id).filter(|id| id != FREEZE_ID).collect())
    }

    /// Runs an exec, attach, copy or port forwarding session in a container until it finishes.
    pub async fn live(&self, task: &TaskId, work: Work, input: LiveInput, output: LiveOutput) -> Result<(), LiveError> {
        match work {
            Work::Program(program) => self.containers.run_program(task, &program, input, output).await,
            Work::Attach(wanted) => {
                let bundle = self.containers.running_bundle(task)?;
                self.containers.refuse_frozen(task).await?;
                live::attach(self.containers.clone(), task, &bundle.0, wanted, input, output).await
            }
            Work::Forward(wanted) => {
                let port = u16::try_from(wanted.port).map_err(|error| LiveError::Wrong(error.to_string()))?;
                live::forward(self.containers.connect(task, port).await, input, output).await
            }
            Work::CopyOut(wanted) => {
                let (root, _opened) = self.root(task).await?;
                live::copy_out(root, wanted, output).await
            }
            Work::CopyIn(_) if self.containers.is_kept(task) => Err(LiveError::OnlyKept(task.to_string())),
            Work::CopyIn(wanted) => {
                self.containers.volumes().first_starts.note_copy_into(task);
                let (root, _opened) = self.root(task).await?;
                live::copy_in(root, wanted, input, output).await
            }
        }
    }

    /// The root directory of a task's container or of a plain container.
    async fn root(&self, id: &TaskId) -> Result<(Root, Option<Opened>), LiveError> {
        Ok(match self.containers.open_stopped(id).await? {
            Some((root, opened)) => (root, Some(opened)),
            None => (self.containers.root(&self.containers.task_of(id))?, None),
        })
    }

    /// Gets the images of a task that is not assigned yet, and checks that it could start.
    pub async fn check(&self, assignment: &Assignment) -> Result<(), RuntimeError> {
        let image = self.image(&assignment.spec).await?;
        let sent_layers = self.sent_layers(&assignment.spec).await?;
        self.containers
            .preflight(
                assignment,
                RootImage { config: &image.config, layers: &image.layers, sent_layers: &sent_layers },
            )
            .await?;
        // A TCP port stays taken. A UDP port may be a client's.
        let is_udp = |port: &PublishedPort| port.protocol == Protocol::Udp;
        self.ports_are_free(assignment).await.map_err(|RuntimeError { cause, .. }| RuntimeError {
            transient: !matches!(cause, Cause::Impossible { .. }) || assignment.ports.iter().any(is_udp),
            cause,
        })
    }

    /// Makes the files of a stopped plain container accessible under the assignment's task ID.
    pub async fn prepare_stopped(&self, assignment: &Assignment) -> Result<(), RuntimeError> {
        let image = self.image(&assignment.spec).await?;
        self.containers
            .prepare_stopped(assignment, RootImage { config: &image.config, layers: &image.layers, sent_layers: &[] })
            .await
    }

    /// Deletes a plain container's files and log and, with `volumes`, its anonymous volumes.
    pub async fn delete_plain(&self, service: &ServiceId, volumes: bool) -> Result<(), RuntimeError> {
        self.containers.delete_plain(service, volumes).await
    }

    /// The running containers that have a socket for the Docker API.
    pub fn api_sockets(&self) -> io::Result<Vec<TaskId>> {
        self.containers.api_sockets()
    }

    /// Resolves when [`Self::api_sockets`] has a new entry.
    pub async fn new_api_socket(&self) {
        self.containers.new_api_socket.notified().await;
    }

    /// The listening end of a container's socket for the Docker API.
    pub fn api_listener(&self, task: &TaskId) -> io::Result<OwnedFd> {
        self.containers.api_listener(task)
    }

    /// Lists the named volumes on this node, or all if `names` is empty. `measure` adds their sizes.
    pub async fn volumes(&self, names: Vec<VolumeName>, measure: bool) -> Result<Vec<NodeVolume>, VolumeError> {
        let containers = self.containers.clone();
        blocking(move || containers.volumes().list(&names, measure)).await
    }

    /// Removes a volume and its files. Does nothing if it does not exist.
    pub async fn remove_volume(&self, name: VolumeName) -> Result<(), VolumeError> {
        let containers = self.containers.clone();
        blocking(move || containers.remove_volume(&name)).await
    }

    /// Marks the volume if it has no mark, and renames abandoned data of the same name.
    pub async fn identify_volume(&self, name: VolumeName, identity: VolumeIdentity) -> Result<(), VolumeError> {
        let containers = self.containers.clone();
        blocking(move || containers.volumes().identify(&name, identity)).await
    }

    /// Prepares to freeze the containers that can write to the volumes, for at most `limit`. Blocks.
    pub fn prepare_pause(&self, data: PausedData, limit: Duration) -> Result<SnapshotPause, PauseError> {
        Arc::clone(&self.containers).prepare_pause(data, limit)
    }

    /// Lets a backup write and read these temporary copies until the result is dropped.
    pub fn hold_backup_copies(&self, names: &[VolumeName]) -> HeldCopies {
        self.containers.volumes().hold_backup_copies(names)
    }

    /// Removes the temporary copies that no backup holds. Blocks on disk I/O.
    pub fn remove_backup_copies(&self) {
        self.containers.remove_backup_copies();
    }

    /// Fails for a path that a backup cannot copy. Blocks for as long as its file server is unresponsive.
    pub fn resolve_host_path(&self, path: &Path) -> Result<HostPath, VolumeError> {
        self.containers.volumes().resolve_host_path(path)
    }

    pub fn restores(&self) -> Restores {
        Restores::new(Arc::clone(self.containers.volumes()))
    }

    /// Lists an anonymous volume as restored until a container mounts it.
    pub async fn mark_restored(&self, name: VolumeName) -> Result<(), VolumeError> {
        let containers = self.containers.clone();
        blocking(move || containers.volumes().mark_restored(&name)).await
    }

    pub fn reservation_monitor(&self) -> ReservationMonitor {
        ReservationMonitor::new(Arc::clone(&self.containers))
    }

    pub fn volume_moves(&self) -> VolumeMoves {
        VolumeMoves::new(Arc::clone(self.containers.volumes()))
    }

    /// Notified when volumes may have been created, changed or removed, except by a container's own writes.
    pub fn volume_changes(&self) -> &tokio::sync::watch::Sender<()> {
        &self.containers.volume_changes
    }

    pub fn write_scanner(&self, prefixes: Vec<String>) -> WriteScanner {
        WriteScanner::new(Arc::clone(self.containers.volumes()), prefixes)
    }

    /// Inspects the source of a bind mount. Blocks for as long as its file server is unresponsive.
    pub fn inspect_source(&self, source: &Path) -> Option<Source> {
        self.containers.volumes().inspect(source)
    }

    /// Those of a project's files, each with its fingerprint, that a container has changed too. Blocks on disk I/O.
    pub fn file_conflicts(
        &self,
        volume: &VolumeName,
        files: Vec<(PathBuf, String)>,
    ) -> Result<Vec<PathBuf>, VolumeError> {
        self.containers.volumes().conflicts(volume, files)
    }

    /// Responds to a request about a stored directory. Blocks on disk I/O.
    pub fn serve_project_files(
        &self,
        volume: &VolumeName,
        request: roster_proto::wire::ProjectFilesRequest,
        send: roster_project_files::serve::Sender<'_>,
    ) -> std::io::Result<()> {
        self.containers.volumes().serve_project_files(volume, request, send)
    }

    /// Writes a volume's files as a tar archive.
    pub async fn export_volume(
        &self,
        volume: &WantedVolume,
        to: impl Write + Send + 'static,
    ) -> Result<(), VolumeError> {
        self.containers.volumes().export(volume, to).await
    }

    /// Imports a tar archive. Returns the name under which the old content is kept, if that was replaced.
    pub async fn import_volume(
        &self,
        volume: &WantedVolume,
        mode: ImportMode,
        layout: Option<ImportLayout>,
        from: impl Read + Send + 'static,
    ) -> Result<Option<String>, VolumeError> {
        self.containers.volumes().import(volume, mode, layout, from).await
    }

    async fn image(&self, spec: &TaskSpec) -> Result<Image, RuntimeError> {
        self.images.ensure(&spec.image).await.map_err(|error| no_image(&spec.image, &error))
    }

    /// Fetches the images of the spec's sent files, and returns the layer of each.
    async fn sent_layers(&self, spec: &TaskSpec) -> Result<Vec<PathBuf>, RuntimeError> {
        let mut layers = Vec::new();
        for (target, id) in spec.sent_files() {
            let unavailable = |reason, transient| RuntimeError {
                cause: Cause::ImageUnavailable { image: id.to_owned(), reason },
                transient,
            };
            // Transient, because a node with the image may return, and sending it again does not change the spec.
            let image = self.images.ensure(id).await.map_err(|error| {
                let (target, error) = (target.display(), error.describe());
                unavailable(format!("it holds the files for {target}, which `rctl apply` sends again: {error}"), true)
            })?;
            let [layer] = &*image.layers else {
                return Err(unavailable("it is not an image of sent files, which has one layer".to_owned(), false));
            };
            layers.push(layer.clone());
        }
        Ok(layers)
    }

    /// Detaches the network after the processes are gone, because a namespace exists as long as a process is in it.
    async fn detach_after<T>(&self, task: &TaskId, ended: Result<T, RuntimeError>) -> Result<T, RuntimeError> {
        let detached = self.network.detach(task).await.map_err(|error| no_network("remove its network", &error));
        match (ended, detached) {
            (Err(ended), Err(detached)) => {
                Err(failed(format!("remove task {task}"), format_args!("{ended}; {detached}")))
            }
            (ended, detached) => ended.and_then(|ended| detached.map(|()| ended)),
        }
    }

    /// Sets up stack DNS for a host-network task, and returns the DNS server's address. A failure is only logged,
    /// because the task can run without it.
    async fn join_dns(&self, assignment: &Assignment, endpoints: &[NetworkEndpoint]) -> Option<Ipv4Addr> {
        let (task, endpoint) = (&assignment.task, endpoints.first()?);
        if let Err(error) = self.network.join_dns(task, assignment.service.stack.as_str(), endpoint).await {
            tracing::warn!(%task, "it will not be able to resolve the service names of its stack: {}", Chain(&error));
            return None;
        }
        Some(endpoint.address)
    }

    async fn attach(
        &self,
        assignment: &Assignment,
        endpoints: &[NetworkEndpoint],
    ) -> Result<Option<Attachment>, RuntimeError> {
        let (task, spec) = (&assignment.task, &assignment.spec);
        let attached = match spec.network {
            NetworkMode::Host | NetworkMode::None | NetworkMode::Service(_) => return Ok(None),
            NetworkMode::Bridge if assignment.addresses.is_empty() => self.network.attach(task).await,
            NetworkMode::Bridge if endpoints.len() < assignment.addresses.len() => {
                Err(NetworkError::UnknownNetwork { task: task.clone() })
            }
            NetworkMode::Bridge => {
                self.network.join(task, assignment.service.stack.as_str(), endpoints, &spec.names).await
            }
        };
        attached.map(Some).map_err(|error| no_network("connect it to the network", &error))
    }
}

impl Runtime for LinuxRuntime {
    async fn list(&self) -> Result<Vec<Observed>, RuntimeError> {
        let containers = self.containers.clone();
        let mut all = blocking(move || containers.list()).await?;
        let attached = self.network.attached().await.map_err(|error| no_network("list networks", &error))?;
        // An agent that was killed while it kept a container has left the network behind, so the step must be repeated.
        for observed in all.iter_mut().filter(|it| it.phase == Phase::Kept && attached.contains(&it.task)) {
            observed.phase = Phase::Broken;
        }
        let known: BTreeSet<TaskId> = all.iter().map(|observed| observed.task.clone()).collect_set();
        // Skip the networks of build steps, which the builder removes itself.
        let alone = attached.into_iter().filter(|task| !known.contains(task) && !super::build_steps::is_step(task));
        all.extend(alone.map(|task| Observed { task, phase: Phase::Broken, frozen: false, oom_kills: 0 }));
        Ok(all)
    }

    async fn prepare(&self, spec: &TaskSpec) -> Result<Prepared, RuntimeError> {
        let image = self.image(spec).await?;
        let exposed = image.config.config().iter().flat_map(|config| config.exposed_ports().iter().flatten());
        let exposed_ports = exposed.filter_map(|port| port.trim_end_matches("/tcp").parse().ok()).collect_set();
        let has_volumes = volumes::declared_paths(&image.config).next().is_some();
        let prepared = Prepared { healthcheck: image.healthcheck, exposed_ports, has_volumes };
        self.sent_layers(spec).await?;
        let files = &self.containers.files;
        // Files that arrive after the timeout are found on the next retry.
        _ = tokio::time::timeout(SECRETS_TIMEOUT, files.arrived(&spec.files)).await;
        files.ready(&spec.files).map_err(not_ready)?;
        Ok(prepared)
    }

    async fn start(&self, assignment: &Assignment, endpoints: &[NetworkEndpoint]) -> Result<Started, RuntimeError> {
        let image = self.image(&assignment.spec).await?;
        let sent_layers = self.sent_layers(&assignment.spec).await?;
        self.ports_are_free(assignment).await?;
        let attachment = self.attach(assignment, endpoints).await?;
        let servers = self.network.resolv_conf().map_err(|error| no_network("find DNS servers", &error))?;
        let resolv_conf =
            servers.text(&assignment.spec.names, (!endpoints.is_empty()).then_some(roster_agent_network::dns::ADDRESS));
        let addresses: Vec<Ipv4Addr> = match (&attachment, endpoints) {
            (Some(attachment), []) => vec![attachment.address],
            _ => endpoints.iter().map(|endpoint| endpoint.address).collect(),
        };
        let partner = self.containers.generated_files(assignment)?;
        let network = match (&attachment, &assignment.spec.network) {
            (Some(attachment), _) => bundle::Network::Path {
                netns: &attachment.netns,
                addresses: &addresses,
                endpoints,
                host: attachment.host,
                resolv_conf: &resolv_conf,
            },
            (None, NetworkMode::Host) => {
                bundle::Network::Host { name_server: self.join_dns(assignment, endpoints).await }
            }
            (None, NetworkMode::None | NetworkMode::Bridge) => bundle::Network::None,
            (None, NetworkMode::Service(_)) => {
                let (files, hostname) = partner.as_ref().ok_or_else(severed)?;
                bundle::Network::Shared { hostname, files }
            }
        };
        let image = RootImage { config: &image.config, layers: &image.layers, sent_layers: &sent_layers };
        self.containers.start(assignment, image, network).await
    }

    async fn begun(&self, task: &TaskId) {
        self.containers.begun(task).await;
    }

    async fn ended(&self, task: &TaskId) -> Result<Ended, RuntimeError> {
        let task = self.containers.task_of(task);
        let ended = self.containers.ended(&task).await?;
        // The exit leads to the next start, which must not find the files of a failed first start.
        self.containers.volumes().first_starts.await_conclusion(&task).await;
        Ok(ended)
    }

    async fn freeze(&self, task: &TaskId) -> Result<(), RuntimeError> {
        let (containers, task) = (self.containers.clone(), task.clone());
        blocking(move || containers.freeze(&task)).await
    }

    async fn thaw(&self, task: &TaskId) -> Result<(), RuntimeError> {
        self.containers.thaw(task)
    }

    async fn stop(&self, task: &TaskId) -> Result<StopSignal, RuntimeError> {
        self.containers.stop(task).await
    }

    async fn kill(&self, task: &TaskId) -> Result<(), RuntimeError> {
        self.containers.kill(task).await
    }

    async fn defer_snapshots(&self, task: &TaskId) -> impl Send {
        self.containers.defer_snapshots(task).await
    }

    async fn probe(&self, task: &TaskId, command: &[String], timeout: Duration) -> Result<Probed, RuntimeError> {
        self.containers.probe(task, command, timeout).await
    }

    async fn connect(&self, task: &TaskId, port: u16) -> io::Result<TcpStream> {
        self.containers.connect(task, port).await
    }

    async fn listening_ports(&self, task: &TaskId, with_udp: bool) -> io::Result<BTreeSet<ExposedPort>> {
        let (containers, task) = (self.containers.clone(), task.clone());
        blocking(move || containers.listening_ports(&task, with_udp)).await
    }

    async fn bound_ports(&self, task: &TaskId) -> io::Result<BTreeSet<u16>> {
        let sockets = self.tcp_listeners(task.clone()).await?;
        Ok(sockets
            .iter()
            .filter(|socket| socket.ip() != roster_agent_network::dns::ADDRESS)
            .map(SocketAddr::port)
            .collect())
    }

    async fn inbound_connections(&self, task: &TaskId) -> io::Result<Vec<InboundConnection>> {
        let (containers, task) = (self.containers.clone(), task.clone());
        let proxies = self.network.proxy_clients(&task).await;
        blocking(move || containers.inbound_connections(&task, &proxies)).await
    }

    async fn run_hook(&self, task: &TaskId, hook: &Hook) -> Result<Probed, RuntimeError> {
        self.containers.run_hook(task, hook).await
    }

    async fn keep(&self, task: &TaskId) -> Result<bool, RuntimeError> {
        let kept = self.containers.keep(task).await;
        self.detach_after(task, kept).await
    }

    async fn remove(&self, task: &TaskId) -> Result<(), RuntimeError> {
        let removed = self.containers.remove(task).await;
        self.detach_after(task, removed).await
    }

    fn extend_lease(&self, until: BootTime) -> Result<(), RuntimeError> {
        self.containers.extend_lease(until)
    }

    /// Updates the networks first, so that published ports have routes to their backends. A failure of one step does
    /// not skip the other.
    async fn publish(&self, exposure: &Exposure) -> Result<(), RuntimeError> {
        let arranged = self.network.apply_directory(&exposure.directory).await;
        let published = self.network.publish(&self.forwardable_ports(exposure).await).await;
        self.remove_hosts_entries(&exposure.shared_names).await;
        published.map_err(|error| no_network("publish ports", &error))?;
        arranged.map_err(|error| no_network("bring the networks up to date", &error))
    }
}

fn no_image(image: &str, error: &ImageError) -> RuntimeError {
    let mut reason = error.describe();
    match error {
        // Another node may have the image but have failed to send it.
        ImageError::Registry { .. } => {
            reason = format!("no other node has sent it (`rctl image load FILE` loads it), and {reason}");
        }
        ImageError::Nowhere { .. } => reason.push_str("; `rctl image load FILE` loads it"),
        _ => {}
    }
    let cause = Cause::ImageUnavailable { image: image.to_owned(), reason };
    RuntimeError { cause, transient: error.is_transient() }
}

fn no_network(step: &str, error: &NetworkError) -> RuntimeError {
    failed(step.to_owned(), Chain(error).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unavailable_image_error_suggests_image_load() {
        let error = ImageError::Registry {
            registry: "r.example".into(),
            what: "no such image".into(),
            transient: false,
            busy_for: None,
        };
        assert_eq!(
            no_image("shop:1", &error).cause.to_string(),
            "cannot get image shop:1: no other node has sent it (`rctl image load FILE` loads it), and registry \
             r.example: no such image"
        );
    }
}
