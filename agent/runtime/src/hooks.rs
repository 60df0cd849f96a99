//! OCI hooks: programs that the config names for stages of a container's lifecycle.
//!
//! A hook gets the container's state on standard input and its own arguments. It inherits no file descriptor, ignored
//! signal or signal mask. Its output is discarded, except for the tail, which goes into the error. It runs in the
//! caller's context and with the caller's privileges, so the caller must set up the namespaces, root and confinement
//! for the stage.
//!
//! The OCI spec defines neither a hook's working directory nor the environment of one without `env`: see
//! [`HookEnv`].
//!
//! Sources: config.md of the runtime specification, "POSIX-platform Hooks"; pipe(7); pidfd_open(2).

use std::{
    convert::Infallible,
    ffi::CString,
    fs::File,
    io::{self, Read, Write},
    os::{
        fd::{AsFd, OwnedFd},
        unix::ffi::OsStrExt,
    },
    path::Path,
    time::{Duration, Instant},
};

use nix::{
    errno::Errno,
    fcntl::{FcntlArg, OFlag, fcntl},
    libc,
    poll::{PollFd, PollFlags, PollTimeout, poll},
    unistd::{chdir, execve, pipe2},
};
use oci_spec::runtime::{Hook, State};

use crate::{
    error::{StartError, Step},
    signal, sys,
};

/// Bytes at the end of a failing hook's output that are included in the error.
const TAIL: usize = 2048;
/// The default pipe capacity, pipe(7), so that one read drains the pipe.
const PIPE: usize = 64 << 10;
/// The shell's exit code for a program that cannot be run.
const EXIT_NOT_RUN: i32 = 127;

/// The working directory and environment of a stage's hooks, as hooks written for runc expect them.
#[derive(Clone, Copy, Debug, Default)]
pub struct HookEnv<'a> {
    /// The working directory. If unset or removed, the caller's is used.
    pub directory: Option<&'a Path>,
    /// The environment for hooks without `env`. If unset, the caller's is used.
    pub env: Option<&'a [String]>,
}

/// Runs the hooks of a stage in order, and stops at the first failure.
///
/// The process must have one thread.
pub fn run(hooks: &[Hook], stage: &str, state: &State, around: HookEnv<'_>) -> Result<(), StartError> {
    let text = serialize(hooks, stage, state)?;
    hooks.iter().try_for_each(|hook| run_one(hook, stage, &text, around))
}

/// Like [`run`], but continues after a failure, for stages that are too late to abort. Returns the errors for logging.
pub fn run_all(hooks: &[Hook], stage: &str, state: &State, around: HookEnv<'_>) -> Vec<StartError> {
    match serialize(hooks, stage, state) {
        Ok(text) => hooks.iter().filter_map(|hook| run_one(hook, stage, &text, around).err()).collect(),
        Err(error) => vec![error],
    }
}

fn serialize(hooks: &[Hook], stage: &str, state: &State) -> Result<Vec<u8>, StartError> {
    if hooks.is_empty() {
        return Ok(Vec::new());
    }
    serde_json::to_vec(state).step(|| format!("write the state for the {stage} hooks"))
}

fn run_one(hook: &Hook, stage: &str, state: &[u8], around: HookEnv<'_>) -> Result<(), StartError> {
    let what = || format!("run the {stage} hook {}", hook.path().display());
    let command = Command::of(hook, around).map_err(|reason| StartError::impossible(what(), reason))?;
    let stdin = filled_pipe(state).step(what)?;
    let (mut output, end) = Output::new().step(what)?;
    let pidfd = spawn(&command, stdin, end).step(what)?;
    let watched = watch(&pidfd, &mut output, command.timeout);
    // Never leave a hook running, whatever went wrong.
    if !matches!(watched, Ok(true)) {
        sys::pidfd_send_signal(&pidfd, libc::SIGKILL).step(what)?;
    }
    let how = sys::wait(&pidfd).step(what)?;
    let reason = match (watched.step(what)?, how) {
        (true, sys::WaitStatus::Code(0)) => return Ok(()),
        (true, sys::WaitStatus::Code(code)) => format!("it exited with code {code}"),
        (true, sys::WaitStatus::Signal(signal)) => format!("it was killed by signal {signal}"),
        (false, _) => {
            let timeout = command.timeout.unwrap_or_default();
            format!("it was killed because it took longer than its timeout of {timeout:?}")
        }
    };
    output.read_available().step(what)?;
    Err(StartError::Step { step: what(), error: reason + &output.error_suffix() })
}

/// A validated hook, as arguments for execve(2).
struct Command<'a> {
    path: CString,
    args: Vec<CString>,
    env: Vec<CString>,
    directory: Option<&'a Path>,
    timeout: Option<Duration>,
}

