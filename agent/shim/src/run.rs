//! `roster-shim run`: creates the container and supervises it until it exits.
//!
//! | term | meaning |
//! |---|---|
//! | *foreign* | an external OCI runtime creates the container, instead of the shim itself |
//! | *attended* | the container's program starts only once a client has attached |
//! | *partner* | the container whose namespaces this one shares |
//! | *watchers* | the attached clients |
//! | *guard* | stops a singleton when its node's lease expires |
//! | *squeezer* | serves the injected faults that throttle or freeze the container |

use std::{
    borrow::Cow,
    fs, io,
    net::Ipv4Addr,
    os::fd::{AsFd, OwnedFd},
    time::Instant,
};

use nix::{
    fcntl::{FcntlArg, OFlag, fcntl},
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::eventfd::{EfdFlags, EventFd},
};
use roster_model::report::LogStream;
use roster_runtime::{
    cgroup::CgroupDirs,
    channel::{Channel, InitMessage, killed},
    container::{self, InitArgs, Stdio},
    error::{StartError, Step},
    identity::Identity,
    sys,
};

use crate::{
    api_socket,
    attach::{Last, Watchers, poll_timeout},
    clock,
    create::{Begun, CreateArgs, Streams},
    exit::{Ended, Exit},
    external_container,
    fencing::{LeaseGuard, LeaseTerms},
    hold,
    log_file::LogFile,
    out_of_memory,
    process::{detach_from_agent, pipe, report},
    process_limit,
    record::{BundleDir, Running},
    report::StartReport,
    shared_namespaces::Shared,
    throttle::Throttler,
};

/// Bytes per read from the container; also the maximum length of one log entry, as in CRI logs.
const READ_SIZE: usize = 16 * 1024;

pub(crate) fn run(
    making: &CreateArgs<'_>,
    address: Option<Ipv4Addr>,
    lease: Option<LeaseTerms>,
) -> Result<(), StartError> {
    let CreateArgs { bundle, cgroup, .. } = making;
    detach_from_agent()?;
    let mut guard = lease.map(LeaseGuard::begin).transpose()?;
    let mut watchers = Watchers::listen(bundle).step(|| "listen on the attach socket".to_owned())?;
    let _api_socket = api_socket::listen(bundle).step(|| "create the socket for the Docker API".to_owned())?;
    let (child, pidfd, mut streams, mut log) =
        if making.foreign { external_container::start(making)? } else { fork_container(making)? };
    let mut squeezer = Throttler::listen(bundle, cgroup).step(|| "listen for faults".to_owned())?;
    let init = Identity::of(child).step(|| "inspect the container's first process".to_owned())?;
    let shim = Identity::of(std::process::id()).step(|| "inspect the shim's own process".to_owned())?;
    let running = Running { shim, init, address, at: clock::now() };
    bundle.write_running(&running).step(|| "record that the container runs".to_owned())?;
    report(&StartReport::Running(running));
    close_report().step(|| "open /dev/null".to_owned())?;

    // Errors can no longer be reported: a failure kills the shim and the container, which the agent then marks as lost.
    let unbegun = match making.attended {
        true => hold::start_on_attach(making, &pidfd, &mut streams, &mut watchers, &mut log)?,
        false => None,
    };
    let begun = (log, watchers);
    let status = supervise(begun, &pidfd, &streams, making, (guard.as_mut(), &mut squeezer));
    let (status, mut watchers) = status.step(|| "watch the container".to_owned())?;
    let status = program_status(status, streams.ended.as_ref()).step(|| "read how the program exited".to_owned())?;
    // If the program of an attended container never ran, these are the exit reason and the error text.
    let (unbegun, words) = unbegun.unzip();
    let how = match (guard, unbegun) {
        (_, Some(how)) => how,
        (Some(guard), _) if guard.is_lost() => Exit::LeaseLost,
        _ if making.partner.is_some_and(|partner| partner.is_gone()) => Exit::Severed,
        _ => verdict(status, cgroup),
    };
    let largest_memory_user = match how {
        Exit::OutOfMemory { limit: None } => out_of_memory::largest_container(cgroup),
        _ => None,
    };
    if making.foreign {
        external_container::delete(bundle)?;
    }
    // The agent waits for this process to exit, so do nothing more here: the agent removes the cgroup.
    let last = Last { ended: Ended { how, at: clock::now(), largest_memory_user }, words: words.unwrap_or_default() };
    bundle.write_ended(&last.ended).step(|| "record that the container exited".to_owned())?;
    // A client that cannot be notified reads the record.
    let _ = watchers.send_exit(&last);
    Ok(())
}

