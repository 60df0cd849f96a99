//! Sends a file descriptor to a caller's unix socket, as one message with a name.

use std::{
    io::{self, IoSlice},
    os::{
        fd::{AsRawFd, OwnedFd},
        unix::net::UnixStream,
    },
    path::Path,
};

use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};

use super::{Doing, Error};

/// Sends the master side of the program's terminal.
pub(super) fn terminal(master: &OwnedFd, socket: &Path) -> Result<(), Error> {
    send(master, b"/dev/ptmx", socket).doing(|| format!("send the terminal to {}", socket.display()))
}

/// Sends a pidfd, with which a process can be signalled and waited for without its pid: pidfd_open(2).
pub(super) fn process(pidfd: &OwnedFd, socket: &Path) -> Result<(), Error> {
    send(pidfd, b"pidfd", socket).doing(|| format!("send the pidfd to {}", socket.display()))
}

fn send(descriptor: &OwnedFd, name: &[u8], socket: &Path) -> io::Result<()> {
    let stream = UnixStream::connect(socket)?;
    let descriptors = [descriptor.as_raw_fd()];
    let control = [ControlMessage::ScmRights(&descriptors)];
    sendmsg::<()>(stream.as_raw_fd(), &[IoSlice::new(name)], &control, MsgFlags::MSG_NOSIGNAL, None)?;
    Ok(())
}
