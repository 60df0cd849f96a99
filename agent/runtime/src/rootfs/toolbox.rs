//! Provides the host's programs for debugging a container, which may have none of its own.
//!
//! A dynamically linked program finds its interpreter and libraries by absolute path, so it needs the host's `/usr`,
//! `/bin`, `/lib` and so on. But the user expects `cat /etc/passwd` to show the container's file. So the process gets a
//! third, private root that combines both:
//!
//! ```text
//! /usr /bin /sbin /lib*       the host's programs and libraries, read-only
//! /etc /proc /app ...         everything else at the top of the container's root, with all that is mounted there
//! /container                  the container's whole root, where its own /usr is too
//! ```
//!
//! The root is built in a separate mount namespace, by a process that the container cannot see yet, because it is not
//! in the container's pid namespace.
//!
//! Guarantees: only these host directories are exposed, without their submounts (so not /etc, /var, /run or /root). No
//! capability allows writing to them: they are exposed through an overlay without an upper layer, so even a writable
//! remount reaches no host file. Nothing is created, mounted or changed in the container. No container path is
//! followed: top-level entries are opened by descriptor, without following symlinks.
//!
//! During a session, container processes that may ptrace its processes can see the host's programs through them.
//! Entries added to the top of the container's root later appear only below /container.

use std::{
    ffi::{OsStr, OsString},
    fs::{self, File},
    io,
    os::fd::{AsFd, AsRawFd, OwnedFd},
    path::{Path, PathBuf},
};

use nix::{
    errno::Errno,
    fcntl::{OFlag, OpenHow, ResolveFlag, open, openat, openat2, readlinkat},
    mount::{MsFlags, mount},
    sched::{CloneFlags, unshare},
    sys::stat::{Mode, SFlag, mkdirat},
    unistd::symlinkat,
};

use super::{pivot_root, root::file_type};
use crate::{
    error::{StartError, Step},
    sys::{self, FsContext, MountChange},
};

/// The directories with programs and libraries, on hosts with and without a merged /usr.
const PLACES: [&str; 7] = ["usr", "bin", "sbin", "lib", "lib32", "lib64", "libx32"];
/// Possible paths of the shell.
const SHELLS: [&str; 2] = ["/usr/bin/sh", "/bin/sh"];
/// The mount point of the container's root.
const CONTAINER: &str = "container";
/// Maximum number of top-level entries of the container's root that are exposed.
const MAX_ENTRIES: usize = 1000;
/// The search path for the host's programs.
pub const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

#[derive(Debug)]
enum Place {
    /// A symlink, such as `bin` on a host where it points to `usr/bin`.
    Link(PathBuf),
    /// A detached mount.
    Directory(OwnedFd),
}

