//! One proxy process, as its supervisor sees it. It is running as long as its control socket accepts connections.

use std::{
    ffi::OsString,
    fs::{self, File},
    io::{self, Read},
    os::{
        fd::{AsFd, AsRawFd, FromRawFd, OwnedFd, RawFd},
        unix::fs::OpenOptionsExt,
    },
    path::{Path, PathBuf},
    process::Stdio,
    ptr,
    sync::Arc,
    time::Duration,
};

use nix::{
    errno::Errno,
    libc,
    poll::{PollFd, PollFlags, PollTimeout, poll},
};
use tokio::{
    io::{AsyncReadExt, Interest, unix::AsyncFd},
    net::UnixStream,
    process::Command,
    time::timeout,
};
use tracing::warn;

use super::{ProxyError, listeners::Listeners};
use crate::{
    control::{self, FileId, Request, Response, SOCKET_EXTENSION},
    table::{Certificates, Table},
};

/// The latest process's standard error: why it did not start, or its panic.
const STDERR: &str = "stderr";
/// Timeout for starting or killing a process.
const DEADLINE: Duration = Duration::from_secs(10);
/// A process hangs if two calls in a row take this long. One can time out because the agent itself was suspended.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(super) struct Process {
    pub(super) pid: i32,
    pub(super) program: Option<FileId>,
    pidfd: Arc<AsyncFd<OwnedFd>>,
    directory: PathBuf,
    acknowledged: Acknowledged,
    warnings: Vec<String>,
}

/// What the process is known to have. A call that fails or is cancelled leaves this empty.
#[derive(Debug, Default)]
struct Acknowledged {
    table: Option<Arc<Table>>,
    certificates: Option<Arc<Certificates>>,
    listeners: Option<u64>,
}

impl Process {
    pub(super) async fn start(command: &[OsString], directory: &Path) -> Result<Self, ProxyError> {
        let [program, arguments @ ..] = command else { return Err(ProxyError::Start("it has no command".into())) };
        let path = directory.join(STDERR);
        let stderr = File::options().create(true).write(true).truncate(true).mode(0o600).open(&path);
        let mut child = Command::new(program)
            .args(arguments)
            .arg(directory)
            .env_clear()
            // Use a separate process group, so that terminal signals for the agent do not reach the proxy.
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(stderr.map_err(ProxyError::file("create", &path))?)
            .spawn()
            .map_err(ProxyError::file("run", Path::new(program)))?;
        let (pid, stdout) = (child.id().unwrap_or_default().cast_signed(), child.stdout.take());
        let ready = async {
            // The process closes its standard output when its control socket is ready.
            if let Some(stdout) = stdout {
                stdout.take(4096).read_to_end(&mut Vec::new()).await?;
            }
            Self::find(directory, pid).await
        };
        let problem = match timeout(DEADLINE, ready).await {
            Ok(Ok(Some(process))) => return Ok(process),
            Ok(Ok(None)) => "it has exited".to_owned(),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("it was not ready after {DEADLINE:?}"),
        };
        child.start_kill().map_err(|source| ProxyError::Stop { pid, source })?;
        Err(ProxyError::Start(last_output(directory).unwrap_or(problem)))
    }

    /// All processes that have a socket in the directory. Deletes the sockets of those that have exited.
    pub(super) async fn find_all(directory: &Path) -> Result<Vec<Self>, ProxyError> {
        let entries = match fs::read_dir(directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(ProxyError::file("read", directory))?,
        };
        let mut found = Vec::new();
        for entry in entries {
            let path = entry.map_err(ProxyError::file("read", directory))?.path();
            if path.extension().is_some_and(|extension| extension == SOCKET_EXTENSION)
                && let Some(pid) = path.file_stem().and_then(|stem| stem.to_str()?.parse().ok())
            {
                match Self::find(directory, pid).await.map_err(|source| ProxyError::Control { pid, source })? {
                    Some(process) => found.push(process),
                    None => remove_socket(directory, pid)?,
                }
            }
        }
        Ok(found)
    }

    async fn find(directory: &Path, pid: i32) -> io::Result<Option<Self>> {
        // SAFETY: the arguments are plain integers.
        let pidfd = match Errno::result(unsafe { libc::syscall(libc::SYS_pidfd_open, pid, 0) }) {
            // SAFETY: the kernel has just created this descriptor, and nothing else owns it.
            Ok(raw) => unsafe { OwnedFd::from_raw_fd(raw as RawFd) },
            // The last two mean that a thread has reused the PID.
            Err(Errno::ESRCH | Errno::EINVAL | Errno::ENOENT) => return Ok(None),
            Err(errno) => return Err(errno.into()),
        };
        // If the socket is open after that, the PID was not reused. A process that hangs may have a full backlog.
        match connect(directory, pid).await {
            Err(error) if matches!(error.kind(), io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound) => {
                return Ok(None);
            }
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
            _ => {}
        }
        Ok(Some(Self {
            pid,
            program: None,
            // SAFETY: an `OwnedFd` keeps its descriptor until it is dropped.
            pidfd: Arc::new(unsafe { AsyncFd::register_with_interest(pidfd, Interest::READABLE) }?),
            directory: directory.to_owned(),
            acknowledged: Acknowledged::default(),
            warnings: Vec::new(),
        }))
    }

