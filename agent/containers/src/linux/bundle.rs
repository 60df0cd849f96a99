//! Generates the OCI bundle's `config.json` from an assignment and its image. No I/O.
//!
//! The bundle is the interface between the agent, which decides, and the shim, which creates the container
//! (<https://github.com/opencontainers/runtime-spec/blob/main/config.md>). Roster deviates from the format in two ways:
//!
//! * A mount with the destination `/` is the root file system itself, of type `overlay`, with one `lowerdir=` option
//!   for each layer, topmost first. So the root is mounted in the container's own mount namespace, and is never
//!   visible or left behind on the host. Its option `durable` makes fsync(2) effective.
//! * `process.user.username` holds the user as it was written (`www-data:adm`), followed by comma-separated
//!   supplementary groups (`www-data:,audio,44`). Resolving them to ids needs the container's own passwd and group
//!   files, which the shim sees.
//!
//! Deliberately absent: a devices cgroup if the spec names no devices (every mount is `nodev` and `/dev` has only the
//! harmless ones), and cgroup v1 mounts below `/sys/fs/cgroup` of unprivileged containers.

mod cdi_edits;
mod limits;
mod profile;
mod rights;

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    net::Ipv4Addr,
    path::{Path, PathBuf},
};

use oci_spec::{
    OciSpecError,
    image::{Config as ImageConfig, ImageConfiguration},
    runtime::{
        LinuxBuilder, LinuxCapabilitiesBuilder, LinuxNamespace, LinuxNamespaceBuilder, LinuxNamespaceType,
        Mount as OciMount, MountBuilder, ProcessBuilder, RootBuilder, Spec, SpecBuilder, UserBuilder,
    },
};
use roster_agent_network::NetworkEndpoint;
use roster_model::{
    assignment::Assignment,
    id::NodeId,
    spec::{IpcMode, Mount, PidMode, Propagation, Rights, TaskSpec},
};
use roster_runtime::{
    container::{ANNOTATION_CREATE, ANNOTATION_INIT},
    error::StartError,
};

pub use self::{limits::Budget, profile::Platform};
use super::devices::HostDevices;
use crate::cdi::Edits;

/// The standard OCI annotation for the stop signal.
pub const ANNOTATION_STOP_SIGNAL: &str = "org.opencontainers.image.stopSignal";

/// Default size of `/dev/shm` in bytes, as in Docker.
const SHM_SIZE: u64 = 64 << 20;

const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Everything that ends up in a bundle.
#[derive(Debug)]
pub struct Contents<'a> {
    pub assignment: &'a Assignment,
    pub node: &'a NodeId,
    pub image: &'a ImageConfiguration,
    /// The lower layers, topmost first.
    pub lower: Vec<PathBuf>,
    pub upper: PathBuf,
    pub work: PathBuf,
    /// The directory of the generated `hosts`, `hostname` and `resolv.conf`.
    pub files: &'a Path,
    pub network: Network<'a>,
    pub cgroup: PathBuf,
    /// The host uses cgroup v2, so the container may see its own subtree.
    pub cgroup2: bool,
    pub platform: Platform,
    pub budget: Budget,
    /// The default AppArmor profile is loaded.
    pub default_apparmor: bool,
    /// The spec's devices, resolved on this node.
    pub devices: &'a HostDevices,
    /// Further container edits from CDI specs.
    pub cdi: &'a Edits,
    /// The host path of each volume and each copy of sent files, by its mount point in the container.
    pub volumes: &'a BTreeMap<PathBuf, PathBuf>,
    /// Secrets and configs: their paths on this node, and in the container.
    pub kept: &'a [(PathBuf, PathBuf)],
}

#[derive(Clone, Copy, Debug)]
pub enum Network<'a> {
    /// The host's network namespace.
    Host {
        /// A DNS server to use instead of the host's.
        name_server: Option<Ipv4Addr>,
    },
    /// A new namespace with nothing but loopback.
    None,
    /// An existing network namespace.
    Path {
        netns: &'a Path,
        /// The container's addresses, the primary one first.
        addresses: &'a [Ipv4Addr],
        /// Its endpoints on networks. Empty on the host's bridge.
        endpoints: &'a [NetworkEndpoint],
        /// The host's address as seen from the container.
        host: Ipv4Addr,
        /// The content of its `resolv.conf`.
        resolv_conf: &'a str,
    },
    /// Another container's network namespace. Its host name and DNS settings are shared too.
    Shared {
        hostname: &'a str,
        /// The directory of the other container's generated files.
        files: &'a Path,
    },
}

