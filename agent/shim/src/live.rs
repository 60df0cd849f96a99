//! `roster-shim live`: runs one interactive program in a running container.
//!
//! ```text
//! agent ── roster-shim live ── its reaper ── the program, in a cgroup of its own below the container's
//!   │ standard input: a socket. The order comes by it, then signals; reports go back, the first with descriptors
//!   └ reads and writes the program's streams itself
//! ```
//!
//! If the socket closes, the agent or its client is gone, and the program and everything that it started are killed,
//! unless the client has detached: then the shim reads and discards the program's output. If the program exits on its
//! own, its background processes stay, as processes of the container.

use std::{
    collections::HashSet,
    fs::{self, File},
    io::{self, BufRead, BufReader, IoSlice, Read, Write},
    os::{
        fd::{AsFd, AsRawFd, OwnedFd, RawFd},
        unix::net::UnixStream,
    },
    time::{Duration, Instant},
};

use nix::{
    errno::Errno,
    fcntl::{FcntlArg, OFlag, fcntl},
    libc,
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::socket::{ControlMessage, MsgFlags, sendmsg},
    unistd::Pid,
};
use oci_spec::runtime::{BoxBuilder, LinuxCapabilitiesBuilder, Process, Spec};
use roster_runtime::{
    cgroup::CgroupDirs,
    channel::{InitMessage, killed},
    container::Stdio,
    enter::{Entered, Entry, enter},
    error::{StartError, Step},
    namespaces::Namespaces,
    process::capabilities,
    rootfs::toolbox::{self, Toolbox},
    sys,
};

use crate::{
    process,
    program_group::ProgramGroup,
    record::BundleDir,
    report::{DETACH, LiveReport, Order},
};

/// Maximum size of a request in bytes: what the controller accepts, encoded as JSON.
const ORDER_LIMIT: u64 = 16 << 20;
/// How many of the program's streams, from the first, are outputs: its terminal, or standard output and standard error.
const OUTPUT_STREAMS: usize = 2;
/// Milliseconds before reading again from a terminal that no process had open.
const REOPEN_POLL_MS: u16 = 1000;
/// Bytes per read when discarding output.
const DISCARD_BUFFER: usize = 16 * 1024;
/// Docker's default for a program with a terminal.
const TERM: &str = "TERM=xterm";
/// Timeout for moving leftover processes to the container's own cgroup.
const MOVE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the reaper stays after a program that may have been interrupted. The signal also went to the program's
/// children, and the container's process 1 must not inherit them while they exit.
const INTERRUPT_GRACE: Duration = Duration::from_secs(2);

pub(crate) fn live(bundle: &BundleDir, cgroup: &CgroupDirs, group: &str) -> Result<(), StartError> {
    serve(|agent| begin(agent, bundle, cgroup, group))
}

/// Runs the agent's request and reports the result to it.
pub(crate) fn serve(work: impl FnOnce(&Agent) -> Result<Option<i32>, StartError>) -> Result<(), StartError> {
    let agent = Agent::on_standard_input().step(|| "use the agent's socket".to_owned())?;
    let ended = process::detach_from_agent().and_then(|()| work(&agent));
    let report = match &ended {
        Ok(Some(code)) => LiveReport::Exited(*code),
        Ok(None) => return Ok(()),
        Err(error) => LiveReport::Failed(error.clone()),
    };
    // Ignore the error if the agent is gone.
    let _ = agent.send_report(&report, &[]);
    ended.map(drop)
}

/// Returns the program's exit code, or `None` if the agent disconnected first.
fn begin(agent: &Agent, bundle: &BundleDir, cgroup: &CgroupDirs, group: &str) -> Result<Option<i32>, StartError> {
    let order = agent.order().step(|| "read the request".to_owned())?;
    let gone = || StartError::impossible("running a program in the container", "it is not running");
    let running = bundle.running().step(|| "read the container's record".to_owned())?.ok_or_else(gone)?;
    let container = running.init.pidfd().step(|| "open the container's first process".to_owned())?.ok_or_else(gone)?;
    let mut spec = bundle.spec()?;
    take_over(&mut spec, &order)?;
    let toolbox = order.tools.then(|| Toolbox::of_host(&bundle.rootfs())).transpose()?;
    let group = ProgramGroup::create(cgroup, group)?;
    let result = run(agent, &group, &container, &spec, &order, toolbox);
    let moved = match result {
        Ok(Some(_)) => cgroup.beside(running.init.pid).and_then(|home| move_leftovers(&group.cgroup(), &home)),
        _ => Ok(()),
    };
    let cleared = moved.and_then(|()| group.cgroup().remove()).step(|| "clear the program's cgroup".to_owned());
    let code = result?;
    cleared.map(|()| code)
}

