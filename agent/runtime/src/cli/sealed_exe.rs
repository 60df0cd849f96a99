//! Protects the runtime's own executable from containers.
//!
//! A process that is entering a container still runs this program. Anything there that executes or opens
//! `/proc/self/exe` gets the host's file, which root could overwrite once it is not running. So such a process first
//! re-executes itself through a read-only mount that is not attached to the mount tree, and that therefore cannot be
//! remounted writable.

use std::{
    convert::Infallible,
    ffi::{CString, OsString},
    io,
    os::{fd::AsRawFd, unix::ffi::OsStringExt},
    path::Path,
};

use nix::{
    sys::statvfs::{FsFlags, statvfs},
    unistd::execv,
};

use crate::{
    error::{StartError, Step},
    sys,
};

const SELF_EXE: &str = "/proc/self/exe";

/// The commands that put processes into containers.
const ENTERING_COMMANDS: [&str; 3] = ["create", "run", "exec"];

/// Continues in a process that cannot expose the executable. Must run before anything is opened. To save time the
/// arguments are not parsed, so a container named like one of these commands makes other commands slightly slower.
pub(super) fn protect(mut arguments: impl Iterator<Item = OsString>) -> Result<(), StartError> {
    let puts_in = arguments.any(|argument| ENTERING_COMMANDS.iter().any(|command| argument == *command));
    let step = || "protect the runtime's executable".to_owned();
    match is_protected() {
        // After the re-exec, the process is named after the file descriptor's number.
        Ok(true) => return sys::set_process_name(c"roster-runtime").step(step),
        Err(error) if puts_in => return Err(error).step(step),
        _ if !puts_in => return Ok(()),
        _ => {}
    }
    let Err(error) = reexec();
    Err(error)
}

fn is_protected() -> io::Result<bool> {
    Ok(statvfs(SELF_EXE)?.flags().contains(FsFlags::ST_RDONLY))
}

fn reexec() -> Result<Infallible, StartError> {
    let step = || "execute the runtime through a read-only mount".to_owned();
    let mount = sys::clone_mount(Path::new(SELF_EXE), false).step(step)?;
    sys::set_mount_attributes(&mount, sys::MOUNT_ATTR_RDONLY | sys::MOUNT_ATTR_NODEV, 0, false).step(step)?;
    let arguments: Result<Vec<_>, _> = std::env::args_os().map(|text| CString::new(text.into_vec())).collect();
    let path = CString::new(format!("/proc/self/fd/{}", mount.as_raw_fd()));
    // exec closes the descriptor after the kernel has found the program.
    execv(&path.step(step)?, &arguments.step(step)?).step(step)
}