impl Network<'_> {
    pub fn address(&self) -> Option<Ipv4Addr> {
        match self {
            Network::Path { addresses, .. } => addresses.first().copied(),
            Network::Host { .. } | Network::None | Network::Shared { .. } => None,
        }
    }

    pub fn hostname(&self, assignment: &Assignment) -> String {
        match self {
            Network::Shared { hostname, .. } => (*hostname).to_owned(),
            Network::Host { .. } | Network::None | Network::Path { .. } => hostname(assignment),
        }
    }
}

pub fn spec(contents: &Contents<'_>) -> Result<Spec, StartError> {
    build(contents).map_err(|error| match error {
        BundleError::Impossible(error) => error,
        BundleError::Oci(error) => StartError::Step { step: "write the bundle".to_owned(), error: error.to_string() },
    })
}

enum BundleError {
    Impossible(StartError),
    Oci(OciSpecError),
}

impl From<OciSpecError> for BundleError {
    fn from(error: OciSpecError) -> Self {
        Self::Oci(error)
    }
}

fn build(contents: &Contents<'_>) -> Result<Spec, BundleError> {
    let task = &*contents.assignment.spec;
    let image = contents.image.config().as_ref();
    let args = command(task, image).map_err(BundleError::Impossible)?;
    let mut oci_user = UserBuilder::default().uid(0u32).gid(0u32);
    if let Some(user) = user(task, image) {
        oci_user = oci_user.username(user);
    }
    if !contents.cdi.additional_gids.is_empty() {
        oci_user = oci_user.additional_gids(contents.cdi.additional_gids.clone());
    }
    let rights = &task.rights;
    let capabilities = rights::capabilities(rights);
    let seccomp = rights::seccomp(rights, &capabilities, &contents.platform).map_err(BundleError::Impossible)?;
    let mut process = ProcessBuilder::default()
        .terminal(task.tty)
        .user(oci_user.build()?)
        .args(args)
        .env(environment(contents))
        .cwd(working_dir(task, image))
        .capabilities(
            LinuxCapabilitiesBuilder::default()
                .bounding(capabilities.clone())
                .effective(capabilities.clone())
                .permitted(capabilities)
                .inheritable(HashSet::new())
                .ambient(HashSet::new())
                .build()?,
        )
        .no_new_privileges(rights::no_new_privileges(rights))
        .rlimits(limits::rlimits(task)?)
        .oom_score_adj(limits::oom_score_adj(task, contents.budget))
        .build()?;
    process.set_apparmor_profile(rights.apparmor_profile(contents.default_apparmor).map(str::to_owned));
    let mut resources = limits::resources(contents.assignment, contents.devices, contents.budget)?;
    let device_rules = rights::device_rules(rights, contents.devices)?;
    resources.set_devices(Some(device_rules).filter(|rules| !rules.is_empty()));
    let covered = |paths: &[&str]| match rights.privileged || rights.unmasked {
        true => Vec::new(),
        false => paths.iter().map(|path| (*path).to_owned()).collect(),
    };
    let mut linux = LinuxBuilder::default()
        .cgroups_path(contents.cgroup.clone())
        .resources(resources)
        .namespaces(namespaces(contents)?)
        .devices(rights::nodes(contents.devices)?)
        .sysctl(limits::sysctls(task))
        .masked_paths(covered(&rights::MASKED_PATHS))
        .readonly_paths(covered(&rights::READONLY_PATHS))
        .build()?;
    linux.set_seccomp(seccomp);
    let mut spec = SpecBuilder::default()
        .version("1.0.2")
        .root(RootBuilder::default().path("rootfs").readonly(task.read_only).build()?)
        .mounts(mounts(contents)?)
        .process(process)
        .hostname(contents.network.hostname(contents.assignment))
        .annotations(annotations(contents))
        .linux(linux)
        .build()?;
    spec.set_domainname(task.names.domainname.clone());
    spec.set_hooks(cdi_edits::hooks(&contents.cdi.hooks)?);
    Ok(spec)
}

/// The user in the form that the container's init process resolves: `USER[:GROUP]`, followed by supplementary groups.
pub(super) fn user(task: &TaskSpec, image: Option<&ImageConfig>) -> Option<String> {
    let user = task.user.clone().or_else(|| image?.user().clone()).filter(|user| !user.is_empty());
    let groups = &task.rights.group_add;
    if groups.is_empty() {
        return user;
    }
    let user = user.unwrap_or_else(|| "0".to_owned());
    let (name, group) = user.split_once(':').unwrap_or((&user, ""));
    Some(format!("{name}:{group},{}", groups.join(",")))
}