/// The host's program directories, opened on the host for use in a container.
#[derive(Debug)]
pub struct Toolbox(Vec<(&'static str, Place)>);

impl Toolbox {
    /// Call this on the host. `empty` is an empty directory, because an overlay needs two layers.
    pub fn of_host(empty: &Path) -> Result<Self, StartError> {
        if !SHELLS.iter().any(|shell| Path::new(shell).exists()) {
            let places = SHELLS.join(" nor ");
            let reason = format!("this node has neither {places}: install a shell there");
            return Err(StartError::impossible("debugging the container with the node's own programs", reason));
        }
        let mut places = Vec::new();
        for name in PLACES {
            let path = Path::new("/").join(name);
            let step = || format!("open {} of the host", path.display());
            match fs::symlink_metadata(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Ok(found) if found.is_symlink() => {
                    places.push((name, Place::Link(fs::read_link(&path).step(step)?)));
                }
                Ok(found) if found.is_dir() => {
                    let shown = read_only(&path, empty).step(|| format!("mount {} of the host", path.display()))?;
                    places.push((name, Place::Directory(shown)));
                }
                found => _ = found.step(step)?,
            }
        }
        Ok(Self(places))
    }

    /// Gives the calling process the root described above. It must be in the container's mount namespace, or in its own
    /// with the container's root.
    pub(crate) fn enter(self) -> Result<(), StartError> {
        let step = || "create a root with the host's programs".to_owned();
        unshare(CloneFlags::CLONE_NEWNS).step(|| "leave the container's mount namespace".to_owned())?;
        // Later mounts must not propagate to other namespaces.
        mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>).step(step)?;
        let flags = OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
        let container = open("/", flags, Mode::empty()).step(step)?;
        let tmpfs = FsContext::open("tmpfs").step(step)?;
        tmpfs.set("mode", "755").step(step)?;
        let root = tmpfs.mount(sys::MOUNT_ATTR_NOSUID | sys::MOUNT_ATTR_NODEV).step(step)?;
        // Attach the new root before mounting on it: older kernels cannot mount on a detached mount. Clone the
        // container's entries first, or the clones would include the new root.
        let entries = entries(&container).step(|| "read the top of the container's root".to_owned())?;
        let whole = sys::clone_tree_of(container.as_fd()).step(step)?;
        sys::attach_mount(&root, &container).step(step)?;
        for (name, place) in self.0 {
            let step = || format!("mount /{name} of the host");
            match place {
                Place::Link(to) => symlinkat(&to, &root, name).step(step)?,
                Place::Directory(mount) => attach_directory(&root, OsStr::new(name), mount).step(step)?,
            }
        }
        attach_directory(&root, OsStr::new(CONTAINER), whole).step(step)?;
        for (name, entry) in entries {
            match show(&root, &name, entry) {
                // Removed since it was cloned: only an empty mount point remains.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                shown => shown.step(|| format!("mount {:?} of the container", Path::new("/").join(&name)))?,
            }
        }
        sys::change_mount(&root, MountChange { set: sys::MOUNT_ATTR_RDONLY, ..MountChange::default() }, false)
            .step(step)?;
        pivot_root::pivot(&root)
    }
}

/// A host directory as a read-only overlay.
fn read_only(path: &Path, empty: &Path) -> io::Result<OwnedFd> {
    let (top, empty) = (File::open(path)?, File::open(empty)?);
    let context = FsContext::open("overlay")?;
    let layers = format!("/proc/self/fd/{}:/proc/self/fd/{}", top.as_raw_fd(), empty.as_raw_fd());
    let mounted = context
        .set("lowerdir", &layers)
        .and_then(|()| context.mount(sys::MOUNT_ATTR_RDONLY | sys::MOUNT_ATTR_NOSUID | sys::MOUNT_ATTR_NODEV));
    mounted.map_err(|error| match context.messages() {
        output if output.is_empty() => error,
        output => io::Error::new(error.kind(), format!("{error}: {output}")),
    })
}

/// A top-level entry of the container's root, except those that the host's directories replace.
enum Entry {
    Link(OsString),
    /// A detached mount, and whether it is a directory.
    Mount(OwnedFd, bool),
}

fn entries(container: &OwnedFd) -> io::Result<Vec<(OsString, Entry)>> {
    let mut found = Vec::new();
    let names = fs::read_dir("/")?.filter_map(|entry| entry.ok().map(|entry| entry.file_name()));
    let ours = |name: &OsString| name == CONTAINER || PLACES.iter().any(|place| name == place);
    for name in names.filter(|name| !ours(name)).take(MAX_ENTRIES) {
        match entry(container, &name) {
            Ok(entry) => found.push((name, entry)),
            // Removed or replaced meanwhile; it is still available below /container.
            Err(Errno::ENOENT | Errno::ELOOP | Errno::EINVAL) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(found)
}

fn entry(container: &OwnedFd, name: &OsStr) -> Result<Entry, Errno> {
    let how = OpenHow::new()
        .flags(OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_MAGICLINKS);
    let opened = openat2(container, name, how)?;
    let kind = file_type(&opened).map_err(errno)?;
    if kind == SFlag::S_IFLNK {
        return readlinkat(&opened, "").map(Entry::Link);
    }
    let copy = sys::clone_tree_of(opened.as_fd()).map_err(errno)?;
    Ok(Entry::Mount(copy, kind == SFlag::S_IFDIR))
}

fn errno(error: io::Error) -> Errno {
    Errno::from_raw(error.raw_os_error().unwrap_or(nix::libc::EIO))
}

fn show(root: &OwnedFd, name: &OsStr, entry: Entry) -> io::Result<()> {
    match entry {
        Entry::Link(to) => Ok(symlinkat(to.as_os_str(), root, name)?),
        Entry::Mount(mount, true) => attach_directory(root, name, mount),
        Entry::Mount(mount, false) => {
            let flags = OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_WRONLY | OFlag::O_CLOEXEC;
            let target = openat(root, name, flags, Mode::empty())?;
            sys::attach_mount(mount, target)
        }
    }
}

fn attach_directory(root: &OwnedFd, name: &OsStr, mount: OwnedFd) -> io::Result<()> {
    mkdirat(root, name, Mode::from_bits_truncate(0o755))?;
    let target = openat(root, name, OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC, Mode::empty())?;
    sys::attach_mount(mount, target)
}
