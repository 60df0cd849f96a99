//! A container's namespaces (new, joined by path, or the host's): namespaces(7), user_namespaces(7),
//! time_namespaces(7).

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
};

use nix::{
    libc,
    sched::{CloneFlags, setns, unshare},
    unistd::{Gid, Uid, setgroups, setresgid, setresuid},
};
use oci_spec::runtime::{LinuxIdMapping, LinuxNamespaceType, Spec};

use crate::{
    cgroup::JoinHandles,
    error::{StartError, Step},
    sys::{self, is_ours},
    sysctl::{self, Setting},
};

/// The namespaces that the spec requests.
#[derive(Debug, Default)]
pub struct Namespaces {
    /// Flags of the new namespaces. pid and user are created by clone, the others by unshare.
    new: libc::c_int,
    joined: Vec<(LinuxNamespaceType, PathBuf)>,
}

impl Namespaces {
    pub fn of(spec: &Spec) -> Result<Self, StartError> {
        let mut all = Self::default();
        let mut seen = Vec::new();
        for namespace in spec.linux().as_ref().and_then(|linux| linux.namespaces().as_ref()).into_iter().flatten() {
            let typ = namespace.typ();
            if seen.contains(&typ) {
                return Err(StartError::impossible(
                    format!("config.json, linux.namespaces: {typ}"),
                    "it is listed twice",
                ));
            }
            seen.push(typ);
            match namespace.path() {
                // Some callers write an empty path for a new namespace.
                Some(path) if !path.as_os_str().is_empty() => all.joined.push((typ, path.clone())),
                _ => all.new |= flag(typ),
            }
        }
        // Join the user namespace last: from inside it there are no privileges over the host's other namespaces.
        all.joined.sort_by_key(|(typ, _)| *typ == LinuxNamespaceType::User);
        all.check(spec)?;
        Ok(all)
    }

    fn check(&self, spec: &Spec) -> Result<(), StartError> {
        let linux = spec.linux().as_ref();
        let needs = |what: &str, typ: LinuxNamespaceType| {
            let reason = format!("without a {typ} namespace of the container's own it would be the host's");
            if self.has(typ) { Ok(()) } else { Err(StartError::impossible(format!("config.json, {what}"), reason)) }
        };
        if spec.hostname().as_ref().is_some_and(|name| !name.is_empty()) {
            needs("hostname", LinuxNamespaceType::Uts)?;
        }
        if spec.domainname().as_ref().is_some_and(|name| !name.is_empty()) {
            needs("domainname", LinuxNamespaceType::Uts)?;
        }
        if linux.is_some_and(|linux| linux.time_offsets().as_ref().is_some_and(|offsets| !offsets.is_empty())) {
            needs("linux.timeOffsets", LinuxNamespaceType::Time)?;
        }
        if self.is_new(LinuxNamespaceType::User) {
            let mapped = linux.is_some_and(|linux| {
                [linux.uid_mappings(), linux.gid_mappings()]
                    .iter()
                    .all(|ids| ids.as_ref().is_some_and(|ids| !ids.is_empty()))
            });
            if !mapped {
                let reason = "a new user namespace needs linux.uidMappings and linux.gidMappings";
                return Err(StartError::impossible("config.json, linux.namespaces", reason));
            }
        }
        if !self.has(LinuxNamespaceType::Mount) && self.has(LinuxNamespaceType::User) {
            let reason = "in a user namespace nothing can be mounted without a mount namespace of its own";
            return Err(StartError::impossible("config.json, linux.namespaces", reason));
        }
        Ok(())
    }

    pub fn has(&self, typ: LinuxNamespaceType) -> bool {
        self.is_new(typ) || self.path(typ).is_some()
    }

    pub fn is_new(&self, typ: LinuxNamespaceType) -> bool {
        self.new & flag(typ) != 0
    }

    pub fn path(&self, typ: LinuxNamespaceType) -> Option<&Path> {
        self.joined.iter().find(|(joined, _)| *joined == typ).map(|(_, path)| path.as_path())
    }

    /// The host uid of root in the container's user namespace.
    pub fn host_root(&self, spec: &Spec) -> Option<u32> {
        let ids = spec.linux().as_ref().and_then(|linux| linux.uid_mappings().as_deref());
        let root = ids.filter(|_| self.has(LinuxNamespaceType::User))?.iter().find(|map| map.container_id() == 0)?;
        Some(root.host_id())
    }

    /// The clone flags for the init process.
    pub fn clone_flags(&self) -> libc::c_int {
        self.new & (libc::CLONE_NEWPID | libc::CLONE_NEWUSER)
    }

    /// The flags of all namespaces that an exec process must enter.
    pub fn flags(&self) -> libc::c_int {
        self.joined.iter().fold(self.new, |flags, (typ, _)| flags | flag(*typ))
    }

    /// Whether init must be cloned by an [intermediate process](Self::run_intermediate). From inside a user namespace it could
    /// neither join namespaces created on the host nor set clock offsets; and a pid namespace whose procfs it mounts
    /// must be created from inside.
    pub(crate) fn needs_intermediate(&self) -> bool {
        self.has(LinuxNamespaceType::User) && (!self.joined.is_empty() || self.is_new(LinuxNamespaceType::Time))
    }