/// Overrides the spec's process with the settings of the request.
pub(crate) fn take_over(spec: &mut Spec, order: &Order) -> Result<(), StartError> {
    let missing = || StartError::impossible("running a program in the container", "config.json has no process");
    let process = spec.process_mut().as_mut().ok_or_else(missing)?;
    let env = environment(process, order);
    process.set_args(Some(order.args.clone())).set_env(Some(env));
    // The container's working directory may be hidden by the host's program directories.
    if let Some(dir) = order.working_dir.as_deref().or(order.tools.then_some("/")) {
        process.set_cwd(dir.into());
    }
    if let Some(user) = &order.user {
        let mut own = process.user().clone();
        own.set_username(Some(user.clone()));
        process.set_user(own);
    }
    process.set_terminal(Some(order.terminal.is_some())).set_console_size(None);
    if let Some((rows, columns)) = order.terminal {
        let size = BoxBuilder::default().height(u64::from(rows)).width(u64::from(columns)).build();
        process.set_console_size(Some(size.map_err(io::Error::other).step(|| "set the terminal's size".to_owned())?));
    }
    if order.privileged {
        let all = HashSet::from(capabilities::ALL);
        let sets = LinuxCapabilitiesBuilder::default().bounding(all.clone()).effective(all.clone()).permitted(all);
        let sets = sets.inheritable(HashSet::new()).ambient(HashSet::new()).build();
        process.set_capabilities(Some(sets.map_err(io::Error::other).step(|| "grant all capabilities".to_owned())?));
        process.set_no_new_privileges(Some(false));
        if let Some(linux) = spec.linux_mut() {
            linux.set_seccomp(None);
        }
    }
    Ok(())
}

/// The request's variables replace those of the same name; with duplicates in execve(2), the first would win.
fn environment(process: &Process, order: &Order) -> Vec<String> {
    fn name(variable: &str) -> &str {
        variable.split_once('=').map_or(variable, |(name, _)| name)
    }
    let mut env = process.env().clone().unwrap_or_default();
    // A different user has a different home directory.
    if order.user.is_some() && process.user().username() != &order.user {
        env.retain(|variable| name(variable) != "HOME");
    }
    if order.terminal.is_some() && !env.iter().any(|variable| name(variable) == "TERM") {
        env.push(TERM.to_owned());
    }
    if order.tools {
        // The container's search path and loader settings do not apply to the host's programs.
        env.retain(|variable| name(variable) != "PATH" && !name(variable).starts_with("LD_"));
        env.push(format!("PATH={}", toolbox::PATH));
    }
    for variable in &order.env {
        env.retain(|one| name(one) != name(variable));
        env.push(variable.clone());
    }
    env
}

fn run(
    agent: &Agent,
    group: &ProgramGroup,
    container: &OwnedFd,
    spec: &Spec,
    order: &Order,
    toolbox: Option<Toolbox>,
) -> Result<Option<i32>, StartError> {
    let linux = spec.linux().as_ref();
    let missing = || StartError::impossible("running a program in the container", "config.json has no process");
    let (stdio, ours) = streams(order)?;
    let entry = Entry {
        container,
        namespaces: Namespaces::of(spec)?.flags(),
        cgroup_handles: group.program_handles()?,
        stdio,
        process: spec.process().as_ref().ok_or_else(missing)?,
        seccomp: linux.and_then(|linux| linux.seccomp().as_ref()),
        personality: linux.and_then(|linux| linux.personality().clone()),
        dies_with_maker: true,
        preserved: 0,
        toolbox,
        reaper: Some(group.reaper_handles()?),
    };
    // SAFETY: the shim never starts a thread.
    let entered = unsafe { enter(entry) }?;
    let leader = i32::try_from(entered.pid).map_err(io::Error::other).step(|| "read a process id".to_owned())?;
    let ended = watch(agent, &entered, Pid::from_raw(-leader), ours);
    if let Ok(Some(_)) = ended {
        return ended;
    }
    let killed = group.kill(&entered);
    ended.and(killed.map(|_| None))
}

