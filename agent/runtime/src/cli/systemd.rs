//! systemd integration for a container that runs as a service: socket activation, sd_listen_fds(3), and readiness
//! notification, sd_notify(3).
//!
//! The container gets its own notify socket, because systemd's would expose the host. A foreground `run` forwards all
//! messages; `start` and `run --detach` forward them until the container is ready, and wait for that.

use std::{
    env,
    fs::{self, DirBuilder, File, Permissions},
    io::{self, IoSlice},
    os::{
        fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd},
        linux::net::SocketAddrExt,
        unix::{
            fs::{DirBuilderExt, PermissionsExt},
            net::{SocketAddr, UnixDatagram},
        },
    },
    path::Path,
    time::Duration,
};

use nix::{
    errno::Errno,
    fcntl::OFlag,
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::socket::{ControlMessage, MsgFlags, sendmsg},
    unistd::pipe2,
};
use oci_spec::runtime::{MountBuilder, Spec};

use super::{Doing, Error};
use crate::{store::Container, sys};

/// Name of the socket's directory: in the container's state directory on the host, and below /run in the container.
const NOTIFY_DIR: &str = "notify";
const SOCKET: &str = "notify.sock";
/// Maximum message size; longer messages are truncated.
const MAX_MESSAGE: usize = 4096;
/// How long systemd may take to identify the sender of a message.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(5);
/// Fields that are not forwarded: only the host can set them, or they need an accompanying file descriptor.
const HOST_ONLY: [&str; 5] = ["MAINPID=", "MAINPIDFDID=", "BARRIER=", "FDSTORE=", "FDNAME="];

/// The number of socket-activation sockets, which are the first file descriptors after the standard three.
pub(super) fn sockets() -> u32 {
    let number = |name| env::var(name).ok().and_then(|value| value.parse::<u32>().ok());
    match number("LISTEN_FDS") {
        // Otherwise the sockets belonged to a service that started this process, and are closed by now.
        Some(count) if number("LISTEN_PID") == Some(std::process::id()) => count,
        _ => 0,
    }
}

/// systemd's notify socket, if this process is part of a service that sends notifications.
fn manager() -> Option<String> {
    env::var("NOTIFY_SOCKET").ok().filter(|path| !path.is_empty())
}

/// Adds the mount and the environment variable for the notify socket to a new container.
pub(super) fn make_room(container: &Container, spec: &mut Spec) -> Result<(), Error> {
    if manager().is_none() {
        return Ok(());
    }
    let Some(mut process) = spec.process().clone() else { return Ok(()) };
    let directory = container.dir.join(NOTIFY_DIR);
    DirBuilder::new().mode(0o755).create(&directory).doing(|| format!("create {}", directory.display()))?;
    let place = Path::new("/run").join(NOTIFY_DIR);
    let mut env = process.env().clone().unwrap_or_default();
    env.push(format!("NOTIFY_SOCKET={}", place.join(SOCKET).display()));
    process.set_env(Some(env));
    spec.set_process(Some(process));
    let options = ["bind", "ro", "nosuid", "nodev", "noexec"].map(str::to_owned).to_vec();
    let mount = MountBuilder::default().destination(place).source(directory).options(options).build();
    let mount = mount.map_err(|error| Error::Refused(format!("cannot mount the socket for systemd: {error}")))?;
    let mut mounts = spec.mounts().clone().unwrap_or_default();
    mounts.push(mount);
    spec.set_mounts(Some(mounts));
    Ok(())
}

/// Forwards notifications from a container to systemd.
#[derive(Debug)]
pub(super) struct NotifyProxy {
    container: UnixDatagram,
    manager: UnixDatagram,
}

impl NotifyProxy {
    /// Call this before the program runs. `None`: systemd expects no notifications, or the container has no mount for
    /// the socket.
    pub(super) fn listen(container: &Container) -> Result<Option<Self>, Error> {
        let Some(manager) = manager() else { return Ok(None) };
        let directory = match File::open(container.dir.join(NOTIFY_DIR)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            directory => directory.doing(|| "open the directory of the container's socket for systemd".to_owned())?,
        };
        // Works for a directory path of any length.
        let path = format!("/proc/self/fd/{}/{SOCKET}", directory.as_raw_fd());
        let container = UnixDatagram::bind(&path)
            .and_then(|socket| socket.set_nonblocking(true).map(|()| socket))
            .and_then(|socket| fs::set_permissions(&path, Permissions::from_mode(0o777)).map(|()| socket))
            .doing(|| "create the container's socket for systemd".to_owned())?;
        let manager = connect(&manager).doing(|| format!("connect to NOTIFY_SOCKET={manager}"))?;
        Ok(Some(Self { container, manager }))
    }

