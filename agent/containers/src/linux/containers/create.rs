//! Creates and starts a container from an assignment and an unpacked image.

use std::{
    fs, io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use roster_model::{
    assignment::Assignment,
    cause::{Cause, StopReason},
    id::VolumeName,
    spec::{IpcMode, NetworkMode, PidMode},
};
use roster_shim::{
    Call, LeaseTerms, Partner, clock, external_runtime::ExternalRuntime, journal, lease::LeaseFile, report::cause,
};
use roster_util::task::blocking;

use super::{
    Containers, RootImage, first_start::Observer, plain, secret_variables, sent_files::SentFiles, stop_signal,
};
use crate::{
    Phase, RuntimeError, Started,
    linux::{
        bundle::{self, Contents, Network, Platform},
        devices::HostDevices,
        disk::private_dir,
        etc,
        failure::failed,
        logs::Label,
        volumes::{Ready, with_declared, without_absent_sockets},
    },
    secrets::FilesError,
};

impl Containers {
    /// Loads the default AppArmor profile if the host needs it. A failure is logged.
    pub async fn load_default_apparmor(&self) {
        self.apparmor.ensure_loaded().await;
    }

    /// Creates and starts the container. Leftovers of an earlier attempt are removed first; a running container is left
    /// alone.
    pub async fn start(
        self: &Arc<Self>,
        assignment: &Assignment,
        image: RootImage<'_>,
        network: Network<'_>,
    ) -> Result<Started, RuntimeError> {
        // A task that cannot start must not leave a new volume behind, which would later be taken for data.
        if assignment.identities.values().any(|identity| !identity.filled) {
            self.preflight(assignment, image).await?;
        }
        let new_volumes = self.begin_first_use(assignment).await;
        let started = self.create_and_start(assignment, image, network).await;
        match &started {
            Ok(_) => assignment.identities.keys().for_each(|name| self.volumes.keep_volume(name)),
            Err(_) => self.cancel_first_use(new_volumes).await,
        }
        started
    }

    async fn begin_first_use(&self, assignment: &Assignment) -> Vec<VolumeName> {
        if assignment.identities.is_empty() {
            return Vec::new();
        }
        let (volumes, assignment) = (Arc::clone(&self.volumes), assignment.clone());
        blocking(move || volumes.begin_first_use(&assignment)).await
    }

    async fn cancel_first_use(self: &Arc<Self>, new_volumes: Vec<VolumeName>) {
        for name in new_volumes {
            let this = Arc::clone(self);
            if let Err(error) = blocking(move || this.volumes.cancel_first_use(&name, &this.trash)).await {
                tracing::warn!("the new volume of a container that could not start remains: {error}");
            }
        }
    }

    async fn create_and_start(
        self: &Arc<Self>,
        assignment: &Assignment,
        image: RootImage<'_>,
        network: Network<'_>,
    ) -> Result<Started, RuntimeError> {
        let label = Label::new(assignment, clock::now());
        let assignment = &*with_declared(assignment, image.config);
        let lock = self.lock(&assignment.task);
        let _guard = lock.lock().await;
        let _plain_guard = match plain::container_of(assignment) {
            Some(id) => Some(self.lock(&id).lock_owned().await),
            None => None,
        };
        // Temporary volume mounts must stay until the container has its own. Mount before taking a permit, so that an
        // unresponsive file server does not delay other starts.
        let existing = super::api_socket::without(assignment);
        self.volumes.merge_project_files(assignment, image.sent_layers).await?;
        let first_start = self.observe_first_start(assignment, &network).await?;
        let mut volumes = self.volumes.ready(&without_absent_sockets(&existing), self.layers_of(&image)).await?;
        self.volume_changes.send_replace(());
        let sent = SentFiles::new(&assignment.spec, image.sent_layers, &self.layer_dir(&assignment.task));
        volumes.sources.extend(sent.sources());
        let assignment = &*self.with_api_socket(assignment);
        let assignment = &*without_absent_sockets(assignment);
        let _permit = self.starts.acquire().await.expect("the semaphore is never closed");
        let kept = self.files.ready(&assignment.spec.files).map_err(not_ready)?;
        let default_apparmor = self.apparmor.ensure_loaded().await;
        let spec = self.spec(assignment, image, &network, &volumes, &kept, default_apparmor).await?;
        let files = etc::Files::of_host(assignment, &network).map_err(|error| failed("read /etc".to_owned(), error))?;
        let (this, assignment, address) = (self.clone(), assignment.clone(), network.address());
        let started = blocking(move || {
            if let Phase::Running(started) = this.phase(&assignment.task)? {
                return Ok(started);
            }
            if this.has_traces(&assignment.task) {
                this.tear_down(&assignment.task)?;
            }
            let files = files.with_hosts_entries(&this.link_entries(&assignment)?);
            let result = this.make(&assignment, &spec, &files, &sent, &label, address);
            if let Some((id, address)) = plain::container_of(&assignment).zip(address).filter(|_| result.is_ok())
                && let Err(error) = this.update_links_to(&id, address)
            {
                tracing::warn!(container = %id, "containers that link to it may keep its old address: {error}");
            }
            if result.is_ok()
                && let Err(error) = this.limit_total_processes()
            {
                tracing::warn!("cannot limit the total number of the containers' processes: {error}");
            }
            if result.is_ok() && this.has_api_socket(&assignment) {
                this.new_api_socket.notify_one();
            }
            if result.is_err() {
                // Report the original error. Whatever cleanup fails to remove is listed as broken and removed later.
                let _ = this.tear_down(&assignment.task);
            }
            result
        });
        let started = started.await;
        drop(volumes);
        if let Some(observer) = first_start.filter(|_| started.is_ok()) {
            tokio::spawn(observer.run(Arc::clone(self)));
        }
        started
    }

    /// Returns an observer if the container is a database's first one on new volumes.
    async fn observe_first_start(
        &self,
        assignment: &Assignment,
        network: &Network<'_>,
    ) -> Result<Option<Observer>, RuntimeError> {
        let Network::Path { netns, .. } = *network else { return Ok(None) };
        let Some(start) = self.volumes.begin_first_start(assignment).await? else { return Ok(None) };
        let observer = Observer::new(start, netns).await;
        observer.map(Some).map_err(|error| failed("inspect its network namespace".to_owned(), error))
    }

    /// The image's layers and the base layer, topmost first.
    pub(super) fn layers_of(&self, image: &RootImage<'_>) -> Vec<PathBuf> {
        image.layers.iter().rev().chain([&self.base]).cloned().collect()
    }

    async fn spec(
        &self,
        assignment: &Assignment,
        image: RootImage<'_>,
        network: &Network<'_>,
        volumes: &Ready,
        kept: &[(PathBuf, PathBuf)],
        default_apparmor: bool,
    ) -> Result<oci_spec::runtime::Spec, RuntimeError> {
        let dir = self.layer_dir(&assignment.task);
        let impossible = |error| RuntimeError { cause: cause(error), transient: false };
        let cdi = self.config.cdi.refresh().edits(&assignment.spec.rights.cdi).map_err(impossible)?;
        let task_spec = assignment.spec.clone();
        let device_nodes = cdi.device_nodes.clone();
        let devices = blocking(move || HostDevices::of(&task_spec, &device_nodes)).await.map_err(impossible)?;
        let spec = bundle::spec(&Contents {
            assignment,
            node: &self.config.node,
            image: image.config,
            lower: self.layers_of(&image),
            upper: self.writable_dir(assignment).join("upper"),
            work: self.writable_dir(assignment).join("work"),
            files: &dir,
            network: *network,
            cgroup: self.group(&assignment.task),
            cgroup2: self.hierarchies.is_v2(),
            platform: Platform::of_host(),
            budget: self.budget()?,
            default_apparmor,
            devices: &devices,
            cdi: &cdi,
            volumes: &volumes.sources,
            kept,
        });
        let mut spec = spec.map_err(impossible)?;
        secret_variables::add(&mut spec, &assignment.spec.files, kept)?;
        stop_signal(&spec)?;
        Ok(spec)
    }

    fn make(
        &self,
        assignment: &Assignment,
        spec: &oci_spec::runtime::Spec,
        files: &etc::Files,
        sent: &SentFiles,
        label: &Label,
        address: Option<std::net::Ipv4Addr>,
    ) -> Result<Started, RuntimeError> {
        let task = &assignment.task;
        let (bundle, dir) = (self.bundle(task), self.layer_dir(task));
        let foreign = self.foreign(assignment)?;
        private_dir(&dir).map_err(|error| failed(format!("create the directory {}", dir.display()), error))?;
        let plain = plain::container_of(assignment);
        match (&plain, assignment.spec.resources.limits.disk.or(self.config.disk)) {
            (Some(id), _) => self.begin_plain_run(id, assignment)?,
            (None, Some(size)) => self.disks.make(task, size, &dir)?,
            (None, None) => {}
        }
        let made = || -> io::Result<()> {
            if plain.is_none() {
                // The upper directory's mode becomes that of `/` in the container.
                fs::create_dir(dir.join("upper"))?;
                fs::set_permissions(dir.join("upper"), fs::Permissions::from_mode(etc::ENTERABLE))?;
                fs::create_dir(dir.join("work"))?;
            }
            private_dir(&bundle.rootfs())?;
            files.write(&dir)?;
            fs::write(bundle.config(), serde_json::to_vec(spec)?)?;
            if self.has_api_socket(assignment) {
                roster_shim::api_socket::request(&bundle)?;
            }
            if assignment.spec.attended {
                fs::write(bundle.held(), [])?;
            }
            foreign.map_or(Ok(()), |runtime| bundle.write_foreign(runtime))
        };
        made().map_err(|error| failed("write the bundle".to_owned(), error))?;
        self.copy_sent_files(assignment, sent, spec)?;
        let resources = spec.linux().as_ref().and_then(|linux| linux.resources().clone()).unwrap_or_default();
        let cgroup = self.hierarchies.create(&self.group(task), &resources, true).map_err(|error| {
            let what = format!("limiting {}", assignment.name());
            RuntimeError { cause: Cause::Impossible { what, reason: error.to_string() }, transient: false }
        })?;
        let lease = match assignment.spec.is_leased() {
            true => Some(LeaseTerms {
                file: LeaseFile::within(&self.config.run_dir),
                signal: stop_signal(spec)?,
                grace: assignment.spec.stop_grace_period,
            }),
            false => None,
        };
        if plain.is_none() {
            // The container is more important than finding its log later.
            self.logs.label(task, label).unwrap_or_else(|error| tracing::warn!(%task, "cannot label its log: {error}"));
        }
        let journal = assignment.log_limits.journald.then(|| journal::fields(assignment));
        if journal.is_some() && !Path::new(journal::SOCKET).exists() {
            tracing::warn!(%task, "its log driver is journald, but this host has no {}", journal::SOCKET);
        }
        let (logs, foreign) = (self.log_dir(plain.as_ref().unwrap_or(task)), foreign.is_some());
        let (stdin, host_pid) = (assignment.spec.stdin_open, assignment.spec.rights.pid == PidMode::Host);
        let partner = self.partner(assignment)?;
        let (attended, log_limits) = (assignment.spec.attended, assignment.log_limits);
        let (bundle, cgroup) = (bundle.0, cgroup.0);
        let call = Call::Run {
            bundle,
            logs,
            log_limits,
            journal,
            cgroup,
            address,
            stdin,
            host_pid,
            partner,
            foreign,
            attended,
            lease,
        };
        let begun = self.shim.run(&call).map(Started::from);
        match partner {
            Some(partner) if begun.is_err() && partner.is_gone() => Err(severed()),
            _ => begun,
        }
    }

    /// For a container that shares another's network: the directory of the other's generated files, and its host name.
    pub fn generated_files(&self, assignment: &Assignment) -> Result<Option<(PathBuf, String)>, RuntimeError> {
        let NetworkMode::Service(_) = assignment.spec.network else { return Ok(None) };
        let dir = self.layer_dir(assignment.shares_with.as_ref().ok_or_else(severed)?);
        match fs::read_to_string(dir.join("hostname")) {
            Ok(hostname) => Ok(Some((dir, hostname.trim_end().to_owned()))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(severed()),
            Err(error) => Err(failed("read the other container's host name".to_owned(), error)),
        }
    }

    /// The container whose namespaces this one shares. It must be running.
    fn partner(&self, assignment: &Assignment) -> Result<Option<Partner>, RuntimeError> {
        let rights = &assignment.spec.rights;
        let (ipc, pid) = (matches!(rights.ipc, IpcMode::Service(_)), matches!(rights.pid, PidMode::Service(_)));
        let network = matches!(assignment.spec.network, NetworkMode::Service(_));
        if !ipc && !pid && !network {
            return Ok(None);
        }
        let Some(task) = &assignment.shares_with else { return Err(severed()) };
        if let Some(runtime) = self.external_runtime_of(task)? {
            let reason =
                format!("that container was created by the runtime {runtime}, so its namespaces are not accessible");
            let cause = Cause::Impossible { what: "sharing the namespaces of another container".to_owned(), reason };
            return Err(RuntimeError { cause, transient: false });
        }
        let seen = self.find_running(task)?.ok_or_else(severed)?;
        Ok(Some(Partner { init: seen.init, ipc, pid, network }))
    }

    /// The external runtime that the spec selects, if any.
    fn foreign(&self, assignment: &Assignment) -> Result<Option<&ExternalRuntime>, RuntimeError> {
        let Some(name) = &assignment.spec.runtime else { return Ok(None) };
        let known = self.config.runtimes.get(name).map(Some);
        known.ok_or_else(|| {
            let names: Vec<&str> = self.config.runtimes.keys().map(String::as_str).collect();
            let knows = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
            let reason = format!(
                "this node's agent does not know that runtime (it knows: {knows}): start it with --runtime \
                 {name}=PROGRAM, or remove `runtime`"
            );
            let cause = Cause::Impossible { what: format!("running it with the runtime {name}"), reason };
            RuntimeError { cause, transient: false }
        })
    }
}

/// The error for a missing secret or config. It is transient, because they arrive on the same session as the assignment
/// set.
pub(in crate::linux) fn not_ready(error: FilesError) -> RuntimeError {
    failed("prepare its secrets and configs".to_owned(), error)
}

/// The error for shared namespaces that no longer exist. It does not count as a failure of this container.
pub(in crate::linux) fn severed() -> RuntimeError {
    RuntimeError { cause: Cause::Stopped { reason: StopReason::Severed }, transient: false }
}
