//! Setup of the shim's own process, and reporting to the agent.

use std::{
    io::{self, Write},
    os::fd::OwnedFd,
};

use nix::libc;
use roster_runtime::{
    error::{StartError, Step},
    sys,
};

/// Makes the shim nearly the OOM killer's last choice, because losing a shim loses its container.
const OOM_SCORE: &str = "-998";

/// Reports to the agent if it is still listening. An agent that was killed meanwhile reads the records instead.
pub(crate) fn report(report: &impl serde::Serialize) {
    if let Ok(text) = serde_json::to_vec(report) {
        let _ = io::stderr().write_all(&text);
    }
}

/// Detaches from the agent, so that what stops it, such as Ctrl-C on its terminal, does not stop the shim.
pub(crate) fn detach_from_agent() -> Result<(), StartError> {
    sys::set_process_name(c"roster-shim").step(|| "set the shim's process name".to_owned())?;
    nix::unistd::setsid().step(|| "create a session".to_owned())?;
    std::env::set_current_dir("/").step(|| "change to /".to_owned())?;
    // Without CAP_SYS_RESOURCE this is denied, and the shim keeps the default OOM score.
    match std::fs::write("/proc/self/oom_score_adj", OOM_SCORE) {
        Err(error) if error.kind() != io::ErrorKind::PermissionDenied => {
            Err(error).step(|| "set the shim's oom_score_adj".to_owned())
        }
        _ => Ok(()),
    }
}

/// Creates a close-on-exec pipe.
pub(crate) fn pipe() -> io::Result<(OwnedFd, OwnedFd)> {
    Ok(nix::unistd::pipe2(nix::fcntl::OFlag::O_CLOEXEC)?)
}

/// Sends SIGKILL. Succeeds if the process has already exited.
pub(crate) fn kill(pidfd: &OwnedFd) -> io::Result<()> {
    match sys::pidfd_send_signal(pidfd, libc::SIGKILL) {
        Err(error) if error.raw_os_error() == Some(libc::ESRCH) => Ok(()),
        sent => sent,
    }
}