    /// Sends what the process lacks. If that is nothing, the call only checks that it responds.
    pub(super) async fn configure(
        &mut self,
        table: &Arc<Table>,
        certificates: &Arc<Certificates>,
        listeners: &Listeners,
    ) -> Result<(), ProxyError> {
        let known = std::mem::take(&mut self.acknowledged);
        let mut request = Request {
            table: unless_known(table, known.table.as_ref()),
            certificates: unless_known(certificates, known.certificates.as_ref()),
            program: self.program,
            ..Request::default()
        };
        let mut sockets = Vec::new();
        if known.listeners != Some(listeners.version()) {
            request.listeners = Some(listeners.iter().map(|listener| listener.info).collect());
            sockets.extend(listeners.iter().map(|listener| listener.socket.as_raw_fd()));
        }
        self.warnings = self.call(&request, &sockets).await?.0.warnings;
        self.acknowledged = Acknowledged {
            table: Some(table.clone()),
            certificates: Some(certificates.clone()),
            listeners: Some(listeners.version()),
        };
        Ok(())
    }

    pub(super) async fn drain(&mut self, table: &Arc<Table>) -> Result<(), ProxyError> {
        let known = std::mem::take(&mut self.acknowledged);
        let request = Request { table: unless_known(table, known.table.as_ref()), drain: true, ..Request::default() };
        if !self.has_exited() {
            self.call(&request, &[]).await?;
        }
        self.acknowledged = Acknowledged { table: Some(table.clone()), ..Acknowledged::default() };
        Ok(())
    }

    pub(super) async fn call(
        &self,
        request: &Request,
        sockets: &[RawFd],
    ) -> Result<(Response, Vec<OwnedFd>), ProxyError> {
        let attempt = || async {
            let mut stream = connect(&self.directory, self.pid).await?;
            control::send(&mut stream, request, sockets).await?;
            control::receive(&mut stream).await
        };
        let result = match timeout(CALL_TIMEOUT, attempt()).await {
            Ok(result) => result,
            Err(_) => timeout(CALL_TIMEOUT, attempt()).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())),
        };
        result.map_err(|source| ProxyError::Control { pid: self.pid, source })
    }

    /// Kills the process after a failed call. Returns that error instead if the agent's own resources have caused it.
    pub(super) async fn discard(&self, error: ProxyError) -> Result<(), ProxyError> {
        if let ProxyError::Control { source, .. } = &error
            && matches!(source.raw_os_error(), Some(libc::EMFILE | libc::ENFILE | libc::ENOMEM | libc::ENOBUFS))
        {
            return Err(error);
        }
        warn!(%error, output = last_output(&self.directory), "the HTTP proxy has exited or hangs");
        self.kill().await
    }

    /// Returns when the process has exited.
    pub(super) async fn kill(&self) -> Result<(), ProxyError> {
        let (pidfd, no_info) = (self.pidfd.as_raw_fd(), ptr::null::<libc::siginfo_t>());
        // SAFETY: the descriptor is open, and the signal's information may be null.
        match Errno::result(unsafe { libc::syscall(libc::SYS_pidfd_send_signal, pidfd, libc::SIGKILL, no_info, 0) }) {
            Ok(_) | Err(Errno::ESRCH) => {}
            Err(errno) => return Err(ProxyError::Stop { pid: self.pid, source: errno.into() }),
        }
        let exited = timeout(DEADLINE, self.exited()).await;
        exited.map_err(|elapsed| ProxyError::Stop { pid: self.pid, source: elapsed.into() })?;
        self.remove_socket()
    }

    pub(super) fn remove_socket(&self) -> Result<(), ProxyError> {
        remove_socket(&self.directory, self.pid)
    }

    pub(super) fn has_exited(&self) -> bool {
        poll(&mut [PollFd::new(self.pidfd.as_fd(), PollFlags::POLLIN)], PollTimeout::ZERO) == Ok(1)
    }

    pub(super) fn exited(&self) -> impl Future<Output = ()> + use<> {
        let pidfd = self.pidfd.clone();
        // Waiting fails only while the runtime shuts down.
        async move { drop(pidfd.readable().await) }
    }

    pub(super) fn warnings(&self) -> &[String] {
        &self.warnings
    }
}

fn unless_known<T>(value: &Arc<T>, known: Option<&Arc<T>>) -> Option<Arc<T>> {
    (!known.is_some_and(|known| Arc::ptr_eq(known, value))).then(|| value.clone())
}

async fn connect(directory: &Path, pid: i32) -> io::Result<UnixStream> {
    // The directory's own path may be too long for a socket address.
    let directory = File::open(directory)?;
    UnixStream::connect(format!("/proc/self/fd/{}/{pid}.{SOCKET_EXTENSION}", directory.as_raw_fd())).await
}

fn remove_socket(directory: &Path, pid: i32) -> Result<(), ProxyError> {
    let path = directory.join(format!("{pid}.{SOCKET_EXTENSION}"));
    match fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(ProxyError::file("remove", &path)(error)),
        _ => Ok(()),
    }
}

fn last_output(directory: &Path) -> Option<String> {
    let mut output = Vec::new();
    File::open(directory.join(STDERR)).ok()?.take(4096).read_to_end(&mut output).ok()?;
    (!output.is_empty()).then(|| String::from_utf8_lossy(&output).trim().to_owned())
}
