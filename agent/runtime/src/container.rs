//! The steps from the forked init process to the container's program. Each step names itself in its errors.
//!
//! The order matters. The parent-death signal is set first. Everything that needs the host's files is opened before the
//! root changes. All file descriptors are closed before entering the user-supplied working directory, so that
//! `/proc/self/fd/N` cannot escape the container. Identity and privileges come last, followed by the seccomp filter.
//!
//! The *init process* is the container's first process. Its *parent*, `maker` in the code, is the runtime's command or
//! the shim. The *built-in init* is the optional program that stays process 1 and reaps zombies (`init: true`).
//!
//! 1. The parent creates the init process with clone3(2), in the new pid and user namespaces and in the cgroup v2. If a
//!    container with a user namespace also joins existing namespaces or has a new time namespace, an intermediate
//!    process enters those first, and creates the init process for the parent.
//! 2. The init process joins the cgroups v1, and joins or creates the remaining namespaces.
//! 3. It waits while the parent runs the `prestart` and `createRuntime` hooks. Then it compiles the seccomp filter, or
//!    receives it from the parent.
//! 4. It sets up the mounts, runs the `createContainer` hooks, creates the terminal, and changes the root.
//! 5. If the container is only created, as by the OCI `create` command, it waits to be started.
//! 6. It sets its identity, privileges and seccomp filter, runs the `startContainer` hooks, and executes the program.

use std::{
    borrow::Cow,
    convert::Infallible,
    fs, io,
    os::fd::OwnedFd,
    path::{Path, PathBuf},
};

use nix::{
    libc,
    sys::stat::{Mode, umask},
};
use oci_spec::runtime::{ContainerState, Hook, LinuxNamespaceType, Mount, Process, Spec, State};

use crate::{
    cgroup::{CgroupDirs, JoinHandles},
    channel::{Channel, InitMessage, Listener, die_with},
    error::{StartError, Step},
    hooks::{self, HookEnv},
    init,
    namespaces::Namespaces,
    process::{labels, scheduling},
    program::{Confinement, Program, preserve_fds_until},
    rootfs::{self, Root, Sources, Way, toolbox::Toolbox},
    seccomp, signal, sys,
    sysctl::{self, Setting},
    terminal,
};

/// Annotation: run the built-in init as process 1.
pub const ANNOTATION_INIT: &str = "org.roster.init";
/// Annotation: bind mount sources to create as empty directories if they are missing, one per line.
pub const ANNOTATION_CREATE: &str = "org.roster.create";

/// The default umask, regardless of the parent's.
const UMASK: Mode = Mode::from_bits_truncate(0o022);

/// The program's standard streams, unless it has a terminal.
#[derive(Debug)]
pub enum Stdio {
    /// The parent's streams.
    Inherited,
    Given {
        input: OwnedFd,
        out: OwnedFd,
        err: OwnedFd,
    },
}

impl Stdio {
    /// Makes the given streams file descriptors 0, 1 and 2 of this process.
    pub(crate) fn place(self) -> io::Result<()> {
        match self {
            Stdio::Inherited => Ok(()),
            Stdio::Given { input, out, err } => {
                sys::place_at(input, libc::STDIN_FILENO)?;
                sys::place_at(out, libc::STDOUT_FILENO)?;
                sys::place_at(err, libc::STDERR_FILENO)
            }
        }
    }
}