    pub(super) fn as_fd(&self) -> BorrowedFd<'_> {
        self.container.as_fd()
    }

    /// Forwards one message, if there is one, and returns whether it reported readiness. `main` is the process that
    /// systemd should watch from then on.
    pub(super) fn pass_on(&self, main: Option<u32>) -> io::Result<bool> {
        let mut message = [0; MAX_MESSAGE];
        let length = match self.container.recv(&mut message) {
            Ok(length) => length,
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {
                return Ok(false);
            }
            Err(error) => return Err(error),
        };
        let (mut text, ready) = passed_on(&String::from_utf8_lossy(&message[..length]));
        if let Some(main) = main.filter(|_| ready) {
            text.push_str(&format!("MAINPID={main}\n"));
        }
        if !text.is_empty() {
            self.manager.send(text.as_bytes())?;
        }
        Ok(ready)
    }

    /// Returns once the container has reported readiness and systemd has processed it, or the container has exited.
    pub(super) fn await_ready(&self, init: &OwnedFd, pid: u32) -> Result<(), Error> {
        let doing = || "notify systemd that the container is ready".to_owned();
        loop {
            let mut polled =
                [PollFd::new(init.as_fd(), PollFlags::POLLIN), PollFd::new(self.as_fd(), PollFlags::POLLIN)];
            match poll(&mut polled, PollTimeout::NONE) {
                Ok(_) | Err(Errno::EINTR) => {}
                Err(error) => return Err(error).doing(doing),
            }
            if polled[1].any() == Some(true) {
                if self.pass_on(Some(pid)).doing(doing)? {
                    return self.await_barrier().doing(doing);
                }
            } else if polled[0].any() == Some(true) {
                return Ok(());
            }
        }
    }

    /// systemd looks up the sender of a message, which must still be running by then: sd_notify_barrier(3).
    fn await_barrier(&self) -> io::Result<()> {
        let (ours, theirs) = pipe2(OFlag::O_CLOEXEC)?;
        let descriptors = [theirs.as_raw_fd()];
        let control = [ControlMessage::ScmRights(&descriptors)];
        let text = [IoSlice::new(b"BARRIER=1")];
        sendmsg::<()>(self.manager.as_raw_fd(), &text, &control, MsgFlags::MSG_NOSIGNAL, None)?;
        drop(theirs);
        // A systemd without barrier support keeps the descriptor for longer, or closes it immediately.
        sys::wait_readable(&ours, BARRIER_TIMEOUT).map(drop)
    }
}

/// Connects to an absolute path, or to an abstract socket name that starts with @.
fn connect(path: &str) -> io::Result<UnixDatagram> {
    let address = match path.strip_prefix('@') {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(path)?,
    };
    let socket = UnixDatagram::unbound()?;
    socket.connect_addr(&address)?;
    Ok(socket)
}

/// The lines of a message to forward to systemd, and whether one of them reports readiness.
fn passed_on(message: &str) -> (String, bool) {
    let is_passed_on = |line: &&str| !line.is_empty() && !HOST_ONLY.iter().any(|own| line.starts_with(own));
    let lines: Vec<_> = message.lines().filter(is_passed_on).collect();
    (lines.iter().map(|line| format!("{line}\n")).collect(), lines.contains(&"READY=1"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_container_cannot_know_is_not_passed_on() {
        let (text, ready) = passed_on("STATUS=warm\nMAINPID=7\nREADY=1");
        assert_eq!((text.as_str(), ready), ("STATUS=warm\nREADY=1\n", true));
        assert_eq!(passed_on("BARRIER=1"), (String::new(), false));
        assert_eq!(passed_on("READY=0\n"), ("READY=0\n".to_owned(), false));
    }
}
