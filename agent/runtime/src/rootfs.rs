//! The container's file system: built in its own mount namespace, with every path accessed by file descriptor.
//!
//! [`Sources::open`] opens the bind mount sources on the host, [`Root::make`] mounts everything beneath the new root,
//! and [`Root::enter`] applies masks and read-only flags and switches to it. Between the last two, hooks can run and
//! the terminal can be bind-mounted, because the process still has the host's root.
//!
//! The overlay of layers, given as a first mount on `/`, is always `nodev`. Other mounts follow the spec.
//!
//! * [`options`]: parses mount options, pure
//! * [`sources`], [`id_map`]: clones of the host's mounts
//! * [`overlay`], [`mounts`], [`mounts::cgroup`], [`dev`]: what is created beneath the root
//! * [`root`]: safe path resolution in the root
//! * [`masked_paths`], [`pivot_root`]: the last steps
//! * [`host_mount`]: containers without a mount namespace
//! * [`toolbox`]: the host's programs, for debugging a container
//!
//! Deliberately absent: sysctls, `/dev/console`, hooks, and labels on files that exist already.

mod dev;
mod host_mount;
mod id_map;
mod masked_paths;
mod mounts;
mod options;
mod overlay;
mod pivot_root;
mod root;
mod sources;
#[cfg(test)]
pub(crate) mod tests;
pub mod toolbox;

use std::path::Path;

use nix::{
    mount::MsFlags,
    sys::stat::{Mode, umask},
};
use oci_spec::runtime::{Mount, Spec};

pub(crate) use self::pivot_root::chroot_into;
use self::{
    dev::Devices,
    mounts::Maker,
    options::{Propagation, Reach},
    root::without_dots,
    sources::{binds, root_mount, rootfs_propagation},
};
pub use self::{
    host_mount::{HostMount, Prepared},
    mounts::cgroup::Hierarchy,
    options::MOUNT_OPTIONS,
    pivot_root::{mount_points, mountinfo_path},
    root::Root,
    sources::Sources,
};
use crate::{
    error::{StartError, Step},
    sys,
};

/// Settings that do not follow from the spec alone.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// In a user namespace: devices are bind-mounted from the host instead of created.
    pub rootless_devices: bool,
    /// The host's cgroup hierarchies, for mounts of type `cgroup`. On v1 such a mount is a directory of all of them.
    pub cgroups: Vec<Hierarchy>,
    pub has_cgroup_namespace: bool,
    /// The container has no mount namespace: everything is mounted below the root's mount on the host.
    pub on_host: bool,
}

/// How the root is changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    Pivot,
    /// For a host on whose root pivot_root(2) fails.
    MoveOver,
    /// The only option without a mount namespace.
    Chroot,
}

/// Clears the umask until dropped, so that files get exactly the requested modes.
struct NoUmask(Mode);

impl NoUmask {
    fn new() -> Self {
        Self(umask(Mode::empty()))
    }
}

impl Drop for NoUmask {
    fn drop(&mut self) {
        umask(self.0);
    }
}

/// Mounts the spec's layers on the host directory `target`, for a runtime that does not support such a root mount.
pub fn mount_layers(spec: &Spec, target: &Path) -> Result<(), StartError> {
    match root_mount(spec) {
        Some(mount) => overlay::mount(mount, target, mounts::label(spec)?).map(drop),
        None => Err(StartError::impossible("the container's root", "config.json has no layers for it")),
    }
}

