//! `create` and `run`: turn a bundle into a container process.

use std::{
    borrow::Cow,
    fs, io, mem,
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    time::Duration,
};

use clap::Args;
use jiff::Timestamp;
use nix::{libc, poll::PollFlags, sched::CloneFlags};
use oci_spec::runtime::{LinuxNamespaceType, Spec};

use super::{
    Context, Doing, Error, Outcome, cgroup_path, foreground, lifecycle, send_fd,
    systemd::{self, NotifyProxy},
    warn,
};
use crate::{
    cgroup::{CgroupDirs, JoinHandles},
    channel::{Channel, InitMessage, Listener, killed},
    config,
    container::{self, InitArgs, Stdio, has_parent_hooks},
    error::{StartError, Step},
    identity::Identity,
    intermediate::{Spawned, clone_cgroup_fd, spawn_via_intermediate},
    namespaces::{Namespaces, map_ids},
    program::{own_pipes, preserve_fds_until},
    rootfs::{HostMount, Sources},
    seccomp,
    store::{Container, Record, START},
    sys,
    sysctl::Setting,
};

/// Timeout for a killed process to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
pub(super) struct CreateArgs {
    /// The container's name, unique below --root
    #[arg(value_name = "ID")]
    id: String,
    /// Directory that contains config.json
    #[arg(short, long, value_name = "DIR", default_value = ".")]
    bundle: PathBuf,
    /// Write the init process's ID to this file
    #[arg(long, value_name = "FILE")]
    pid_file: Option<PathBuf>,
    /// Send the terminal's master to this unix socket
    #[arg(long, value_name = "SOCKET")]
    console_socket: Option<PathBuf>,
    /// Send a pidfd of the init process to this unix socket
    #[arg(long, value_name = "SOCKET")]
    pidfd_socket: Option<PathBuf>,
    /// Pass this many additional file descriptors to the program, after standard error and systemd's sockets
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    preserve_fds: u32,
    /// Do not use pivot_root(2); less secure, only for hosts whose root is an initramfs
    #[arg(long)]
    no_pivot: bool,
    /// Keep the caller's session keyring
    #[arg(long)]
    no_new_keyring: bool,
}

impl CreateArgs {
    /// The number of the caller's file descriptors that the program inherits after the standard three.
    fn descriptors(&self) -> u32 {
        self.preserve_fds.saturating_add(systemd::sockets())
    }
}

#[derive(Debug, Args)]
pub(super) struct Create {
    #[command(flatten)]
    making: CreateArgs,
}

#[derive(Debug, Args)]
pub(super) struct Run {
    #[command(flatten)]
    making: CreateArgs,
    /// Return once the program is running
    #[arg(short, long)]
    detach: bool,
    /// Do not remove the container after it exits
    #[arg(long)]
    keep: bool,
    /// Accepted for compatibility with other runtimes
    #[arg(long, hide = true)]
    no_subreaper: bool,
}

pub(super) fn create(context: &Context, create: Create) -> Outcome {
    let making = create.making;
    preserve_fds_until(making.descriptors())?;
    let mut bundle = Bundle::open(&making.bundle)?;
    check_terminal(&bundle.spec, making.console_socket.as_deref(), true)?;
    make(context, &making, &mut bundle, true, None)?;
    Ok(0)
}

pub(super) fn run(context: &Context, run: Run) -> Outcome {
    let making = run.making;
    // Check before opening anything, so that none of our file descriptors is mistaken for one of the caller's.
    preserve_fds_until(making.descriptors())?;
    let mut bundle = Bundle::open(&making.bundle)?;
    if bundle.spec.process().is_none() {
        return Err(Error::Refused("config.json, process: it is missing: there would be nothing to run".to_owned()));
    }
    check_terminal(&bundle.spec, making.console_socket.as_deref(), run.detach)?;
    let signals = if run.detach { None } else { Some(foreground::Signals::block()?) };
    let made = make(context, &making, &mut bundle, false, signals.as_ref())?;
    lifecycle::after_start(&made.container, &made.record, &bundle.spec);
    let Some(signals) = signals else {
        made.notices.map_or(Ok(()), |notices| notices.await_ready(&made.init, made.record.init.pid))?;
        return Ok(0);
    };
    let code = foreground::stay(&made.init, made.terminal, made.notices, signals);
    if !run.keep {
        lifecycle::remove(context, &made.container, Some((&made.record, Some(&bundle.spec))))?;
    }
    // This process is about to exit, so freeing the memory would only waste time.
    mem::forget(bundle);
    code
}