/// The spec's host name, or else the replica's name in host name syntax, such as `web-2`.
fn hostname(assignment: &Assignment) -> String {
    assignment.spec.hostname.clone().unwrap_or_else(|| assignment.default_hostname())
}

/// Follows Docker's rules: the spec's entrypoint discards the image's command, and the spec's command replaces it.
pub(super) fn command(task: &TaskSpec, image: Option<&ImageConfig>) -> Result<Vec<String>, StartError> {
    let image_entrypoint = || image.and_then(|config| config.entrypoint().clone()).unwrap_or_default();
    let image_command = || image.and_then(|config| config.cmd().clone()).unwrap_or_default();
    let (mut args, rest) = match (&task.entrypoint, &task.command) {
        (Some(entrypoint), command) => (entrypoint.clone(), command.clone().unwrap_or_default()),
        (None, Some(command)) => (image_entrypoint(), command.clone()),
        (None, None) => (image_entrypoint(), image_command()),
    };
    args.extend(rest);
    if args.first().is_none_or(String::is_empty) {
        let reason = "neither the spec nor the image specifies a program to run: set `command`";
        return Err(StartError::impossible(format!("running image {}", task.image), reason));
    }
    Ok(args)
}

/// The environment, in increasing precedence: defaults, the image, Roster's own variables, the spec, CDI.
fn environment(contents: &Contents<'_>) -> Vec<String> {
    let assignment = contents.assignment;
    let mut variables = BTreeMap::new();
    let mut set = |key: &str, value: String| variables.insert(key.to_owned(), value);
    set("PATH", DEFAULT_PATH.to_owned());
    set("HOSTNAME", contents.network.hostname(assignment));
    if assignment.spec.tty {
        set("TERM", "xterm".to_owned());
    }
    for variable in contents.image.config().as_ref().and_then(|config| config.env().as_ref()).into_iter().flatten() {
        let (key, value) = variable.split_once('=').unwrap_or((variable, ""));
        set(key, value.to_owned());
    }
    set("ROSTER_TASK_NAME", assignment.name());
    set("ROSTER_TASK_ID", assignment.task.to_string());
    set("ROSTER_SERVICE", assignment.service.name.to_string());
    set("ROSTER_STACK", assignment.service.stack.to_string());
    set("ROSTER_SLOT", assignment.slot.to_string());
    set("ROSTER_NODE", contents.node.to_string());
    for (key, value) in &assignment.spec.environment {
        set(key, value.clone());
    }
    variables.retain(|key, _| !assignment.spec.environment_unset.contains(key));
    variables.extend(contents.cdi.env.iter().filter_map(|variable| {
        let (key, value) = variable.split_once('=')?;
        Some((key.to_owned(), value.to_owned()))
    }));
    variables.into_iter().map(|(key, value)| format!("{key}={value}")).collect()
}

pub(super) fn working_dir(task: &TaskSpec, image: Option<&ImageConfig>) -> PathBuf {
    Path::new("/").join(task.working_dir.clone().or_else(|| image?.working_dir().clone()).unwrap_or_default())
}

/// The value that [`environment`] gives `PATH`, unless it is unset or comes from CDI.
pub(super) fn path_variable<'a>(task: &'a TaskSpec, image: Option<&'a ImageConfig>) -> &'a str {
    let of_image = || image?.env().iter().flatten().rev().find_map(|variable| variable.strip_prefix("PATH="));
    task.environment.get("PATH").map(String::as_str).or_else(of_image).unwrap_or(DEFAULT_PATH)
}

fn namespaces(contents: &Contents<'_>) -> Result<Vec<LinuxNamespace>, OciSpecError> {
    let own = |typ| LinuxNamespaceBuilder::default().typ(typ).build();
    let rights = &contents.assignment.spec.rights;
    let mut namespaces =
        vec![own(LinuxNamespaceType::Mount)?, own(LinuxNamespaceType::Uts)?, own(LinuxNamespaceType::Cgroup)?];
    // To share another container's namespace, the shim replaces the new one, because it knows which container that is.
    if rights.pid != PidMode::Host {
        namespaces.push(own(LinuxNamespaceType::Pid)?);
    }
    if rights.ipc != IpcMode::Host {
        namespaces.push(own(LinuxNamespaceType::Ipc)?);
    }
    match &contents.network {
        Network::Host { .. } => {}
        Network::None | Network::Shared { .. } => namespaces.push(own(LinuxNamespaceType::Network)?),
        Network::Path { netns, .. } => namespaces
            .push(LinuxNamespaceBuilder::default().typ(LinuxNamespaceType::Network).path(netns.to_path_buf()).build()?),
    }
    Ok(namespaces)
}