/// Returns once the image's program is executing or waits to be started.
fn fork_container(making: &CreateArgs<'_>) -> Result<Begun, StartError> {
    let CreateArgs { bundle, cgroup, .. } = *making;
    let pipe = || pipe().step(|| "create a pipe".to_owned());
    let (out, out_write) = pipe()?;
    let (err, err_write) = pipe()?;
    let step = || "create an eventfd".to_owned();
    let ended = EventFd::from_flags(EfdFlags::EFD_CLOEXEC).step(step)?;
    let (input, input_write) = match making.stdin {
        true => pipe().map(|(read, write)| (read, Some(write)))?,
        false => (sys::open_null().step(|| "open /dev/null".to_owned())?.into(), None),
    };
    let (channel, process) = Channel::pair().step(|| "create a socket pair".to_owned())?;
    let start = match making.attended {
        true => Some(hold::cgroup_handles(bundle).step(|| "create the start socket".to_owned())?),
        false => None,
    };
    let cgroup_handles = cgroup.join_handles().step(|| "open the container's cgroup".to_owned())?;
    let shared = making.partner.map(|partner| Shared::with(partner, bundle)).transpose()?;
    let namespaces = if making.has_own_pids() { nix::libc::CLONE_NEWPID } else { 0 };
    // SAFETY: the shim never starts a thread.
    match unsafe { container::fork(namespaces, &cgroup_handles) }? {
        sys::Forked::Child => {
            // Close the shim's ends, so that its death can be detected.
            drop((out, err, channel, input_write));
            // The namespaces stay open until they are entered.
            let (spec, mounts, _namespaces) = match shared {
                Some(Shared { spec, mounts, namespaces }) => (Some(spec), Some(mounts), namespaces),
                None => (None, None, Vec::new()),
            };
            let birth = InitArgs {
                id: bundle.id(),
                bundle: &bundle.0,
                mapped: mounts,
                sysctls: None,
                cgroup_handles,
                cgroup,
                stdio: Stdio::Given { input, out: out_write, err: err_write },
                channel: process,
                dies_with_maker: true,
                start,
                ended: Some(ended.into()),
                preserved: 0,
                sockets: 0,
                no_pivot: false,
                keep_keyring: false,
                hears_filter: false,
                toolbox: None,
            };
            container::become_container(birth, || spec.map_or_else(|| bundle.spec(), Ok).map(Cow::Owned))
        }
        sys::Forked::Parent { child, pidfd } => {
            drop((out_write, err_write, process, input, cgroup_handles, start));
            // Runs in parallel with the child's setup. On failure this process exits, and the child dies with it.
            let log = making.open_log()?;
            match handshake(&channel, bundle, child) {
                Ok(terminal) => {
                    let outputs = match terminal {
                        Some(terminal) => vec![(LogStream::Stdout, terminal)],
                        None => vec![(LogStream::Stdout, out), (LogStream::Stderr, err)],
                    };
                    Ok((child, pidfd, Streams { outputs, input: input_write, ended: Some(ended) }, log))
                }
                Err(error) => {
                    // The child may be waiting for a reply.
                    drop(channel);
                    sys::wait(&pidfd).step(|| "wait for the container's first process".to_owned())?;
                    Err(error)
                }
            }
        }
    }
}

/// Runs the parent's side of the protocol until the program is executed or waits to be started. Returns the terminal,
/// if any.
fn handshake(channel: &Channel, bundle: &BundleDir, child: u32) -> Result<Option<OwnedFd>, StartError> {
    let step = || "read from the container's process".to_owned();
    let (mut terminal, mut executing) = (None, false);
    loop {
        match channel.recv_message().step(step)? {
            Some(InitMessage::Namespaces) => {
                container::run_parent_hooks(&bundle.spec()?, bundle.id(), &bundle.0, child)?;
                channel.send_message(&InitMessage::Go).step(step)?;
            }
            Some(InitMessage::Terminal(master)) => terminal = Some(master),
            Some(InitMessage::Executing) => executing = true,
            Some(InitMessage::Waiting) => return Ok(terminal),
            // Warnings about what this host cannot provide have no recipient; the container runs without it, as with
            // Docker.
            Some(InitMessage::Warning(_)) => {}
            Some(InitMessage::Failed(error)) => return Err(error),
            Some(other) => return Err(io::Error::other(format!("unexpected message {other:?}"))).step(step),
            None if executing => return Ok(terminal),
            None => return Err(killed()),
        }
    }
}

/// Closes the report pipe: the agent reads it until EOF.
fn close_report() -> io::Result<()> {
    let null = fs::OpenOptions::new().write(true).open("/dev/null")?;
    sys::place_at(null, nix::libc::STDERR_FILENO)
}