/// The arguments of a container's init process, apart from the spec.
#[derive(Debug)]
pub struct InitArgs<'a> {
    pub id: &'a str,
    pub bundle: &'a Path,
    /// For each mount of the spec, its source if only the host can open it: see [`Sources::mapped`]. If `None`, the
    /// init process opens those sources itself, which is impossible in a user namespace.
    pub mapped: Option<Vec<Option<OwnedFd>>>,
    /// The sysctls, if the intermediate process ([`crate::intermediate`]) has validated them. Validation compares with
    /// the parent's namespaces, which an init process that was cloned by the intermediate process has already left.
    pub sysctls: Option<Vec<Setting>>,
    /// Handles for joining the container's cgroups.
    pub cgroup_handles: JoinHandles,
    pub cgroup: &'a CgroupDirs,
    pub stdio: Stdio,
    /// The channel to the parent.
    pub channel: Channel,
    /// The process gets SIGKILL when its parent dies.
    pub dies_with_maker: bool,
    /// If the container is only created: the socket on which it waits to be started.
    pub start: Option<Listener>,
    /// The eventfd to which the built-in init writes the number of the signal that killed the program, if one did.
    pub ended: Option<OwnedFd>,
    /// Number of file descriptors after the standard three that the program inherits.
    pub preserved: u32,
    /// How many of these, counted from the first, are systemd socket-activation sockets.
    pub sockets: u32,
    /// The root is changed with a move mount instead of pivot_root(2), which fails if the host runs from an initramfs.
    pub no_pivot: bool,
    /// The process keeps its parent's session keyring instead of creating its own.
    pub keep_keyring: bool,
    /// The parent compiles the seccomp profile in parallel and sends the filter. If this is false, the init process
    /// compiles it, as it must if the parent has not read the spec.
    pub hears_filter: bool,
    /// For debugging a container: the host's programs, to mount next to the container's root.
    pub toolbox: Option<Toolbox>,
}

/// Turns the calling process into the container and executes its program. On failure, reports to the parent and exits.
///
/// The caller must have been forked with [`Namespaces::clone_flags`] and be single-threaded. `spec` runs here, so that
/// a long-lived parent does not need the spec in its memory.
pub fn become_container<'a>(mut birth: InitArgs<'_>, spec: impl FnOnce() -> Result<Cow<'a, Spec>, StartError>) -> ! {
    // Report on the channel that is current at the failure: after `start` it is no longer the parent's.
    let Err(error) = spec().and_then(|spec| run_init(&mut birth, &spec));
    birth.channel.fail(error)
}

fn run_init(birth: &mut InitArgs<'_>, spec: &Spec) -> Result<Infallible, StartError> {
    if birth.dies_with_maker {
        die_with(&birth.channel)?;
    }
    // No process in the container may inspect this one while it still holds host resources.
    sys::prctl(libc::PR_SET_DUMPABLE, 0).step(|| "make the process non-dumpable".to_owned())?;
    signal::reset().step(|| "reset signals".to_owned())?;
    umask(UMASK);
    let process = spec.process().as_ref();
    let has_init = annotation(spec, ANNOTATION_INIT).is_some();
    if has_init {
        init::set_init_name()?;
    }
    create_sources(spec)?;
    let confinement = enter_namespaces(birth, spec)?;
    let terminal = make_root(birth, spec)?;
    if let Some(toolbox) = birth.toolbox.take() {
        toolbox.enter()?;
    }
    // `first` is the lowest file descriptor that the program does not inherit.
    let first = preserve_fds_until(birth.preserved)?;
    // A container may be created without a process, but not started.
    let program = process.map(|process| Program::of(process, confinement)).transpose()?;
    if let Some(program) = &program {
        program.locate()?;
    }
    let mut ended = birth.ended.take().filter(|_| has_init);
    let mut start = birth.start.take();
    drop(terminal);
    // The other file descriptors are closed before the wait for the start, which may be long. Otherwise this process
    // would hold any lock or pipe that it has inherited from the caller until then.
    birth.channel.close_other_fds(first, ended.as_mut().into_iter().chain(start.as_mut().map(Listener::descriptor)))?;
    if let Some(listener) = start {
        signal::exit_on_termination_signals().step(|| "install signal handlers".to_owned())?;
        birth.channel.send_message(&InitMessage::Waiting).step(|| "report to the parent process".to_owned())?;
        // From now on, messages go to the process that starts the container.
        birth.channel = listener.accept().step(|| "wait to be started".to_owned())?;
    }
    let program = program.ok_or_else(|| missing("process"))?;
    let program = program
        .listening(birth.sockets)
        .after(stage_of(spec, "startContainer"), || state_of(spec, birth, ContainerState::Created));
    match has_init {
        true => init::run(spec, &program, &birth.channel, ended.as_ref()),
        false => program.exec(&birth.channel),
    }
}