    /// Runs in the intermediate process: joins the existing namespaces and creates the time namespace for init. Returns
    /// the sysctls, which are validated against the parent's namespaces.
    pub(crate) fn run_intermediate(&self, spec: &Spec) -> Result<Vec<Setting>, StartError> {
        // No process in those namespaces may inspect this one.
        sys::prctl(libc::PR_SET_DUMPABLE, 0).step(|| "make the process non-dumpable".to_owned())?;
        let settings = sysctl::settings(spec)?;
        let joined = self.open(|typ| typ != LinuxNamespaceType::Cgroup)?;
        if self.is_new(LinuxNamespaceType::Time) {
            unshare(CloneFlags::from_bits_retain(flag(LinuxNamespaceType::Time)))
                .step(|| "create the time namespace".to_owned())?;
            offset_clocks(spec)?;
        }
        joined.into_iter().try_for_each(Joined::enter)?;
        Ok(settings)
    }

    /// Runs in the init process. The cgroup is joined before the cgroup namespace is created, so that the container's
    /// cgroup becomes its root; and before one is entered, because the kernel does not clone across its boundary.
    pub(crate) fn enter(&self, cgroup_handles: JoinHandles, spec: &Spec) -> Result<(), StartError> {
        if self.has(LinuxNamespaceType::User) {
            become_root()?;
        }
        let bridged = self.needs_intermediate();
        let own = |typ| typ != LinuxNamespaceType::Pid && (!bridged || typ == LinuxNamespaceType::Cgroup);
        let joined = self.open(own)?;
        cgroup_handles.enter().step(|| "join the cgroup".to_owned())?;
        joined.into_iter().try_for_each(Joined::enter)?;
        let made = self.clone_flags() | if bridged { flag(LinuxNamespaceType::Time) } else { 0 };
        unshare(CloneFlags::from_bits_retain(self.new & !made)).step(|| "create namespaces".to_owned())?;
        if self.is_new(LinuxNamespaceType::Network) {
            sys::raise_loopback().step(|| "bring loopback up".to_owned())?;
        }
        if self.is_new(LinuxNamespaceType::Time) && !bridged {
            offset_clocks(spec)?;
            let step = || "enter the time namespace".to_owned();
            let file = File::open("/proc/self/ns/time_for_children").step(step)?;
            setns(file, CloneFlags::from_bits_retain(flag(LinuxNamespaceType::Time))).step(step)?;
        }
        Ok(())
    }

    /// Opens all namespaces before entering any: in another mount namespace the paths may resolve differently.
    fn open(&self, which: impl Fn(LinuxNamespaceType) -> bool) -> Result<Vec<Joined<'_>>, StartError> {
        let mut opened = Vec::new();
        for (typ, path) in self.joined.iter().filter(|(typ, _)| which(*typ)) {
            let typ = *typ;
            let file = File::open(path).step(|| describe(typ, path))?;
            if typ == LinuxNamespaceType::Mount && is_ours(typ, path).step(|| describe(typ, path))? {
                let reason = "it is the runtime's own, whose root would be changed";
                return Err(StartError::impossible(describe(typ, path), reason));
            }
            opened.push(Joined { typ, path, file });
        }
        Ok(opened)
    }
}

/// An existing namespace to join.
struct Joined<'a> {
    typ: LinuxNamespaceType,
    path: &'a Path,
    file: File,
}

impl Joined<'_> {
    fn enter(self) -> Result<(), StartError> {
        setns(&self.file, CloneFlags::from_bits_retain(flag(self.typ))).step(|| describe(self.typ, self.path))
    }
}

fn describe(typ: LinuxNamespaceType, path: &Path) -> String {
    format!("enter the {typ} namespace {}", path.display())
}

/// Sets the offsets of the time namespace that the caller created. This must happen before any process enters it.
fn offset_clocks(spec: &Spec) -> Result<(), StartError> {
    let offsets = spec.linux().as_ref().and_then(|linux| linux.time_offsets().as_ref());
    for (clock, offset) in offsets.into_iter().flatten() {
        let line = format!("{clock} {} {}", offset.secs().unwrap_or(0), offset.nanosecs().unwrap_or(0));
        fs::write("/proc/self/timens_offsets", line).step(|| format!("set the clock {clock}"))?;
    }
    Ok(())
}

/// Becomes root in a user namespace that was just entered, or whose ids were just mapped.
pub(crate) fn become_root() -> Result<(), StartError> {
    let step = || "become the user namespace's root".to_owned();
    let (uid, gid) = (Uid::from_raw(0), Gid::from_raw(0));
    setresgid(gid, gid, gid).step(step)?;
    setresuid(uid, uid, uid).step(step)?;
    // If the namespace forbids setgroups, there are no groups to drop that the parent did not have there.
    match setgroups(&[]) {
        Ok(()) | Err(nix::Error::EPERM) => Ok(()),
        Err(error) => Err(error).step(step),
    }
}

/// Writes the id mappings of a new user namespace; called by the parent, user_namespaces(7).
pub fn map_ids(pid: u32, spec: &Spec) -> Result<(), StartError> {
    let Some(linux) = spec.linux() else { return Ok(()) };
    for (file, mappings) in [("uid_map", linux.uid_mappings()), ("gid_map", linux.gid_mappings())] {
        let path = format!("/proc/{pid}/{file}");
        fs::write(&path, id_map(mappings.iter().flatten())).step(|| format!("write {path}"))?;
    }
    Ok(())
}

/// The mappings in the kernel's format: one line per range.
pub fn id_map<'a>(mappings: impl Iterator<Item = &'a LinuxIdMapping>) -> String {
    mappings.map(|range| format!("{} {} {}\n", range.container_id(), range.host_id(), range.size())).collect()
}

/// The enum's discriminant is the clone(2) flag.
fn flag(typ: LinuxNamespaceType) -> libc::c_int {
    typ as libc::c_int
}