impl Root {
    /// Mounts everything without changing the root. The calling process must have its own mount namespace, unless the
    /// root is already mounted ([`HostMount`]).
    ///
    /// The process's mounts become slaves of the host's: new mounts do not propagate to the host, and what the host
    /// unmounts meanwhile is not kept busy.
    pub fn make(bundle: &Path, spec: &Spec, sources: Sources, options: &Options) -> Result<Self, StartError> {
        let _modes = NoUmask::new();
        let devices = Devices::of(spec, options.rootless_devices)?;
        let maker = Maker { options, label: mounts::label(spec)? };
        if !options.on_host {
            nix::mount::mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_SLAVE, None::<&str>)
                .step(|| "stop mount propagation to the host".to_owned())?;
        }
        let path = sources::root_path(spec, bundle)?;
        let overlay = root_mount(spec);
        let top = match (sources.root, overlay) {
            _ if options.on_host => sources::root_directory(&path)?,
            (Some(tree), _) => {
                let step = || format!("mount the root file system {}", path.display());
                sys::attach_mount(&tree, sources::root_directory(&path)?).step(step)?;
                tree
            }
            (None, Some(mount)) => overlay::mount(mount, &path, maker.label)?,
            (None, None) => return Err(StartError::impossible("the container's root", "its source was not opened")),
        };
        let mut root = Self::new(top);
        let skipped = usize::from(overlay.is_some());
        let mut whose_dev = DevSource::Image;
        for (mount, source) in sources::mounts(spec).iter().zip(sources.mounts).skip(skipped) {
            let source = sources::source(mount, source, bundle, spec)?;
            maker.mount(&mut root, mount, source)?;
            if whose_dev.changes_by(mount) && whose_dev == DevSource::New {
                root.fill_dev(&devices)?;
            }
        }
        if whose_dev == DevSource::Image {
            root.fill_dev(&devices)?;
        }
        devices.make(&root)?;
        if let Some(process) = spec.process() {
            let cwd = process.cwd();
            root.directory(cwd).step(|| format!("create the working directory {}", cwd.display()))?;
        }
        Ok(root)
    }

    fn fill_dev(&self, devices: &Devices) -> Result<(), StartError> {
        let dev = self.directory(Path::new("/dev")).step(|| "open /dev".to_owned())?;
        devices.fill(&dev)
    }

    /// Applies masks and read-only flags, and makes this the process's root and working directory.
    ///
    /// Paths are masked before the root changes, while `/dev/null` and `/proc` are still the host's and can be trusted.
    pub fn enter(self, spec: &Spec, way: Way) -> Result<(), StartError> {
        let propagation = rootfs_propagation(spec)?;
        self.cover(spec)?;
        for (place, mount) in &self.sealed_at_last {
            sys::set_mount_attributes(mount, sys::MOUNT_ATTR_RDONLY, 0, false)
                .step(|| format!("make {} read-only", place.display()))?;
        }
        if spec.root().as_ref().and_then(oci_spec::runtime::Root::readonly) == Some(true) {
            sys::set_mount_attributes(&self.top, sys::MOUNT_ATTR_RDONLY, 0, false)
                .step(|| "make the root read-only".to_owned())?;
        }
        match way {
            Way::Pivot => pivot_root::pivot(&self.top),
            Way::MoveOver => pivot_root::move_over(&self.top),
            Way::Chroot => chroot_into(&self.top),
        }?;
        match propagation {
            // Set last, because a shared or unbindable root prevents pivoting and cloning.
            Some(Propagation { kind: kind @ (MsFlags::MS_SHARED | MsFlags::MS_UNBINDABLE), reach }) => {
                let reach = if reach == Reach::Tree { MsFlags::MS_REC } else { MsFlags::empty() };
                nix::mount::mount(None::<&str>, "/", None::<&str>, kind | reach, None::<&str>)
                    .step(|| "set the root's propagation".to_owned())
            }
            // Private and slave propagation were set at the start.
            _ => Ok(()),
        }
    }
}

/// Where the files in `/dev` come from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DevSource {
    Image,
    /// A new file system, which must be populated.
    New,
    /// A bind mount, which is left as the user provided it: it may be the host's own `/dev`.
    Bound,
}

impl DevSource {
    /// Updates the state and returns true if `mount` is on `/dev`.
    fn changes_by(&mut self, mount: &Mount) -> bool {
        let options = sources::options(mount);
        if options.remount || without_dots(mount.destination()) != Path::new("/dev") {
            return false;
        }
        *self = if binds(mount, &options).is_some() { Self::Bound } else { Self::New };
        true
    }
}