/// Enters the namespaces and cgroups, and sets the host name, the sysctls and the OOM score. Afterwards the host's root
/// is needed only for mounting. Returns the settings that are applied later, such as the seccomp filter.
fn enter_namespaces(birth: &mut InitArgs<'_>, spec: &Spec) -> Result<Confinement, StartError> {
    let namespaces = Namespaces::of(spec)?;
    // The sysctls are validated against the parent's namespaces, so this must happen before entering any other.
    let settings = birth.sysctls.take().map_or_else(|| sysctl::settings(spec), Ok)?;
    if namespaces.is_new(LinuxNamespaceType::User) {
        // Waits until the parent has written the uid and gid mappings of the new user namespace.
        birth.channel.ask(&InitMessage::Namespaces)?;
    }
    let cgroup_handles = std::mem::take(&mut birth.cgroup_handles);
    namespaces.enter(cgroup_handles, spec)?;
    scheduling::reset_cpu_affinity()?;
    if has_parent_hooks(spec) {
        // Waits until the parent has run its hooks.
        birth.channel.ask(&InitMessage::Namespaces)?;
    }
    if let Some(name) = spec.hostname() {
        nix::unistd::sethostname(name).step(|| format!("set the host name {name}"))?;
    }
    if let Some(name) = spec.domainname() {
        sys::set_domain_name(name).step(|| format!("set the domain name {name}"))?;
    }
    let linux = spec.linux().as_ref();
    sysctl::apply(&settings)?;
    let process = spec.process().as_ref();
    if let Some(score) = process.and_then(Process::oom_score_adj) {
        scheduling::set_oom_score_adj(score)?;
    }
    let filter = |profile| match birth.hears_filter {
        true => birth.channel.recv_filter(),
        false => seccomp::compile(profile),
    };
    Ok(Confinement {
        seccomp: linux.and_then(|linux| linux.seccomp().as_ref()).map(filter).transpose()?,
        personality: linux.and_then(|linux| linux.personality().clone()),
        dies_with_parent: birth.dies_with_maker,
    })
}

/// Whether the parent has hooks to run while the process waits in its namespaces.
pub fn has_parent_hooks(spec: &Spec) -> bool {
    ["prestart", "createRuntime"].iter().any(|stage| !stage_of(spec, stage).is_empty())
}

/// Runs the parent's hooks while the process waits in its namespaces.
pub fn run_parent_hooks(spec: &Spec, id: &str, bundle: &Path, process: u32) -> Result<(), StartError> {
    // In the first version of the OCI spec, prestart hooks run after the container is created, so they still get that
    // status.
    let stages = [("prestart", ContainerState::Created), ("createRuntime", ContainerState::Creating)];
    for (stage, status) in stages {
        let around = HookEnv { directory: Some(bundle), env: None };
        hooks::run(stage_of(spec, stage), stage, &state(spec, id, bundle, status, process), around)?;
    }
    Ok(())
}

/// Mounts everything, changes the root, and returns the terminal, if any.
fn make_root(birth: &mut InitArgs<'_>, spec: &Spec) -> Result<Option<OwnedFd>, StartError> {
    let mapped = birth.mapped.take().map_or_else(|| Sources::mapped(spec, birth.bundle), Ok)?;
    let sources = Sources::open(spec, birth.bundle, mapped)?;
    let namespaces = Namespaces::of(spec)?;
    let options = rootfs::Options {
        rootless_devices: namespaces.has(LinuxNamespaceType::User),
        cgroups: if shows_cgroups(spec) { birth.cgroup.hierarchies() } else { Vec::new() },
        has_cgroup_namespace: namespaces.has(LinuxNamespaceType::Cgroup),
        on_host: !namespaces.has(LinuxNamespaceType::Mount),
    };
    let way = match (options.on_host, birth.no_pivot) {
        (true, _) => Way::Chroot,
        (false, true) => Way::MoveOver,
        (false, false) => Way::Pivot,
    };
    let root = Root::make(birth.bundle, spec, sources, &options)?;
    let created = stage_of(spec, "createContainer");
    if !created.is_empty() {
        let place = spec.root().as_ref().map(|root| birth.bundle.join(root.path()));
        let around = HookEnv { directory: place.as_deref(), env: None };
        hooks::run(created, "createContainer", &state_of(spec, birth, ContainerState::Creating), around)?;
    }
    let terminal = match spec.process() {
        Some(process) if process.terminal() == Some(true) => {
            let terminal = terminal::make(terminal::ptmx_of(&root)?, process, &birth.channel)?;
            terminal::bind_console(&root, &terminal)?;
            Some(terminal)
        }
        _ => None,
    };
    match &terminal {
        Some(terminal) => terminal::take(terminal).step(|| "take the terminal".to_owned())?,
        None => {
            // Without a session of its own, the process would stay in the parent's process group, whose members can
            // signal it across pid namespaces.
            nix::unistd::setsid().step(|| "create a session".to_owned())?;
            let stdio = std::mem::replace(&mut birth.stdio, Stdio::Inherited);
            stdio.place().step(|| "connect standard input and output".to_owned())?;
        }
    }
    if let Some(process) = spec.process() {
        labels::set_exec_labels(process)?;
    }
    root.enter(spec, way)?;
    if !birth.keep_keyring {
        sys::new_session_keyring().step(|| "create a session keyring".to_owned())?;
    }
    Ok(terminal)
}

