//! The agent's control of the DNS server process. The server is running as long as its lock is held.

use std::{
    ffi::OsString,
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt,
    path::Path,
    process::Stdio,
    time::Duration,
};

use nix::{
    errno::Errno,
    fcntl::{FcntlArg, fcntl},
    libc::{F_UNLCK, F_WRLCK, SEEK_SET, SIGHUP, SIGTERM, flock},
};
use roster_runtime::sys::{pidfd_open, pidfd_send_signal, wait_readable};
use tokio::{io::AsyncReadExt, process::Command, time::timeout};

/// The router's network namespace file within the directory.
pub(crate) const NETNS: &str = "netns";
const LOCK: &str = "lock";
/// The server prints this when it is ready. Any other output is an error message.
pub(super) const READY: &str = "ready";

/// Timeout for starting or stopping the server.
const DEADLINE: Duration = Duration::from_secs(10);

/// Takes the lock for the life of the process, including across exec.
pub(super) fn lock(directory: &Path) -> io::Result<File> {
    let file = File::options().create(true).truncate(false).write(true).open(directory.join(LOCK))?;
    fcntl(&file, FcntlArg::F_SETLK(&record(F_WRLCK)))?;
    Ok(file)
}

/// The PID of the process that holds the lock.
pub(crate) fn holder(directory: &Path) -> io::Result<Option<u32>> {
    let file = match File::options().write(true).open(directory.join(LOCK)) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let mut found = record(F_WRLCK);
    fcntl(&file, FcntlArg::F_GETLK(&mut found))?;
    Ok((i32::from(found.l_type) != F_UNLCK).then_some(found.l_pid.unsigned_abs()))
}

fn record(kind: i32) -> flock {
    flock { l_type: kind as i16, l_whence: SEEK_SET as i16, l_start: 0, l_len: 0, l_pid: 0 }
}

/// Starts a server unless one is running. A server that runs a different binary than `command` is signalled to re-exec.
pub(crate) async fn ensure(command: &[OsString], directory: &Path) -> io::Result<()> {
    let [program, arguments @ ..] = command else { return Err(io::ErrorKind::NotFound.into()) };
    if let Some(pid) = holder(directory)? {
        if !runs(pid, Path::new(program))? {
            send(pid, SIGHUP)?;
        }
        return Ok(());
    }
    let mut server = Command::new(program)
        .args(arguments)
        .arg(directory)
        .current_dir(directory)
        // Use a separate process group, so that terminal signals for the agent do not reach the server.
        .process_group(0)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()?;
    let mut output = String::new();
    if let Some(stdout) = server.stdout.take() {
        timeout(DEADLINE, stdout.take(4096).read_to_string(&mut output)).await??;
    }
    match output.trim_end().ends_with(READY) {
        true => Ok(()),
        false => Err(io::Error::other(format!("the DNS server did not start: {}", output.trim()))),
    }
}

/// Whether the process runs `program`. After an upgrade, the path refers to a different file than the running one.
fn runs(pid: u32, program: &Path) -> io::Result<bool> {
    let identity = |path: &Path| fs::metadata(path).map(|file| (file.dev(), file.ino()));
    match identity(Path::new(&format!("/proc/{pid}/exe"))) {
        Ok(running) => Ok(running == identity(program)?),
        // The process has just exited; the next check notices that.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error),
    }
}

fn send(pid: u32, signal: i32) -> io::Result<()> {
    match pidfd_send_signal(pidfd_open(pid)?, signal) {
        Err(error) if error.raw_os_error() == Some(Errno::ESRCH as i32) => Ok(()),
        result => result,
    }
}

/// Stops the server, if there is one. Blocks until it has exited.
pub(crate) fn end(directory: &Path) -> io::Result<()> {
    let Some(pid) = holder(directory)? else { return Ok(()) };
    let process = match pidfd_open(pid) {
        Err(error) if error.raw_os_error() == Some(Errno::ESRCH as i32) => return Ok(()),
        process => process?,
    };
    // The server may have exited and its PID been reused.
    if holder(directory)? != Some(pid) {
        return Ok(());
    }
    pidfd_send_signal(&process, SIGTERM)?;
    match wait_readable(&process, DEADLINE)? {
        true => Ok(()),
        false => Err(io::Error::new(io::ErrorKind::TimedOut, "the DNS server did not exit in time")),
    }
}
