//! The built-in init for `init: true`: reaps zombies, forwards signals, exits with its child and reports its status.
//!
//! It is the parent's own code continuing as process 1, so no file is added to the container. The kernel lets the
//! container see only its name and its command line, which is the same: it exposes no file, file descriptor,
//! environment or path of the host.
//!
//! Process 1 cannot kill itself with a signal, so the program's exit status goes to the parent through a pipe. The
//! init's own exit code is the same status in the shell's convention.

use std::{convert::Infallible, io::IsTerminal, os::fd::OwnedFd};

use nix::{
    errno::Errno,
    libc,
    sys::{
        signal::{SigSet, SigmaskHow, sigprocmask},
        wait::{WaitPidFlag, WaitStatus, waitpid},
    },
    unistd::{Pid, getpgrp, setpgid, tcsetpgrp},
};

use crate::{
    channel::Channel,
    error::{StartError, Step},
    program::Program,
    signal, sys,
};

/// What `ps` shows, in the container and on the host.
const NAME: &std::ffi::CStr = c"roster-init";

/// Renames the process. Call this while `/proc` is still the host's: the container's cannot be trusted.
pub(crate) fn set_init_name() -> Result<(), StartError> {
    let step = || "set the init's process name".to_owned();
    sys::set_process_name(NAME).step(step)?;
    sys::set_command_line(NAME).step(step)
}

/// Runs the program as a child of the calling process, the container's first. All file descriptors except the standard
/// three and the two arguments must be closed.
pub(crate) fn run(program: &Program, maker: &Channel, ended: Option<&OwnedFd>) -> Result<Infallible, StartError> {
    // Before any process in the container could inspect this one. exec makes the program dumpable again.
    sys::prctl(libc::PR_SET_DUMPABLE, 0).step(|| "make the init non-dumpable".to_owned())?;
    sigprocmask(SigmaskHow::SIG_SETMASK, Some(&SigSet::all()), None).step(|| "block signals".to_owned())?;
    // Without its own pid namespace this is not process 1, which would adopt orphans automatically.
    sys::prctl(libc::PR_SET_CHILD_SUBREAPER, 1).step(|| "become a subreaper".to_owned())?;
    // SAFETY: this process is a copy of one thread.
    match unsafe { sys::fork_into(0, None) }.step(|| "fork the program from its init".to_owned())? {
        sys::Forked::Child => {
            become_foreground()?;
            signal::reset().step(|| "reset signals".to_owned())?;
            program.exec(maker)
        }
        sys::Forked::Parent { child, pidfd } => {
            drop(pidfd);
            // The program hits the same failure, but this process's exit may kill it before it reports that. Warnings
            // about omitted capabilities are left to the program.
            program.take_on(|_| Ok(()))?;
            // SAFETY: this process terminates through exit(3) below.
            unsafe { maker.close_copy() };
            let how = forward_signals(child);
            if let Some(ended) = ended {
                // If this fails, the exit code still carries nearly the same information.
                let _ = nix::unistd::write(ended, &how.to_bytes());
            }
            std::process::exit(how.shell_code())
        }
    }
}

/// Makes the program the only foreground process of its terminal, so that a signal from the keyboard does not reach it
/// a second time through the init. All signals must be blocked.
fn become_foreground() -> Result<(), StartError> {
    let stdin = std::io::stdin();
    if !stdin.is_terminal() {
        return Ok(());
    }
    let step = || "set the terminal's foreground process group".to_owned();
    let own = Pid::from_raw(0);
    setpgid(own, own).step(step)?;
    tcsetpgrp(stdin, getpgrp()).step(step)
}

/// Forwards signals until the program has exited.
fn forward_signals(child: u32) -> sys::WaitStatus {
    let child = Pid::from_raw(child as i32);
    loop {
        match sys::wait_for_signal() {
            Ok(libc::SIGCHLD) => {
                if let (Some(how), _) = reap(child) {
                    return how;
                }
            }
            Ok(signal) => {
                // SAFETY: plain integers. The child is not reaped yet, so its pid cannot be reused. It may have exited
                // or changed its user by now; there is nowhere to report either error.
                unsafe { libc::kill(child.as_raw(), signal) };
            }
            Err(_) => {}
        }
    }
}

/// Reaps all exited children. Returns the program's status if it was among them, and whether any child is left.
pub(crate) fn reap(child: Pid) -> (Option<sys::WaitStatus>, bool) {
    let mut how = None;
    loop {
        match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
            Ok(WaitStatus::Exited(pid, status)) if pid == child => how = Some(sys::WaitStatus::Code(status)),
            Ok(WaitStatus::Signaled(pid, signal, _)) if pid == child => {
                how = Some(sys::WaitStatus::Signal(signal as i32));
            }
            Ok(WaitStatus::StillAlive) => return (how, true),
            Err(Errno::ECHILD) => return (how, false),
            Ok(_) | Err(_) => {}
        }
    }
}