/// Whether the spec mounts cgroups. Checked first because finding the hierarchies takes time.
pub fn shows_cgroups(spec: &Spec) -> bool {
    let is_cgroup = |mount: &Mount| mount.typ().as_deref().is_some_and(|typ| typ.starts_with("cgroup"));
    spec.mounts().iter().flatten().any(is_cgroup)
}

/// The state for hooks that the init process runs, with its pid as seen in the container's pid namespace.
fn state_of(spec: &Spec, birth: &InitArgs<'_>, status: ContainerState) -> State {
    state(spec, birth.id, birth.bundle, status, std::process::id())
}

/// The spec's hooks for one OCI lifecycle stage, such as `createRuntime`. Empty for an unknown stage.
pub fn stage_of<'a>(spec: &'a Spec, stage: &str) -> &'a [Hook] {
    let Some(hooks) = spec.hooks() else { return &[] };
    let all = match stage {
        "prestart" => hooks.prestart(),
        "createRuntime" => hooks.create_runtime(),
        "createContainer" => hooks.create_container(),
        "startContainer" => hooks.start_container(),
        "poststart" => hooks.poststart(),
        "poststop" => hooks.poststop(),
        _ => &None,
    };
    all.as_deref().unwrap_or_default()
}

/// The OCI state, for the `state` command and for hooks.
pub fn state(spec: &Spec, id: &str, bundle: &Path, status: ContainerState, pid: u32) -> State {
    let mut state = State::default();
    state
        .set_version(spec.version().clone())
        .set_id(id.to_owned())
        .set_status(status)
        .set_pid(i32::try_from(pid).ok())
        .set_bundle(PathBuf::from(bundle))
        .set_annotations(spec.annotations().clone());
    state
}

fn missing(field: &str) -> StartError {
    StartError::impossible(format!("config.json, {field}"), "it is missing")
}

fn annotation<'a>(spec: &'a Spec, name: &str) -> Option<&'a String> {
    spec.annotations().as_ref().and_then(|annotations| annotations.get(name))
}

/// Implements [`ANNOTATION_CREATE`].
pub fn create_sources(spec: &Spec) -> Result<(), StartError> {
    let Some(sources) = annotation(spec, ANNOTATION_CREATE) else { return Ok(()) };
    for source in sources.lines().filter(|source| !Path::new(source).exists()) {
        fs::create_dir_all(source).step(|| format!("create the bind mount's source {source}"))?;
    }
    Ok(())
}

/// Clones a new container's init process into the namespaces in `flags`.
///
/// # Safety
/// The calling process must have one thread only.
pub unsafe fn fork(flags: libc::c_int, cgroup_handles: &JoinHandles) -> Result<sys::Forked, StartError> {
    // SAFETY: promised by the caller.
    unsafe { sys::fork_into(flags, cgroup_handles.directory()) }
        .step(|| "clone the container's first process".to_owned())
}
