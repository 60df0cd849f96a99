//! Sharing namespaces with another service's container (the "partner").

use std::{
    fmt,
    fs::File,
    io,
    os::fd::{AsFd, AsRawFd, OwnedFd},
    path::{Path, PathBuf},
    str::FromStr,
};

use nix::{
    fcntl::{OFlag, OpenHow, ResolveFlag, openat2},
    mount::MsFlags,
    sched::{CloneFlags, setns},
    unistd::{chroot, fchdir},
};
use oci_spec::runtime::{LinuxNamespaceType, Spec};
use roster_runtime::{
    error::{StartError, Step},
    identity::Identity,
    rootfs::Sources,
    sys,
};

use crate::record::BundleDir;

/// The other container, and which of its namespaces are shared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Partner {
    /// The other container's init process.
    pub init: Identity,
    pub ipc: bool,
    pub pid: bool,
    pub network: bool,
}

/// POSIX shared memory consists of files, which the IPC namespace does not cover.
const SHARED_MEMORY: &str = "/dev/shm";

/// The container's spec, with the partner's namespaces and shared memory instead of new ones.
pub(crate) struct Shared {
    pub(crate) spec: Spec,
    /// For each mount of the spec, its source if that is already open.
    pub(crate) mounts: Vec<Option<OwnedFd>>,
    /// The namespaces, which the spec refers to through these file descriptors.
    pub(crate) namespaces: Vec<File>,
}

impl Partner {
    /// Also true while its init is exiting, which waits for other containers' processes in its pid namespace.
    pub fn is_gone(self) -> bool {
        !self.init.is_running() || self.init.is_exiting()
    }

    /// Checks the process after opening: if the pid had been reused, the start time would differ.
    fn open(self, typ: LinuxNamespaceType) -> Result<File, StartError> {
        let path = format!("/proc/{}/ns/{typ}", self.init.pid);
        let file = File::open(&path).step(|| format!("open the shared {typ} namespace {path}"))?;
        if self.is_gone() {
            let error = io::Error::from_raw_os_error(nix::libc::ESRCH);
            return Err(error).step(|| format!("share the {typ} namespace of a container that has exited"));
        }
        Ok(file)
    }

    /// Clones the partner's `/dev/shm` mount, which is possible only from inside its mount namespace.
    fn memory(self) -> Result<OwnedFd, StartError> {
        let step = || format!("share {SHARED_MEMORY} with the other container");
        let open = |path| File::open(path).step(step);
        let (ours, root, cwd) = (open("/proc/self/ns/mnt")?, open("/")?, open(".")?);
        let theirs = self.open(LinuxNamespaceType::Mount)?;
        setns(&theirs, CloneFlags::CLONE_NEWNS).step(step)?;
        let copy = copy_of_memory();
        // setns moves this process to the namespace's root, so restore the root and the working directory.
        let back = setns(&ours, CloneFlags::CLONE_NEWNS).and_then(|()| fchdir(&root)).and_then(|()| chroot("."));
        back.and_then(|()| fchdir(&cwd)).step(|| "leave the other container's mount namespace".to_owned())?;
        copy.step(step)
    }
}

/// Clones `/dev/shm`. Symlinks in the path cannot escape the current root.
fn copy_of_memory() -> io::Result<OwnedFd> {
    let root = File::open("/")?;
    let how = OpenHow::new()
        .flags(OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_MAGICLINKS);
    let memory = sys::clone_mount_of(openat2(&root, SHARED_MEMORY, how)?.as_fd())?;
    // Private, so that later submounts do not propagate.
    sys::set_mount_attributes(&memory, 0, MsFlags::MS_PRIVATE.bits(), false)?;
    Ok(memory)
}

impl Shared {
    /// Children forked afterwards are in the shared pid namespace; the container enters the other namespaces itself.
    pub(crate) fn with(partner: Partner, bundle: &BundleDir) -> Result<Self, StartError> {
        let mut spec = bundle.spec()?;
        let mut mounts = Sources::mapped(&spec, &bundle.0)?;
        let mut namespaces = Vec::new();
        let mut join = |typ| {
            let file = partner.open(typ)?;
            let known = spec.linux_mut().as_mut().and_then(|linux| linux.namespaces_mut().as_mut());
            for namespace in known.into_iter().flatten().filter(|namespace| namespace.typ() == typ) {
                namespace.set_path(Some(PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()))));
            }
            namespaces.push(file);
            Ok(())
        };
        if partner.ipc {
            join(LinuxNamespaceType::Ipc)?;
        }
        if partner.network {
            join(LinuxNamespaceType::Network)?;
        }
        // Must be last: the code below uses `namespaces.last()`.
        if partner.pid {
            join(LinuxNamespaceType::Pid)?;
        }
        if partner.ipc {
            let mut wanted = spec.mounts_mut().iter_mut().flatten().zip(&mut mounts);
            if let Some((mount, opened)) = wanted.find(|(mount, _)| mount.destination() == Path::new(SHARED_MEMORY)) {
                let options = ["bind", "nosuid", "noexec", "nodev", "rprivate"].map(str::to_owned).to_vec();
                mount
                    .set_typ(Some("bind".to_owned()))
                    .set_source(Some(SHARED_MEMORY.into()))
                    .set_options(Some(options));
                *opened = Some(partner.memory()?);
            }
        }
        if let Some(pids) = namespaces.last().filter(|_| partner.pid) {
            setns(pids, CloneFlags::CLONE_NEWPID).step(|| "enter the shared pid namespace".to_owned())?;
        }
        Ok(Self { spec, mounts, namespaces })
    }
}

const IPC: &str = "ipc";
const PID: &str = "pid";
const NETWORK: &str = "network";

/// The format in which the agent passes it to the shim: `PID:START:ipc,pid`.
impl fmt::Display for Partner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shared = [(self.ipc, IPC), (self.pid, PID), (self.network, NETWORK)];
        let shared: Vec<&str> = shared.into_iter().filter_map(|(is_shared, name)| is_shared.then_some(name)).collect();
        write!(f, "{}:{}:{}", self.init.pid, self.init.start, shared.join(","))
    }
}

impl FromStr for Partner {
    type Err = ();
    fn from_str(text: &str) -> Result<Self, ()> {
        let mut parts = text.splitn(3, ':');
        let mut part = || parts.next().ok_or(());
        let (pid, start) = (part()?.parse().map_err(drop)?, part()?.parse().map_err(drop)?);
        let mut partner = Self { init: Identity { pid, start }, ipc: false, pid: false, network: false };
        for shared in part()?.split(',') {
            match shared {
                IPC => partner.ipc = true,
                PID => partner.pid = true,
                NETWORK => partner.network = true,
                _ => return Err(()),
            }
        }
        Ok(partner)
    }
}