/// Runs until the program exits or the agent is gone. Forwards signals to `whom`. `ours` are the stream ends to send to
/// the agent, unless there is a terminal. Unless this returns an exit code, the caller kills and reaps the program.
pub(crate) fn watch(
    agent: &Agent,
    entered: &Entered,
    whom: Pid,
    mut ours: Vec<OwnedFd>,
) -> Result<Option<i32>, StartError> {
    let Entered { pidfd, channel, .. } = entered;
    let (mut executing, mut reported) = (false, false);
    let mut may_be_interrupted = false;
    loop {
        let mut polled = vec![PollFd::new(agent.socket.as_fd(), PollFlags::POLLIN)];
        // Always report that the program is running before reporting its exit, however briefly it ran.
        polled.push(PollFd::new(if reported { pidfd.as_fd() } else { channel.as_fd() }, PollFlags::POLLIN));
        match poll(&mut polled, PollTimeout::NONE) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(error) => return Err(error).step(|| "watch the program".to_owned()),
        }
        let ready = |index: usize| polled.get(index).and_then(PollFd::any).unwrap_or(false);
        let (spoke, moved) = (ready(0), ready(1));
        drop(polled);
        if spoke {
            match forward_signals(agent, whom).step(|| "forward a signal".to_owned())? {
                AgentEvent::Signals => may_be_interrupted = true,
                AgentEvent::Detached if reported => {
                    discard_output(pidfd, ours).step(|| "watch the program".to_owned())?;
                    return leave(entered, may_be_interrupted).map(Some);
                }
                AgentEvent::Detached | AgentEvent::Gone => return Ok(None),
            }
        }
        match moved {
            true if reported => return leave(entered, may_be_interrupted).map(Some),
            true => match channel.recv_message().step(|| "read from the program".to_owned())? {
                Some(InitMessage::Terminal(master)) => {
                    ours = vec![master];
                    // A terminal sends signals itself.
                    may_be_interrupted = true;
                }
                Some(InitMessage::Executing) => executing = true,
                Some(InitMessage::Warning(_)) => {}
                Some(InitMessage::Failed(error)) => return Err(error),
                Some(other) => {
                    return Err(io::Error::other(format!("unexpected message {other:?}")))
                        .step(|| "read from it".to_owned());
                }
                None if executing => {
                    agent.send_report(&LiveReport::Running, &ours).step(|| "report to the agent".to_owned())?;
                    // Drop the input, so that the program sees EOF when the agent closes it. Keep the outputs for a
                    // detach.
                    ours.truncate(OUTPUT_STREAMS);
                    reported = true;
                }
                None => return Err(killed()),
            },
            false => {}
        }
    }
}

fn leave(entered: &Entered, may_be_interrupted: bool) -> Result<i32, StartError> {
    if may_be_interrupted && let Some(reaper) = &entered.reaper {
        // The reaper exits with its last child, so only background processes that keep running cause a delay.
        sys::wait_readable(reaper, INTERRUPT_GRACE).step(|| "wait for the program's children".to_owned())?;
    }
    Ok(entered.leave().step(|| "wait for the program".to_owned())?.shell_code())
}

/// Discards the program's output until it exits, so that it does not block after a detach.
fn discard_output(pidfd: &OwnedFd, written_to: Vec<OwnedFd>) -> io::Result<()> {
    // Close standard error, so that a reader that waits for its EOF does not wait for this process.
    sys::place_at(sys::open_null()?, libc::STDERR_FILENO)?;
    let mut sources: Vec<File> = written_to.into_iter().map(File::from).collect();
    for source in &sources {
        // Non-blocking, because a source may be closed after poll reports it as readable.
        let flags = OFlag::from_bits_retain(fcntl(source, FcntlArg::F_GETFL)?);
        fcntl(source, FcntlArg::F_SETFL(flags | OFlag::O_NONBLOCK))?;
    }
    // Terminals that no process has open. There is no event when one is reopened, for example as /dev/tty.
    let mut closed = Vec::new();
    loop {
        let mut polled = vec![PollFd::new(pidfd.as_fd(), PollFlags::POLLIN)];
        polled.extend(sources.iter().map(|source| PollFd::new(source.as_fd(), PollFlags::POLLIN)));
        match poll(&mut polled, if closed.is_empty() { PollTimeout::NONE } else { REOPEN_POLL_MS.into() }) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(error) => return Err(error.into()),
        }
        let ready: Vec<bool> = polled.iter().map(|polled| polled.any().unwrap_or(false)).collect();
        drop(polled);
        if ready[0] {
            return Ok(());
        }
        for index in (0..sources.len()).rev().filter(|index| ready[index + 1]) {
            match sources[index].read(&mut [0; DISCARD_BUFFER]) {
                Ok(1..) => {}
                Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {}
                Err(error) if error.raw_os_error() == Some(libc::EIO) => closed.push(sources.swap_remove(index)),
                Ok(0) | Err(_) => drop(sources.swap_remove(index)),
            }
        }
        if ready.iter().all(|ready| !ready) {
            sources.append(&mut closed);
        }
    }
}

