//! Network namespaces. One that is not [pinned](Netns::pin) exists only while a file descriptor or a process holds it,
//! so it cannot leak. A pinned one can be opened by other processes and stays until its file is unmounted.

use std::{
    fs::{self, File},
    io,
    os::{
        fd::{AsFd, AsRawFd},
        unix::{fs::MetadataExt, process::CommandExt},
    },
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
};

use nix::{
    errno::Errno,
    mount::{MntFlags, MsFlags, mount, umount2},
    sched::{CloneFlags, setns, unshare},
};

#[derive(Clone, Debug)]
pub struct Netns(Arc<File>);

impl Netns {
    /// A new namespace in which only the loopback interface is up.
    pub fn new() -> io::Result<Self> {
        Self::make(|| File::open("/proc/thread-self/ns/net"))
    }

    /// A new namespace that stays until [`unpin`]. Creates the file at `path`.
    pub fn pin(path: &Path) -> io::Result<Self> {
        File::create(path)?;
        let target = path.to_owned();
        Self::make(move || {
            let own = Some("/proc/thread-self/ns/net");
            mount(own, &target, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
            File::open(&target)
        })
    }

    /// Opens the namespace that is pinned at `path`. `None` if there is none.
    pub fn open(path: &Path) -> io::Result<Option<Self>> {
        match File::open(path) {
            // An unmounted namespace leaves an empty file behind.
            Ok(file) if file.metadata()?.dev() != path.parent().map_or(Ok(0), device)? => Ok(Some(Self(file.into()))),
            Ok(_) => Ok(None),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The network namespace of a process.
    pub fn of(pid: u32) -> io::Result<Self> {
        File::open(format!("/proc/{pid}/ns/net")).map(|file| Self(file.into()))
    }

    /// A path by which another program can open the namespace while this process runs.
    pub fn path(&self) -> PathBuf {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd()).into()
    }

    fn make(open: impl FnOnce() -> io::Result<File> + Send + 'static) -> io::Result<Self> {
        // Use a separate thread, because the caller's namespace must not change.
        let file = std::thread::spawn(move || {
            unshare(CloneFlags::CLONE_NEWNET)?;
            open()
        })
        .join()
        .map_err(|_| io::Error::other("the thread that makes the namespace panicked"))??;
        let netns = Self(Arc::new(file));
        let status = netns.command("ip").args(["link", "set", "lo", "up"]).status()?;
        if !status.success() {
            return Err(io::Error::other(format!("ip link set lo up: {status}")));
        }
        Ok(netns)
    }

    /// Builds a command that runs inside the namespace.
    pub fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let file = self.0.clone();
        let mut command = Command::new(program);
        // SAFETY: between fork and exec only setns(2) is called, which is async-signal-safe and allocates nothing.
        unsafe {
            command.pre_exec(move || setns(file.as_fd(), CloneFlags::CLONE_NEWNET).map_err(io::Error::from));
        }
        command
    }

    /// Moves the calling thread into the namespace permanently.
    pub fn enter(&self) -> io::Result<()> {
        setns(self.0.as_fd(), CloneFlags::CLONE_NEWNET).map_err(io::Error::from)
    }

    /// Runs `work` inside the namespace, on a separate thread.
    pub fn within<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        std::thread::scope(|scope| {
            let thread = scope.spawn(|| self.enter().map(|()| work()));
            let result = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            result.unwrap_or_else(|error| panic!("cannot enter a network namespace: {error}"))
        })
    }

    /// Whether a process is in this namespace. False if it has exited.
    pub fn holds(&self, pid: u32) -> bool {
        let theirs = fs::metadata(format!("/proc/{pid}/ns/net"));
        let ours = self.0.metadata();
        matches!((ours, theirs), (Ok(a), Ok(b)) if (a.dev(), a.ino()) == (b.dev(), b.ino()))
    }

    /// Fetches a URL from inside the namespace and returns the response body.
    pub fn get(&self, url: &str) -> Result<String, String> {
        let output = self
            .command("curl")
            .args(["--silent", "--show-error", "--fail", "--max-time", "5", url])
            .output()
            .map_err(|error| format!("cannot run curl: {error}"))?;
        if output.status.success() {
            Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
        } else {
            Err(format!("GET {url}: {}", String::from_utf8_lossy(&output.stderr).trim()))
        }
    }
}

fn device(path: &Path) -> io::Result<u64> {
    Ok(fs::metadata(path)?.dev())
}

/// Unmounts a pinned namespace and removes its file. It is no error if neither exists.
pub fn unpin(path: &Path) -> io::Result<()> {
    match umount2(path, MntFlags::MNT_DETACH) {
        Ok(()) | Err(Errno::EINVAL | Errno::ENOENT) => {}
        Err(error) => return Err(error.into()),
    }
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