fn mounts(contents: &Contents<'_>) -> Result<Vec<OciMount>, OciSpecError> {
    let mut root = Vec::new();
    root.extend(contents.lower.iter().map(|layer| format!("lowerdir={}", layer.display())));
    root.push(format!("upperdir={}", contents.upper.display()));
    root.push(format!("workdir={}", contents.work.display()));
    root.push("nodev".to_owned());
    // Keep every change complete and under its own name in the upper directory, where `crate::layers` reads it.
    root.extend(["redirect_dir=off", "metacopy=off"].map(str::to_owned));
    root.extend(contents.assignment.spec.plain.filter(|plain| !plain.auto_remove).map(|_| "durable".to_owned()));
    let rights = &contents.assignment.spec.rights;
    let mut mounts = vec![
        mount("/", "overlay", Some(Path::new("overlay")), root)?,
        standard("/proc", "proc", &["nosuid", "noexec", "nodev"])?,
        standard("/dev", "tmpfs", dev_options(rights))?,
        standard("/dev/pts", "devpts", &["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5"])?,
    ];
    mounts.extend(ipc_mounts(&contents.assignment.spec)?);
    let access = if rights.privileged { "rw" } else { "ro" };
    mounts.push(standard("/sys", "sysfs", &["nosuid", "noexec", "nodev", access])?);
    let cgroup = if contents.cgroup2 { "cgroup2" } else { "cgroup" };
    mounts.push(standard("/sys/fs/cgroup", cgroup, &["nosuid", "noexec", "nodev", access])?);
    for (name, target) in [("hosts", "/etc/hosts"), ("hostname", "/etc/hostname"), ("resolv.conf", "/etc/resolv.conf")]
    {
        let options = ["bind", "nosuid", "nodev", "rprivate"].map(str::to_owned).to_vec();
        mounts.push(mount(target, "bind", Some(&contents.files.join(name)), options)?);
    }
    // A mount on a directory must come before one on something inside it.
    let mut wanted: Vec<&Mount> = contents.assignment.spec.mounts.iter().collect();
    wanted.sort_by_key(|mount| mount.target().components().count());
    for mount in wanted {
        mounts.push(of_task(mount, rights, contents.volumes)?);
    }
    mounts.extend(cdi_edits::mounts(&contents.cdi.mounts)?);
    // Mount secrets and configs last, because their mount points may be inside a volume.
    for (source, target) in contents.kept {
        // A bind mount inherits `noexec` from its source, and Debian and Ubuntu mount /run with it.
        let options = ["bind", "ro", "exec", "nosuid", "nodev", "rprivate"].map(str::to_owned).to_vec();
        mounts.push(mount(&target.to_string_lossy(), "bind", Some(source), options)?);
    }
    Ok(mounts)
}

/// Mount options of `/dev`. With `nodev`, devices are bind mounts of the host's nodes. Without it, nodes are created,
/// and the devices cgroup denies all others.
fn dev_options(rights: &Rights) -> &'static [&'static str] {
    match rights::controls_devices(rights) {
        true => &["nosuid", "noexec", "mode=755", "size=65536k"],
        false => &["nosuid", "nodev", "noexec", "mode=755", "size=65536k"],
    }
}

fn ipc_mounts(task: &TaskSpec) -> Result<Vec<OciMount>, OciSpecError> {
    let queues = || standard("/dev/mqueue", "mqueue", &["nosuid", "noexec", "nodev"]);
    match task.rights.ipc {
        // With `ipc: service:`, the shim replaces this mount with the other container's.
        IpcMode::Private | IpcMode::Service(_) => {
            let size = format!("size={}k", task.kernel.shm_size.unwrap_or(SHM_SIZE).div_ceil(1024));
            Ok(vec![standard("/dev/shm", "tmpfs", &["nosuid", "noexec", "nodev", "mode=1777", &size])?, queues()?])
        }
        IpcMode::None => Ok(vec![queues()?]),
        IpcMode::Host => {
            let options = ["rbind", "nosuid", "noexec", "nodev", "rprivate"].map(str::to_owned).to_vec();
            // An mqueue mount shows the queues of the process's IPC namespace, which here is the host's.
            Ok(vec![mount("/dev/shm", "bind", Some(Path::new("/dev/shm")), options)?, queues()?])
        }
    }
}