impl<'a> Command<'a> {
    fn of(hook: &Hook, around: HookEnv<'a>) -> Result<Self, &'static str> {
        if !hook.path().is_absolute() {
            return Err("its path must be absolute");
        }
        let c_string = |bytes: &[u8]| CString::new(bytes).map_err(|_| "it contains a NUL character");
        let c_strings =
            |texts: &[String]| texts.iter().map(|text| c_string(text.as_bytes())).collect::<Result<Vec<_>, _>>();
        let path = c_string(hook.path().as_os_str().as_bytes())?;
        let mut args = c_strings(hook.args().as_deref().unwrap_or_default())?;
        if args.is_empty() {
            args.push(path.clone());
        }
        let timeout = match hook.timeout() {
            None => None,
            Some(seconds) if seconds > 0 => Some(Duration::from_secs(seconds.unsigned_abs())),
            Some(_) => return Err("its timeout must be more than zero seconds"),
        };
        let env = match hook.env().as_deref().or(around.env) {
            Some(env) => c_strings(env)?,
            None => std::env::vars_os()
                .map(|(name, value)| c_string(&[name.as_bytes(), b"=", value.as_bytes()].concat()))
                .collect::<Result<_, _>>()?,
        };
        Ok(Self { path, args, env, directory: around.directory, timeout })
    }
}

/// Returns the read end of a pipe that holds all of `bytes`, followed by EOF. No further writes are needed, so it does
/// not matter whether the hook reads.
fn filled_pipe(bytes: &[u8]) -> io::Result<OwnedFd> {
    let (reader, writer) = pipe2(OFlag::O_CLOEXEC)?;
    let capacity = fcntl(&writer, FcntlArg::F_GETPIPE_SZ)?;
    if usize::try_from(capacity).is_ok_and(|capacity| capacity < bytes.len()) {
        let wanted = i32::try_from(bytes.len()).map_err(io::Error::other)?;
        fcntl(&writer, FcntlArg::F_SETPIPE_SZ(wanted))?;
    }
    File::from(writer).write_all(bytes)?;
    Ok(reader)
}

/// The pipe that receives a hook's output, and the tail of that output.
struct Output {
    /// `None` once all writers have closed the pipe.
    pipe: Option<File>,
    tail: Vec<u8>,
    buffer: Vec<u8>,
}

impl Output {
    fn new() -> io::Result<(Self, OwnedFd)> {
        let (reader, writer) = pipe2(OFlag::O_CLOEXEC)?;
        // Non-blocking, because a process that the hook leaves running may hold the pipe open forever.
        fcntl(&reader, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        Ok((Self { pipe: Some(reader.into()), tail: Vec::new(), buffer: vec![0; PIPE] }, writer))
    }

    /// Reads the output that is currently available.
    fn read_available(&mut self) -> io::Result<()> {
        let Some(pipe) = &mut self.pipe else { return Ok(()) };
        match pipe.read(&mut self.buffer) {
            Ok(0) => self.pipe = None,
            Ok(length) => {
                self.tail.extend_from_slice(&self.buffer[..length]);
                self.tail.drain(..self.tail.len().saturating_sub(TAIL));
            }
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn error_suffix(&self) -> String {
        match String::from_utf8_lossy(&self.tail).trim() {
            "" => String::new(),
            words => format!("; output: {words}"),
        }
    }
}

/// Reads output until the process exits; returns `false` on timeout.
fn watch(pidfd: &OwnedFd, output: &mut Output, timeout: Option<Duration>) -> io::Result<bool> {
    // A timeout that overflows the clock is treated as none.
    let deadline = timeout.and_then(|timeout| Instant::now().checked_add(timeout));
    loop {
        let left = match deadline.map(|deadline| deadline.saturating_duration_since(Instant::now())) {
            None => PollTimeout::NONE,
            Some(Duration::ZERO) => return Ok(false),
            Some(left) => PollTimeout::try_from(left).unwrap_or(PollTimeout::MAX),
        };
        let mut polled = vec![PollFd::new(pidfd.as_fd(), PollFlags::POLLIN)];
        polled.extend(output.pipe.as_ref().map(|pipe| PollFd::new(pipe.as_fd(), PollFlags::POLLIN)));
        match poll(&mut polled, left) {
            Ok(_) => {}
            Err(Errno::EINTR) => continue,
            Err(error) => return Err(error.into()),
        }
        let ready: Vec<bool> = polled.iter().map(|polled| polled.any() == Some(true)).collect();
        if ready.get(1) == Some(&true) {
            output.read_available()?;
        }
        if ready[0] {
            return Ok(true);
        }
    }
}

fn spawn(command: &Command<'_>, stdin: OwnedFd, output: OwnedFd) -> io::Result<OwnedFd> {
    // SAFETY: the caller's process has one thread.
    match unsafe { sys::fork() }? {
        sys::Forked::Parent { pidfd, .. } => Ok(pidfd),
        sys::Forked::Child => {
            let Err(error) = exec(command, stdin, output);
            // The parent reads this as the hook's output. If the write fails, there is nowhere else to report it.
            let _ = writeln!(io::stderr(), "it cannot be executed: {error}");
            // SAFETY: exits without running the parent's exit handlers.
            unsafe { libc::_exit(EXIT_NOT_RUN) }
        }
    }
}

/// The parent's `main` ensures that the standard streams are open, so the pipes have other descriptor numbers.
fn exec(command: &Command<'_>, stdin: OwnedFd, output: OwnedFd) -> io::Result<Infallible> {
    sys::place_at(&stdin, libc::STDIN_FILENO)?;
    sys::place_at(&output, libc::STDOUT_FILENO)?;
    sys::place_at(&output, libc::STDERR_FILENO)?;
    sys::close_on_exec_from(libc::STDERR_FILENO as libc::c_uint + 1)?;
    signal::reset()?;
    match command.directory.map_or(Ok(()), chdir) {
        // A bundle may be removed before its container is.
        Ok(()) | Err(Errno::ENOENT) => {}
        Err(error) => return Err(error.into()),
    }
    execve(&command.path, &command.args, &command.env).map_err(io::Error::from)
}

#[cfg(test)]
mod tests;