/// Returns the program's stream ends, and the opposite ends in the order that the agent expects.
pub(crate) fn streams(order: &Order) -> Result<(Stdio, Vec<OwnedFd>), StartError> {
    if order.terminal.is_some() {
        return Ok((Stdio::Inherited, Vec::new()));
    }
    let pipe = || process::pipe().step(|| "create a pipe".to_owned());
    let null = || sys::open_null().map(OwnedFd::from).step(|| "open /dev/null".to_owned());
    if order.detached {
        return Ok((Stdio::Given { input: null()?, out: null()?, err: null()? }, Vec::new()));
    }
    let ((out_read, out), (err_read, err)) = (pipe()?, pipe()?);
    let mut ours = vec![out_read, err_read];
    let input = match order.input {
        true => {
            let (input, write) = pipe()?;
            ours.push(write);
            input
        }
        false => null()?,
    };
    Ok((Stdio::Given { input, out, err }, ours))
}

enum AgentEvent {
    Signals,
    /// The program continues without a client.
    Detached,
    /// The agent has disconnected.
    Gone,
}

/// Forwards the agent's signals to a process, or to the program's process group as a terminal does.
fn forward_signals(agent: &Agent, whom: Pid) -> io::Result<AgentEvent> {
    let mut signals = [0; 16];
    let length = match (&agent.socket).read(&mut signals) {
        Ok(0) => return Ok(AgentEvent::Gone),
        Ok(length) => length,
        Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(AgentEvent::Signals),
        Err(error) if error.raw_os_error() == Some(libc::ECONNRESET) => return Ok(AgentEvent::Gone),
        Err(error) => return Err(error),
    };
    for signal in &signals[..length] {
        if *signal == DETACH {
            return Ok(AgentEvent::Detached);
        }
        // SAFETY: kill(2) accepts any number, including real-time signals, which the typed wrapper does not.
        let sent = unsafe { libc::kill(whom.as_raw(), i32::from(*signal)) };
        match Errno::result(sent) {
            // The program has exited, or is not a process group leader yet.
            Ok(_) | Err(Errno::ESRCH) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(AgentEvent::Signals)
}

/// Moves the program's background processes into the container's cgroup, where they keep running.
fn move_leftovers(group: &CgroupDirs, home: &CgroupDirs) -> io::Result<()> {
    let home = home.0[0].join("cgroup.procs");
    let deadline = Instant::now() + MOVE_TIMEOUT;
    loop {
        let left = group.processes()?;
        if left.is_empty() {
            return Ok(());
        }
        for pid in left {
            match fs::write(&home, pid.to_string()) {
                Err(error) if error.raw_os_error() == Some(libc::ESRCH) => {}
                moved => moved?,
            }
        }
        if Instant::now() > deadline {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "it starts processes faster than they can be moved"));
        }
    }
}

/// The agent, connected through the socket on standard input.
pub(crate) struct Agent {
    socket: UnixStream,
}

impl Agent {
    fn on_standard_input() -> io::Result<Self> {
        let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
        // The program's input is placed on this descriptor; it must not inherit the socket.
        sys::place_at(sys::open_null()?, libc::STDIN_FILENO)?;
        Ok(Self { socket })
    }

    /// Reads the request line byte by byte, because signals may follow immediately.
    pub(crate) fn order(&self) -> io::Result<Order> {
        let mut line = Vec::new();
        BufReader::with_capacity(1, (&self.socket).take(ORDER_LIMIT)).read_until(b'\n', &mut line)?;
        Ok(serde_json::from_slice(&line)?)
    }

    fn send_report(&self, report: &LiveReport, descriptors: &[OwnedFd]) -> io::Result<()> {
        let mut line = serde_json::to_vec(report)?;
        line.push(b'\n');
        let numbers: Vec<RawFd> = descriptors.iter().map(AsRawFd::as_raw_fd).collect();
        let control = [ControlMessage::ScmRights(&numbers)];
        let control = if numbers.is_empty() { &[][..] } else { &control[..] };
        let sent =
            sendmsg::<()>(self.socket.as_raw_fd(), &[IoSlice::new(&line)], control, MsgFlags::MSG_NOSIGNAL, None)?;
        // The file descriptors were sent with the first byte.
        (&self.socket).write_all(&line[sent..])
    }
}