fn of_task(wanted: &Mount, rights: &Rights, volumes: &BTreeMap<PathBuf, PathBuf>) -> Result<OciMount, OciSpecError> {
    let bind = |source, target: &Path, read_only: bool, propagation: &str| {
        // Recursive, to include the host's submounts.
        let mut options = vec!["rbind".to_owned(), propagation.to_owned()];
        // Block device access through the mount, unless the devices cgroup controls it.
        options.extend((!rights::controls_devices(rights)).then(|| "rnodev".to_owned()));
        options.extend(read_only.then(|| "rro".to_owned()));
        mount(&target.to_string_lossy(), "bind", source, options)
    };
    match wanted {
        Mount::Volume { target, read_only, .. } | Mount::Sent { target, read_only, .. } => {
            bind(volumes.get(target).map(PathBuf::as_path), target, *read_only, "rprivate")
        }
        Mount::Bind { source, target, read_only, create_source: _, propagation } => {
            let propagation = match propagation {
                Propagation::Rprivate => "rprivate",
                Propagation::Private => "private",
                Propagation::Rshared => "rshared",
                Propagation::Shared => "shared",
                Propagation::Rslave => "rslave",
                Propagation::Slave => "slave",
            };
            bind(Some(source), target, *read_only, propagation)
        }
        Mount::Tmpfs { target, size, mode, read_only, options: more } => {
            let mut options = vec!["nodev".to_owned()];
            options.extend((!more.suid).then(|| "nosuid".to_owned()));
            options.extend((!more.exec).then(|| "noexec".to_owned()));
            options.extend(more.uid.map(|uid| format!("uid={uid}")));
            options.extend(more.gid.map(|gid| format!("gid={gid}")));
            options.extend(more.inodes.map(|count| format!("nr_inodes={count}")));
            options.push(format!("mode={:o}", mode.unwrap_or(0o1777)));
            options.extend(size.map(|bytes| format!("size={bytes}")));
            options.extend(read_only.then(|| "ro".to_owned()));
            mount(&target.to_string_lossy(), "tmpfs", Some(Path::new("tmpfs")), options)
        }
    }
}

fn standard(target: &str, typ: &str, options: &[&str]) -> Result<OciMount, OciSpecError> {
    mount(target, typ, Some(Path::new(typ)), options.iter().map(|option| (*option).to_owned()).collect())
}

fn mount(target: &str, typ: &str, source: Option<&Path>, options: Vec<String>) -> Result<OciMount, OciSpecError> {
    let builder = MountBuilder::default().destination(target).typ(typ).options(options);
    match source {
        Some(source) => builder.source(source).build(),
        None => builder.build(),
    }
}

fn annotations(contents: &Contents<'_>) -> HashMap<String, String> {
    let task = &*contents.assignment.spec;
    let mut annotations = HashMap::new();
    if task.init {
        annotations.insert(ANNOTATION_INIT.to_owned(), "true".to_owned());
    }
    let of_image = || contents.image.config().as_ref().and_then(|config| config.stop_signal().clone());
    if let Some(signal) = task.stop_signal.clone().or_else(of_image) {
        annotations.insert(ANNOTATION_STOP_SIGNAL.to_owned(), signal);
    }
    let create: Vec<_> = task
        .mounts
        .iter()
        .filter_map(|mount| match mount {
            Mount::Bind { source, create_source: true, .. } => Some(source.to_string_lossy().into_owned()),
            Mount::Bind { .. } | Mount::Tmpfs { .. } | Mount::Volume { .. } | Mount::Sent { .. } => None,
        })
        .collect();
    if !create.is_empty() {
        annotations.insert(ANNOTATION_CREATE.to_owned(), create.join("\n"));
    }
    annotations
}

/// Whether the spec's sysctls explicitly enable IPv6, at least on loopback.
pub fn turns_ipv6_on(task: &TaskSpec) -> bool {
    let is_switch = |name: &str| {
        let name = name.replace('/', ".");
        ["all", "lo"].iter().any(|interface| name == format!("net.ipv6.conf.{interface}.disable_ipv6"))
    };
    task.kernel.sysctls.iter().any(|(name, value)| is_switch(name) && value.trim() == "0")
}

#[cfg(test)]
mod tests;
