//! A container's pseudo-terminal: created in the container's own devpts, with the master sent to the parent.
//!
//! Once created, it is never accessed by path: the image controls `/dev/pts/0`, and another process in a shared
//! namespace may replace it.

use std::{
    io,
    os::fd::{AsFd, OwnedFd},
    path::Path,
};

use nix::{
    fcntl::OFlag,
    libc,
    sys::statfs::{FsType, fstatfs},
    unistd::{Uid, fchown},
};
use oci_spec::runtime::Process;

use crate::{
    channel::{Channel, InitMessage},
    error::{StartError, Step},
    rootfs::Root,
    sys,
};

/// DEVPTS_SUPER_MAGIC of linux/magic.h.
const DEVPTS: FsType = FsType(0x1cd1);

/// Creates a terminal, sends its master to the parent, and returns the slave for the program.
pub(crate) fn make(ptmx: OwnedFd, process: &Process, maker: &Channel) -> Result<OwnedFd, StartError> {
    let step = || "create a terminal".to_owned();
    if fstatfs(&ptmx).step(step)?.filesystem_type() != DEVPTS {
        return Err(StartError::impossible(
            "creating a terminal",
            "the container has no file system of type devpts on /dev/pts: add the mount to config.json",
        ));
    }
    let terminal = sys::open_peer(&ptmx).step(step)?;
    if let Some(size) = process.console_size() {
        let cells = |count: u64| libc::c_ushort::try_from(count).unwrap_or(libc::c_ushort::MAX);
        let size =
            libc::winsize { ws_row: cells(size.height()), ws_col: cells(size.width()), ws_xpixel: 0, ws_ypixel: 0 };
        sys::set_window_size(&ptmx, &size).step(|| "set the terminal's size".to_owned())?;
    }
    // Lets a non-root program reopen the terminal. The group stays the one set by devpts.
    fchown(&terminal, Some(Uid::from_raw(process.user().uid())), None)
        .step(|| "change the terminal's owner".to_owned())?;
    maker.send_message(&InitMessage::Terminal(ptmx)).step(step)?;
    Ok(terminal)
}

/// Opens `/dev/pts/ptmx` in the root that is being built.
pub(crate) fn ptmx_of(root: &Root) -> Result<OwnedFd, StartError> {
    let flags = OFlag::O_RDWR | OFlag::O_NOCTTY;
    root.open(Path::new("/dev/pts/ptmx"), flags).step(|| "open the container's /dev/pts/ptmx".to_owned())
}

/// Bind-mounts the terminal on `/dev/console`.
pub(crate) fn bind_console(root: &Root, terminal: &OwnedFd) -> Result<(), StartError> {
    let step = || "bind the terminal on /dev/console".to_owned();
    let tree = sys::clone_mount_of(terminal.as_fd()).step(step)?;
    root.attach(tree, root.file(Path::new("/dev/console")).step(step)?).step(step)
}

/// Starts a new session, with the terminal as controlling terminal and standard streams.
pub(crate) fn take(terminal: &OwnedFd) -> io::Result<()> {
    nix::unistd::setsid()?;
    sys::take_terminal(terminal)?;
    [libc::STDIN_FILENO, libc::STDOUT_FILENO, libc::STDERR_FILENO]
        .into_iter()
        .try_for_each(|stream| sys::place_at(terminal, stream))
}
