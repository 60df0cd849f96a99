//! Starts an additional process in a running container, with its namespaces, limits, identity and confinement.
//!
//! An [intermediate process](crate::intermediate) enters the container's namespaces; the new process joins the cgroup, takes
//! on the identity and executes the program. If requested, a [`reaper`] sits between the parent and the process.

use std::{
    convert::Infallible,
    fs::OpenOptions,
    io,
    os::{fd::OwnedFd, unix::fs::OpenOptionsExt},
};

use nix::{
    fcntl::{OFlag, open},
    libc,
    sys::stat::Mode,
};
use oci_spec::runtime::{LinuxPersonality, LinuxSeccomp, Process};

use crate::{
    cgroup::JoinHandles,
    channel::{Channel, InitMessage, die_with, killed},
    container::Stdio,
    error::{StartError, Step},
    init,
    intermediate::{Spawned, clone_cgroup_fd, spawn_via_intermediate},
    namespaces::become_root,
    process::{labels, scheduling},
    program::{Confinement, Program, preserve_fds_until},
    reaper,
    rootfs::{self, toolbox::Toolbox},
    seccomp, signal, sys, terminal,
};

/// The arguments of the new process.
#[derive(Debug)]
pub struct Entry<'a> {
    /// A pidfd of the container's init process.
    pub container: &'a OwnedFd,
    /// See [`crate::namespaces::Namespaces::flags`].
    pub namespaces: libc::c_int,
    pub cgroup_handles: JoinHandles,
    pub stdio: Stdio,
    pub process: &'a Process,
    pub seccomp: Option<&'a LinuxSeccomp>,
    pub personality: Option<LinuxPersonality>,
    pub dies_with_maker: bool,
    pub preserved: u32,
    /// The host's programs, if the process should see them.
    pub toolbox: Option<Toolbox>,
    /// Join handles for a [`reaper`], if one is wanted. It has its own cgroup, so that it is not killed with the
    /// program.
    pub reaper: Option<JoinHandles>,
}

/// The new process: a child of the caller or of the reaper. The channel reports whether its program was executed.
#[derive(Debug)]
pub struct Entered {
    pub pid: u32,
    pub pidfd: OwnedFd,
    pub channel: Channel,
    pub reaper: Option<OwnedFd>,
}

impl Entered {
    /// Waits for the program to exit and, with a reaper, also for everything that it started.
    pub fn wait(&self) -> io::Result<sys::WaitStatus> {
        sys::wait(self.reaper.as_ref().unwrap_or(&self.pidfd))
    }

    /// Returns the status of the exited program. Processes that it left behind now belong to the container.
    pub fn leave(&self) -> io::Result<sys::WaitStatus> {
        match self.reaper.as_ref().map_or(Ok(()), |reaper| sys::pidfd_send_signal(reaper, reaper::LEAVE)) {
            Err(error) if error.raw_os_error() != Some(libc::ESRCH) => Err(error),
            _ => self.wait(),
        }
    }
}

/// # Safety
/// The calling process must have one thread only.
pub unsafe fn enter(mut entry: Entry<'_>) -> Result<Entered, StartError> {
    let ends = Channel::pair().step(|| "create a socket pair".to_owned())?;
    let group = clone_cgroup_fd(entry.reaper.as_ref().unwrap_or(&entry.cgroup_handles))?;
    let has_reaper = entry.reaper.is_some();
    // SAFETY: promised by the caller.
    match unsafe { spawn_via_intermediate(ends, 0, group, || run_intermediate(&mut entry)) }? {
        Spawned::Maker { pidfd: reaper, channel, .. } if has_reaper => recv_program_pidfd(reaper, channel),
        Spawned::Maker { pid, pidfd, channel } => Ok(Entered { pid, pidfd, channel, reaper: None }),
        Spawned::Process(confinement, mut channel) => {
            let Err(error) = process(entry, confinement, &mut channel);
            channel.fail(error)
        }
    }
}

/// Receives the reaper's first message, the pidfd of the program's process.
fn recv_program_pidfd(reaper: OwnedFd, channel: Channel) -> Result<Entered, StartError> {
    let error = match channel.recv_message().step(|| "read from the reaper".to_owned())? {
        Some(InitMessage::Program(pidfd)) => {
            match sys::pid_of(&pidfd).and_then(|pid| channel.send_message(&InitMessage::Go).map(|()| pid)) {
                Ok(pid) => return Ok(Entered { pid, pidfd, channel, reaper: Some(reaper) }),
                Err(_) => killed(),
            }
        }
        Some(InitMessage::Failed(error)) => error,
        _ => killed(),
    };
    sys::wait(&reaper).step(|| "wait for the reaper".to_owned())?;
    Err(error)
}