/// A detached container with a terminal needs a console socket, and a console socket needs a terminal.
pub(super) fn check_terminal(spec: &Spec, socket: Option<&Path>, detached: bool) -> Result<(), Error> {
    let terminal = spec.process().as_ref().and_then(|process| process.terminal()) == Some(true);
    match (terminal, socket) {
        (true, None) if detached => Err(Error::Refused(
            "cannot allocate a terminal without --console-socket: nothing would read its other end".to_owned(),
        )),
        (false, Some(_)) => Err(Error::Refused(
            "--console-socket requires a terminal: process.terminal in config.json is not true".to_owned(),
        )),
        _ => Ok(()),
    }
}

/// A snapshot of the bundle at container creation.
struct Bundle {
    path: PathBuf,
    config: Vec<u8>,
    spec: Spec,
}

impl Bundle {
    fn open(path: &Path) -> Result<Self, Error> {
        let path = fs::canonicalize(path).doing(|| format!("find the bundle {}", path.display()))?;
        let file = path.join("config.json");
        let config = fs::read(&file).doing(|| format!("read {}", file.display()))?;
        let spec = config::parse_warning(&config, warn)
            .map_err(|error| Error::Refused(format!("cannot parse {}: {error}", file.display())))?;
        config::check(&spec)?;
        Ok(Self { path, config, spec })
    }
}

struct Made {
    container: Container,
    record: Record,
    init: OwnedFd,
    /// The terminal master, unless it was sent to the console socket.
    terminal: Option<OwnedFd>,
    notices: Option<NotifyProxy>,
}

/// Creates the container. With `signals`, a terminating signal aborts this until the program runs.
fn make(
    context: &Context,
    making: &CreateArgs,
    bundle: &mut Bundle,
    wait: bool,
    signals: Option<&foreground::Signals>,
) -> Result<Made, Error> {
    let namespaces = Namespaces::of(&bundle.spec)?;
    let cgroup = cgroup_path(&bundle.spec, &making.id)?;
    let container = context.store.reserve(&making.id, &bundle.config)?;
    let result = systemd::make_room(&container, &mut bundle.spec).and_then(|()| {
        // For a container that waits to be started, `start` opens the notify socket.
        let notices = if wait { None } else { NotifyProxy::listen(&container)? };
        let maker = Creator { context, making, bundle, signals, namespaces, cgroup, container: &container };
        Ok((maker.make(wait)?, notices))
    });
    match result {
        Ok(((record, init, terminal), notices)) => Ok(Made { container, record, init, terminal, notices }),
        Err(error) => {
            // A cleanup failure is reported together with the original error.
            let removed = container.remove();
            match removed {
                Ok(()) => Err(error),
                Err(left) => Err(Error::Several(format!("{error}; {left}"))),
            }
        }
    }
}

struct Creator<'a> {
    context: &'a Context,
    making: &'a CreateArgs,
    bundle: &'a Bundle,
    signals: Option<&'a foreground::Signals>,
    namespaces: Namespaces,
    cgroup: PathBuf,
    container: &'a Container,
}

type SpawnedInit = (Record, OwnedFd, Option<OwnedFd>);

