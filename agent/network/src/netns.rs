//! Named network namespaces: files on which a namespace is bind-mounted, as ip-netns(8) does it.
//!
//! A namespace is created, and a socket in it opened, on a dedicated short-lived thread, so that the tokio threads stay
//! in the process's namespace. Its sysctls are set before it is bind-mounted, so a named namespace is always complete.

use std::{
    fs::{self, File, OpenOptions},
    io,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    thread,
};

use nix::{
    errno::Errno,
    mount::{MntFlags, MsFlags, mount, umount2},
    sched::{CloneFlags, setns, unshare},
    sys::statfs::{NSFS_MAGIC, fstatfs},
};
use tokio::{runtime::Handle, sync::oneshot};

use super::netlink::Netlink;

/// A small stack suffices: the thread makes only a few syscalls.
const THREAD_STACK: usize = 128 * 1024;

#[derive(Debug)]
pub(super) struct Netns {
    pub(super) file: File,
    /// A netlink socket in this namespace.
    pub(super) netlink: Netlink,
    /// The namespace was created by this call, so it is empty.
    pub(super) is_new: bool,
}

/// The sysctls of a new namespace, relative to `/proc/sys/net/`.
pub(super) type Settings = &'static [(&'static str, &'static str)];

/// Sysctls for a container on the bridge. As in Docker, non-root processes may ping and listen on ports below 1024,
/// because the ports are the container's own. Only loopback has IPv6, because nothing would route it.
pub(super) const ON_BRIDGE: Settings = &[
    ("ipv4/ip_unprivileged_port_start", "0"),
    ("ipv4/ping_group_range", "0 2147483647"),
    ("ipv6/conf/all/disable_ipv6", "1"),
    ("ipv6/conf/default/disable_ipv6", "1"),
    ("ipv6/conf/lo/disable_ipv6", "0"),
];

/// Sysctls for a container behind the router. `route_localnet` lets packets for 127.0.0.11 leave the container. On a
/// bridge it would expose the container's loopback to its neighbours, but here it has none.
pub(super) const ON_NETWORKS: Settings = &[
    ("ipv4/ip_unprivileged_port_start", "0"),
    ("ipv4/ping_group_range", "0 2147483647"),
    ("ipv4/conf/all/route_localnet", "1"),
    ("ipv6/conf/all/disable_ipv6", "1"),
    ("ipv6/conf/default/disable_ipv6", "1"),
    ("ipv6/conf/lo/disable_ipv6", "0"),
];

/// Opens the named namespace, or creates it with these sysctls.
pub(super) async fn open_or_create(path: PathBuf, settings: Settings) -> io::Result<Netns> {
    let runtime = Handle::current();
    let (answer, result) = oneshot::channel();
    thread::Builder::new().name("netns".to_owned()).stack_size(THREAD_STACK).spawn(move || {
        let _context = runtime.enter();
        // The caller may have been cancelled. The namespace has a name, so it can be found again.
        drop(answer.send(open_or_create_here(&path, settings)));
    })?;
    result.await.map_err(|_| io::Error::other("the thread that creates the network namespace exited early"))?
}

/// Leaves the calling thread in the namespace.
fn open_or_create_here(path: &Path, settings: Settings) -> io::Result<Netns> {
    let (file, is_new) = match enter(path)? {
        Some(file) => (file, false),
        None => (create(path, settings)?, true),
    };
    Ok(Netns { file, netlink: Netlink::open()?, is_new })
}

fn enter(path: &Path) -> io::Result<Option<File>> {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    if fstatfs(&file)?.filesystem_type() != NSFS_MAGIC {
        return Ok(None);
    }
    setns(&file, CloneFlags::CLONE_NEWNET)?;
    Ok(Some(file))
}

fn create(path: &Path, settings: Settings) -> io::Result<File> {
    OpenOptions::new().write(true).create(true).truncate(false).mode(0o400).open(path)?;
    unshare(CloneFlags::CLONE_NEWNET)?;
    for (setting, value) in settings {
        match fs::write(Path::new("/proc/sys/net").join(setting), value) {
            // A kernel without IPv6.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            result => result?,
        }
    }
    mount(Some("/proc/thread-self/ns/net"), path, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
    File::open(path)
}

/// Runs `work` inside a namespace.
pub(super) fn within<T: Send>(netns: &File, work: impl FnOnce() -> T + Send) -> io::Result<T> {
    thread::scope(|scope| {
        let inside = move || setns(netns, CloneFlags::CLONE_NEWNET).map(|()| work());
        let thread = thread::Builder::new().stack_size(THREAD_STACK).spawn_scoped(scope, inside)?;
        let result = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        Ok(result?)
    })
}

/// Removes the name; the namespace itself disappears with its last process and file descriptor. Succeeds if it does not
/// exist.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    loop {
        match umount2(path, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW) {
            Ok(()) => {}
            Err(Errno::EINVAL | Errno::ENOENT) => break,
            Err(error) => return Err(error.into()),
        }
    }
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// The names in a namespace directory, including those of half-created namespaces. Empty if the directory does not
/// exist.
pub(super) fn names(directory: &Path) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(directory) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let name = |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into_owned());
    entries.map(name).collect()
}