/// The steps of the intermediate process, up to the fork.
fn run_intermediate(entry: &mut Entry<'_>) -> Result<Confinement, StartError> {
    // A process that is entering a container must not be accessible to the processes already in it.
    sys::prctl(libc::PR_SET_DUMPABLE, 0).step(|| "make the process non-dumpable".to_owned())?;
    let confinement = Confinement {
        seccomp: entry.seccomp.map(seccomp::compile).transpose()?,
        personality: entry.personality.clone(),
        dies_with_parent: entry.dies_with_maker,
    };
    if let Some(score) = entry.process.oom_score_adj() {
        scheduling::set_oom_score_adj(score)?;
    }
    // Meant for the process that is forked next: the kernel preserves the setting across fork.
    labels::set_exec_labels(entry.process)?;
    if entry.reaper.is_some() {
        init::set_init_name()?;
    }
    // On v2 the kernel forbids cloning into a cgroup across a cgroup namespace boundary, so that one is entered later.
    let first = entry.namespaces & !libc::CLONE_NEWCGROUP;
    // With a mount namespace, entering it also sets the root.
    let root = if first & libc::CLONE_NEWNS == 0 { Some(root_of(entry.container)?) } else { None };
    if first != 0 {
        sys::enter_namespaces(entry.container, first).step(|| "enter the container's namespaces".to_owned())?;
    }
    if let Some(root) = root {
        rootfs::chroot_into(&root)?;
    }
    if let Some(toolbox) = entry.toolbox.take() {
        toolbox.enter()?;
    }
    Ok(confinement)
}

/// Opens a process's root, then checks that the process is still alive, so that its pid cannot have been reused.
fn root_of(pidfd: &OwnedFd) -> Result<OwnedFd, StartError> {
    let step = || "open the container's root".to_owned();
    let pid = sys::pid_of(pidfd).step(step)?;
    let flags = OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
    let root = open(&*format!("/proc/{pid}/root"), flags, Mode::empty()).step(step)?;
    sys::pidfd_send_signal(pidfd, 0).step(step)?;
    Ok(root)
}

fn process(
    mut entry: Entry<'_>,
    mut confinement: Confinement,
    channel: &mut Channel,
) -> Result<Infallible, StartError> {
    if entry.dies_with_maker {
        die_with(channel)?;
    }
    if let Some(cgroup_handles) = entry.reaper.take() {
        cgroup_handles.enter().step(|| "join the reaper's cgroup".to_owned())?;
        let Entry { container, namespaces, process, dies_with_maker, .. } = entry;
        let shared = reaper::Shared { container, namespaces, process, dies_with_maker };
        confinement = reaper::part(shared, &entry.cgroup_handles, confinement, channel)?;
    }
    if entry.namespaces & libc::CLONE_NEWUSER != 0 {
        // Not in the intermediate process: on v2 only the host's root may clone into a host cgroup.
        become_root()?;
    }
    let affinity = entry.process.exec_cpu_affinity().as_ref();
    let set = |cpus: Option<&String>| cpus.map_or(Ok(()), |cpus| scheduling::set_cpu_affinity(cpus));
    set(affinity.and_then(|affinity| affinity.initial().as_ref()))?;
    entry.cgroup_handles.enter().step(|| "join the cgroup".to_owned())?;
    match affinity {
        Some(affinity) => set(affinity.cpu_affinity_final().as_ref())?,
        None => scheduling::reset_cpu_affinity()?,
    }
    if entry.namespaces & libc::CLONE_NEWCGROUP != 0 {
        sys::enter_namespaces(entry.container, libc::CLONE_NEWCGROUP)
            .step(|| "enter the cgroup namespace".to_owned())?;
    }
    signal::reset().step(|| "reset signals".to_owned())?;
    if entry.process.terminal() == Some(true) {
        let flags = libc::O_NOCTTY | libc::O_CLOEXEC;
        let ptmx = OpenOptions::new().read(true).write(true).custom_flags(flags).open("/dev/pts/ptmx");
        let ptmx = ptmx.step(|| "open the container's /dev/pts/ptmx".to_owned())?;
        let terminal = terminal::make(ptmx.into(), entry.process, channel)?;
        terminal::take(&terminal).step(|| "take the terminal".to_owned())?;
    } else {
        nix::unistd::setsid().step(|| "create a session".to_owned())?;
        entry.stdio.place().step(|| "connect standard input and output".to_owned())?;
    }
    sys::new_session_keyring().step(|| "create a session keyring".to_owned())?;
    let first = preserve_fds_until(entry.preserved)?;
    let program = Program::of(entry.process, confinement)?;
    channel.close_other_fds(first, None)?;
    program.exec(channel)
}