impl Creator<'_> {
    fn make(&self, wait: bool) -> Result<SpawnedInit, Error> {
        let resources = self.bundle.spec.linux().as_ref().and_then(|linux| linux.resources().clone());
        let hierarchies = &self.context.hierarchies;
        let shown = container::shows_cgroups(&self.bundle.spec);
        let dirs = hierarchies.create(&self.cgroup, &resources.unwrap_or_default(), shown)?;
        let result = self.mount_on_host().and_then(|()| self.fork(&dirs, wait));
        let Err(error) = result else { return result };
        let released = hierarchies.release(&self.cgroup);
        match dirs.remove().step(|| "remove it".to_owned()).and(released) {
            Ok(()) => Err(error),
            Err(left) => Err(Error::Several(format!("{error}; its cgroup is left behind: {left}"))),
        }
    }

    /// Mounts the root on the host if the container has no mount namespace.
    fn mount_on_host(&self) -> Result<(), Error> {
        if self.namespaces.has(LinuxNamespaceType::Mount) {
            return Ok(());
        }
        let prepared = HostMount::prepare(&self.bundle.spec, &self.bundle.path)?;
        self.container.write_mount(&prepared.mount)?;
        Ok(prepared.attach()?)
    }

    fn fork(&self, dirs: &CgroupDirs, wait: bool) -> Result<SpawnedInit, Error> {
        let (channel, process) = Channel::pair().step(|| "create a socket pair".to_owned())?;
        let listener = match wait {
            true => Some(Listener::bind(&self.container.dir, START).step(|| "create the start socket".to_owned())?),
            false => None,
        };
        let cgroup_handles = self.context.hierarchies.join_handles(dirs)?;
        let mapped = Sources::mapped(&self.bundle.spec, &self.bundle.path)?;
        if let Some(root) = self.namespaces.host_root(&self.bundle.spec) {
            own_pipes(root)?;
        }
        // Read before the fork: the child's pid no longer matches LISTEN_PID.
        let (preserved, sockets) = (self.making.descriptors(), systemd::sockets());
        match self.clone_init((channel, process), &cgroup_handles)? {
            Spawned::Process(sysctls, process) => {
                let birth = InitArgs {
                    id: &self.making.id,
                    bundle: &self.bundle.path,
                    mapped: Some(mapped),
                    sysctls,
                    cgroup_handles,
                    cgroup: dirs,
                    stdio: Stdio::Inherited,
                    channel: process,
                    dies_with_maker: false,
                    start: listener,
                    ended: None,
                    preserved,
                    sockets,
                    no_pivot: self.making.no_pivot,
                    keep_keyring: self.making.no_new_keyring,
                    hears_filter: true,
                    toolbox: None,
                };
                container::become_container(birth, || Ok(Cow::Borrowed(&self.bundle.spec)))
            }
            Spawned::Maker { pid: child, pidfd, channel } => {
                drop((listener, cgroup_handles, mapped));
                match self.register_and_start(child, &pidfd, &channel, wait) {
                    Ok((record, terminal)) => Ok((record, pidfd, terminal)),
                    Err(error) => {
                        let error = end(&pidfd, error);
                        Err(if dirs.out_of_memory().kills == 0 {
                            error
                        } else {
                            out_of_memory(&error, &self.bundle.spec)
                        })
                    }
                }
            }
        }
    }

    fn clone_init(
        &self,
        ends: (Channel, Channel),
        cgroup_handles: &JoinHandles,
    ) -> Result<Spawned<Option<Vec<Setting>>>, Error> {
        let flags = self.namespaces.clone_flags();
        if self.namespaces.needs_intermediate() {
            let group = clone_cgroup_fd(cgroup_handles)?;
            // SAFETY: this program never starts a thread.
            return Ok(unsafe {
                spawn_via_intermediate(ends, flags, group, || {
                    self.namespaces.run_intermediate(&self.bundle.spec).map(Some)
                })
            }?);
        }
        let joined = self.namespaces.path(LinuxNamespaceType::Pid);
        if let Some(path) = joined {
            join_pid_namespace(path)?;
        }
        // SAFETY: as above.
        match unsafe { container::fork(flags, cgroup_handles) }? {
            sys::Forked::Child => Ok(Spawned::Process(None, ends.1)),
            sys::Forked::Parent { child, pidfd } => {
                if joined.is_some() {
                    join_pid_namespace(Path::new("/proc/self/ns/pid"))?;
                }
                Ok(Spawned::Maker { pid: child, pidfd, channel: ends.0 })
            }
        }
    }

    fn register_and_start(
        &self,
        child: u32,
        pidfd: &OwnedFd,
        channel: &Channel,
        wait: bool,
    ) -> Result<(Record, Option<OwnedFd>), Error> {
        let init = Identity::of(child).step(|| "inspect the container's first process".to_owned())?;
        let root = self.bundle.spec.root().as_ref().map_or(Path::new("rootfs"), |root| root.path());
        let record = Record {
            bundle: self.bundle.path.clone(),
            rootfs: self.bundle.path.join(root),
            created: Timestamp::now().to_string(),
            cgroup: self.cgroup.clone(),
            init,
        };
        self.container.write(&record)?;
        if let Some(file) = &self.making.pid_file {
            write_pid(file, child)?;
        }
        if let Some(socket) = &self.making.pidfd_socket {
            send_fd::process(pidfd, socket)?;
        }
        let terminal = self.handshake(child, channel, wait)?;
        let terminal = match (terminal, &self.making.console_socket) {
            (Some(master), Some(socket)) => {
                send_fd::terminal(&master, socket)?;
                None
            }
            (terminal, _) => terminal,
        };
        Ok((record, terminal))
    }

    /// Runs the parent's side of the protocol until the process waits to be started or executes the program.
    fn handshake(&self, child: u32, channel: &Channel, wait: bool) -> Result<Option<OwnedFd>, Error> {
        let spec = &self.bundle.spec;
        let step = || "communicate with the container's process".to_owned();
        let mut unmapped = self.namespaces.is_new(LinuxNamespaceType::User);
        let mut terminal = None;
        let mut executing = false;
        let mut has_ended = false;
        let mut asks = usize::from(unmapped) + usize::from(has_parent_hooks(spec));
        if asks == 0 {
            self.send_filter(channel)?;
            if !wait {
                // None of the remaining messages needs a reply.
                self.wait_for_channel(channel, PollFlags::empty())?;
                has_ended = true;
            }
        }
        loop {
            if !has_ended {
                self.wait_for_channel(channel, PollFlags::POLLIN)?;
            }
            match channel.recv_message().step(step)? {
                Some(InitMessage::Namespaces) if unmapped => {
                    map_ids(child, spec)?;
                    unmapped = false;
                    channel.send_message(&InitMessage::Go).step(step)?;
                    asks -= 1;
                    if asks == 0 {
                        self.send_filter(channel)?;
                    }
                }
                Some(InitMessage::Namespaces) if has_parent_hooks(spec) => {
                    container::run_parent_hooks(spec, &self.making.id, &self.bundle.path, child)?;
                    channel.send_message(&InitMessage::Go).step(step)?;
                    self.send_filter(channel)?;
                }
                Some(InitMessage::Terminal(master)) => terminal = Some(master),
                Some(InitMessage::Waiting) if wait => return Ok(terminal),
                Some(InitMessage::Warning(words)) => warn(&words),
                Some(InitMessage::Executing) => executing = true,
                Some(InitMessage::Failed(error)) => return Err(error.into()),
                Some(other) => return Ok(Err(io::Error::other(format!("unexpected message {other:?}"))).step(step)?),
                None if executing => return Ok(terminal),
                None => return Err(killed().into()),
            }
        }
    }

    /// Waits until a message can be received or, with empty `events`, until the channel is closed.
    fn wait_for_channel(&self, channel: &Channel, events: PollFlags) -> Result<(), Error> {
        match self.signals {
            Some(signals) => signals.await_ready(channel.as_fd(), events),
            None if events.is_empty() => {
                Ok(channel.await_end().step(|| "read from the container's process".to_owned())?)
            }
            None => Ok(()),
        }
    }

    /// Compiles and sends the seccomp filter while the child creates its namespaces.
    fn send_filter(&self, channel: &Channel) -> Result<(), StartError> {
        let Some(profile) = self.bundle.spec.linux().as_ref().and_then(|linux| linux.seccomp().as_ref()) else {
            return Ok(());
        };
        match channel.send_message(&InitMessage::Filter(seccomp::compile(profile)?)) {
            // The process has exited and reported why, or was killed.
            Err(error) if is_gone(&error) => Ok(()),
            output => output.step(|| "send the seccomp filter to the container's process".to_owned()),
        }
    }
}