/// Writes the log until the container's init has exited and all output is read. Returns the attached clients, which
/// stay connected until the exit is recorded, because the disconnect signals that.
fn supervise(
    (mut log, mut watchers): (LogFile, Watchers),
    pidfd: &OwnedFd,
    streams: &Streams,
    making: &CreateArgs<'_>,
    (mut guard, squeezer): (Option<&mut LeaseGuard>, &mut Throttler<'_>),
) -> io::Result<(sys::WaitStatus, Watchers)> {
    let mut open = vec![true; streams.outputs.len()];
    let mut buffer = vec![0; READ_SIZE];
    for (_, fd) in &streams.outputs {
        fcntl(fd, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
    }
    let status = loop {
        // A slow client applies backpressure to the container, as a terminal does, but only up to a timeout.
        let held_up = watchers.is_backlogged();
        let mut polled = vec![PollFd::new(pidfd.as_fd(), PollFlags::POLLIN)];
        polled.extend(
            streams
                .outputs
                .iter()
                .zip(&open)
                .filter(|(_, open)| **open && !held_up)
                .map(|((_, fd), _)| PollFd::new(fd.as_fd(), PollFlags::POLLIN)),
        );
        polled.extend(watchers.polled());
        let faults = polled.len()..polled.len() + 2;
        polled.extend(squeezer.polled());
        polled.extend(guard.iter().map(|guard| PollFd::new(guard.timer(), PollFlags::POLLIN)));
        match poll(&mut polled, poll_timeout(watchers.deadline().into_iter().chain(log.deadline()).min())) {
            Ok(_) | Err(nix::Error::EINTR) => {}
            Err(error) => return Err(error.into()),
        }
        let ended = polled[0].any().unwrap_or(false);
        let due = guard.is_some() && polled.last().is_some_and(|timer| timer.any().unwrap_or(false));
        let squeezes = polled[faults].iter().any(|fd| fd.any().unwrap_or(false));
        drop(polled);
        if squeezes {
            squeezer.serve()?;
        }
        // The lease's timer is served before the output is copied, because writing that may wait for the journal.
        if let Some(guard) = guard.as_deref_mut().filter(|_| due && !ended) {
            guard.act(pidfd)?;
        }
        watchers.serve(streams)?;
        for (index, (stream, fd)) in streams.outputs.iter().enumerate() {
            if open[index] && !watchers.is_backlogged() {
                open[index] = copy(&mut log, &mut watchers, *stream, fd, &mut buffer)? != Copied::End;
            }
        }
        log.write_overdue(Instant::now());
        if ended {
            // A pid namespace is empty before its init can be reaped, so no more output comes. In a shared namespace
            // the other processes keep running until they are killed.
            let status = sys::wait(pidfd)?;
            if !making.has_own_pids() {
                making.cgroup.kill()?;
            }
            break status;
        }
    };
    watchers.enforce_timeouts();
    // Deliver the pending chunk first, or the next one would overwrite it.
    watchers.settle()?;
    for (stream, fd) in &streams.outputs {
        while copy(&mut log, &mut watchers, *stream, fd, &mut buffer)? == Copied::Some {
            watchers.settle()?;
        }
        log.finish(*stream);
    }
    if !matches!(status, sys::WaitStatus::Code(0))
        && let Some(note) = process_limit::note(making.cgroup)
    {
        log.write(LogStream::Stderr, format!("[roster: {note}]\n").as_bytes(), clock::nanos());
    }
    watchers.settle()?;
    Ok((status, watchers))
}

#[derive(PartialEq, Eq)]
enum Copied {
    Some,
    Nothing,
    End,
}

/// Copies one read to the log and the attached clients.
fn copy(
    log: &mut LogFile,
    watchers: &mut Watchers,
    stream: LogStream,
    fd: &OwnedFd,
    buffer: &mut [u8],
) -> io::Result<Copied> {
    match nix::unistd::read(fd, buffer) {
        // EIO: no process in the container has the terminal open any more.
        Ok(0) | Err(nix::Error::EIO) => Ok(Copied::End),
        Ok(length) => {
            log.write(stream, &buffer[..length], clock::nanos());
            watchers.show(stream, &buffer[..length]);
            Ok(Copied::Some)
        }
        Err(nix::Error::EAGAIN | nix::Error::EINTR) => Ok(Copied::Nothing),
        Err(error) => Err(error.into()),
    }
}

/// Classifies the exit. SIGKILL, or a shell's code 137 for it, counts as out of memory if the kernel recorded an OOM
/// kill.
fn verdict(status: sys::WaitStatus, cgroup: &CgroupDirs) -> Exit {
    const KILLED: i32 = nix::libc::SIGKILL;
    let memory = cgroup.out_of_memory();
    match status {
        sys::WaitStatus::Signal(KILLED) | sys::WaitStatus::Code(137) if memory.kills > 0 => {
            Exit::OutOfMemory { limit: memory.limit.filter(|limit| out_of_memory::has_reached(cgroup, *limit)) }
        }
        sys::WaitStatus::Code(code) => Exit::Code(code),
        sys::WaitStatus::Signal(signal) => Exit::Signal(signal),
    }
}

/// How the program ended, given the status of the container's first process. A container can take over its built-in
/// init, so the reported signal counts only if it agrees with the exit code.
fn program_status(status: sys::WaitStatus, report: Option<&EventFd>) -> nix::Result<sys::WaitStatus> {
    let Some(report) = report else { return Ok(status) };
    // The container shares the descriptor's flags, so `O_NONBLOCK` could not be trusted.
    if poll(&mut [PollFd::new(report.as_fd(), PollFlags::POLLIN)], PollTimeout::ZERO)? == 0 {
        return Ok(status);
    }
    let signal = report.read()?;
    let reported = u8::try_from(signal).ok().map(|signal| sys::WaitStatus::Signal(signal.into()));
    Ok(reported.filter(|reported| status == sys::WaitStatus::Code(reported.shell_code())).unwrap_or(status))
}
