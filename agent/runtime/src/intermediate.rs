//! Intermediate process ("bridge"): joins the namespaces, then clones a process as a child of its own parent ("maker").
//! It is needed because only children enter a pid namespace, and a process cannot leave a user namespace.
//!
//! ```text
//! maker ─ stays where it is
//!   └ bridge ─ enters the namespaces; ends
//!   └ process ─ the maker's child too
//! ```

use std::{
    fs::File,
    io::{Read, Write},
    os::fd::{AsFd, OwnedFd},
};

use nix::{fcntl::OFlag, libc, unistd::pipe2};

use crate::{
    cgroup::JoinHandles,
    channel::{Channel, InitMessage, killed},
    error::{StartError, Step},
    sys,
};

/// Which process returned from [`spawn_via_intermediate`].
#[derive(Debug)]
pub(crate) enum Spawned<T> {
    Maker {
        pid: u32,
        pidfd: OwnedFd,
        channel: Channel,
    },
    /// The new process, with the value that the intermediate process produced.
    Process(T, Channel),
}

/// Runs `way` in an intermediate process, which then clones the new process with the `CLONE_*` flags, into a cgroup v2
/// directory if one is given. The two channel ends are for the parent and the new process.
///
/// # Safety
/// The calling process must have one thread only.
pub(crate) unsafe fn spawn_via_intermediate<T>(
    (maker, process): (Channel, Channel),
    flags: libc::c_int,
    group: Option<OwnedFd>,
    way: impl FnOnce() -> Result<T, StartError>,
) -> Result<Spawned<T>, StartError> {
    // The pid has its own pipe: the new process may write to the channel before the intermediate one does.
    let (born, bore) = pipe2(OFlag::O_CLOEXEC).step(|| "create a pipe".to_owned())?;
    // SAFETY: promised by the caller.
    match unsafe { sys::fork_into(0, None) }.step(|| "fork".to_owned())? {
        sys::Forked::Child => {
            drop((maker, born));
            let forked = way().and_then(|made| {
                // SAFETY: this process is a copy of one thread.
                let forked = unsafe { sys::fork_into(libc::CLONE_PARENT | flags, group.as_ref().map(AsFd::as_fd)) };
                Ok((made, forked.step(|| "fork into the container".to_owned())?))
            });
            let reported = match forked {
                Ok((made, sys::Forked::Child)) => return Ok(Spawned::Process(made, process)),
                Ok((_, sys::Forked::Parent { child, .. })) => {
                    File::from(bore).write_all(&child.to_ne_bytes()).step(|| "send the pid to the parent".to_owned())
                }
                Err(error) => Err(error),
            };
            match reported {
                Ok(()) => std::process::exit(0),
                Err(error) => process.fail(error),
            }
        }
        sys::Forked::Parent { pidfd, .. } => {
            drop((process, group, bore));
            let mut pid = [0; size_of::<u32>()];
            let reported = File::from(born).read_exact(&mut pid);
            sys::wait(&pidfd).step(|| "wait for the intermediate process".to_owned())?;
            if reported.is_err() {
                return Err(match maker.recv_message().step(|| "read from the intermediate process".to_owned())? {
                    Some(InitMessage::Failed(error)) => error,
                    _ => killed(),
                });
            }
            // The process is our child, so no other process can have reaped it.
            let pid = u32::from_ne_bytes(pid);
            let pidfd = sys::pidfd_open(pid).step(|| "open the container's new process".to_owned())?;
            Ok(Spawned::Maker { pid, pidfd, channel: maker })
        }
    }
}

/// Duplicates the cgroup's file descriptor for [`spawn_via_intermediate`], because the join handles move to the new process.
pub(crate) fn clone_cgroup_fd(cgroup_handles: &JoinHandles) -> Result<Option<OwnedFd>, StartError> {
    cgroup_handles
        .directory()
        .map(|fd| fd.try_clone_to_owned())
        .transpose()
        .step(|| "duplicate the cgroup's file descriptor".to_owned())
}