/// Kills and reaps a process that will not run its program. It may still be blocked waiting for its parent.
pub(super) fn end(process: &OwnedFd, error: Error) -> Error {
    let ended = sys::pidfd_send_signal(process, libc::SIGKILL).and_then(|()| {
        match sys::wait_readable(process, EXIT_TIMEOUT)? {
            true => sys::wait(process).map(drop),
            false => Err(io::Error::new(io::ErrorKind::TimedOut, "SIGKILL waits until the container is resumed")),
        }
    });
    match ended {
        Ok(()) => error,
        Err(left) => Error::Several(format!("{error}; its process may still be there: {left}")),
    }
}

fn out_of_memory(error: &Error, spec: &Spec) -> Error {
    let resources = spec.linux().as_ref().and_then(|linux| linux.resources().as_ref());
    let limit = resources.and_then(|resources| resources.memory().as_ref()?.limit());
    let limit = limit.map_or_else(String::new, |limit| format!(": linux.resources.memory.limit is {limit} bytes"));
    Error::Refused(format!("{error}: it ran out of memory{limit}"))
}

fn is_gone(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionRefused, ConnectionReset};
    matches!(error.kind(), BrokenPipe | ConnectionRefused | ConnectionReset)
}

/// Joins a pid namespace; this affects only children forked afterwards.
fn join_pid_namespace(path: &Path) -> Result<(), Error> {
    let step = || format!("enter the pid namespace {}", path.display());
    let file = fs::File::open(path).step(step)?;
    Ok(nix::sched::setns(file, CloneFlags::CLONE_NEWPID).step(step)?)
}

/// Writes the pid file atomically, because a caller that waits for it reads it immediately.
pub(super) fn write_pid(file: &Path, pid: u32) -> Result<(), Error> {
    let doing = || format!("write the process id to {}", file.display());
    let name = file.file_name().ok_or(io::ErrorKind::InvalidInput).map_err(io::Error::from).doing(doing)?;
    let temporary = file.with_file_name(format!(".{}", name.to_string_lossy()));
    fs::write(&temporary, pid.to_string()).and_then(|()| fs::rename(&temporary, file)).doing(doing)
}
