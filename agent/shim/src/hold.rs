//! A created container that starts only when a client attaches. No output is missed, and the first client owns the
//! container's input from then on.

use std::{
    fs, io,
    os::fd::{AsFd, OwnedFd},
    time::Instant,
};

use nix::{
    errno::Errno,
    poll::{PollFd, PollFlags, PollTimeout, poll},
};
use roster_model::report::LogStream;
use roster_runtime::{
    channel::{Channel, Listener, await_exec, killed},
    error::{NOT_EXECUTABLE, StartError, Step},
};

use crate::{
    attach::Watchers,
    clock,
    create::{CreateArgs, Streams},
    exit::{ATTACH_TIMEOUT, Exit},
    external_container,
    log_file::LogFile,
    process::kill,
    record::BundleDir,
};

/// The socket in the bundle on which the container's init process waits to be started.
const SOCKET: &str = "begin.sock";

/// Binds the start socket for a container's init process.
pub(crate) fn cgroup_handles(bundle: &BundleDir) -> io::Result<Listener> {
    Listener::bind(&bundle.0, SOCKET)
}

/// The exit reason and error text of a container whose program never ran.
pub(crate) type NotStarted = Option<(Exit, String)>;

/// Starts the container once a client attaches. If none does, or the start fails, the container is exiting on return.
pub(crate) fn start_on_attach(
    making: &CreateArgs<'_>,
    pidfd: &OwnedFd,
    streams: &mut Streams,
    watchers: &mut Watchers,
    log: &mut LogFile,
) -> Result<NotStarted, StartError> {
    let step = || "wait for a client to attach".to_owned();
    let deadline = Instant::now() + ATTACH_TIMEOUT;
    while !watchers.has_any() {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            kill(pidfd).step(step)?;
            return Ok(Some((Exit::Unattended, String::new())));
        }
        let mut polled = vec![PollFd::new(pidfd.as_fd(), PollFlags::POLLIN)];
        polled.extend(watchers.polled());
        match poll(&mut polled, PollTimeout::try_from(left).unwrap_or(PollTimeout::MAX)) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(error) => return Err(error).step(step),
        }
        if polled[0].any().unwrap_or(false) {
            // The container was killed.
            return Ok(None);
        }
        drop(polled);
        watchers.serve(streams).step(step)?;
    }
    // Drop our copy, so that the input gets EOF when the first client closes its own.
    streams.input = None;
    watchers.begin();
    let begun = begin(making);
    fs::remove_file(making.bundle.held()).step(|| "record that the container has started".to_owned())?;
    let Err(error) = begun else { return Ok(None) };
    let words = error.to_string();
    let code = if let StartError::NotRun { code, .. } = error { code } else { NOT_EXECUTABLE };
    // The init process has already exited, unless it belongs to an external runtime.
    kill(pidfd).step(step)?;
    let stream = streams.outputs.last().map_or(LogStream::Stderr, |(stream, _)| *stream);
    log.write(stream, format!("{words}\n").as_bytes(), clock::nanos());
    Ok(Some((Exit::Code(code), words)))
}

fn begin(making: &CreateArgs<'_>) -> Result<(), StartError> {
    if making.foreign {
        return external_container::begin_program(making.bundle);
    }
    let channel = Channel::to(&making.bundle.0, SOCKET).step(|| "start the container's program".to_owned())?;
    // Warnings about what this host cannot provide have no recipient; the container runs without it, as with Docker.
    await_exec(&channel.ok_or_else(killed)?, |_| {})
}
