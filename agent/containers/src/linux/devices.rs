//! Resolves the host devices that a spec names by path. They are looked up once, before the bundle is written.

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::fs::{FileTypeExt, MetadataExt},
    path::{Path, PathBuf},
};

use nix::libc;
use roster_model::spec::TaskSpec;
use roster_runtime::error::{StartError, Step};

use crate::cdi::{DeviceNode, NodeKind};

/// Maximum number of device nodes per container. A large host has a few hundred in total.
const MAX_DEVICES: usize = 4096;
/// Maximum depth of a device directory. `/dev/bus/usb/001` is one of the deepest.
const MAX_DEPTH: usize = 8;
/// Entries of the host's `/dev` that are not passed through, because each container has its own or must not have them.
const EXCLUDED_ENTRIES: [&str; 9] = ["pts", "ptmx", "shm", "fd", "mqueue", "console", ".lxc", ".lxd-mounts", ".udev"];
const ALL_ACCESS: &str = "rwm";

/// The host devices that a task needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostDevices {
    pub nodes: Vec<HostDevice>,
    /// Major and minor numbers of the devices named in `blkio_config`.
    pub block: BTreeMap<PathBuf, (i64, i64)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostDevice {
    /// The path in the container.
    pub target: PathBuf,
    pub is_block: bool,
    pub major: i64,
    pub minor: i64,
    /// Permission bits.
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// Cgroup permissions such as `rwm`. If empty, the node is created without a rule that allows access.
    pub access: String,
}

impl HostDevices {
    /// Resolves the devices that the task names by path, and the CDI devices in `described`.
    pub fn of(task: &TaskSpec, described: &[DeviceNode]) -> Result<Self, StartError> {
        let mut devices = Self::default();
        if task.rights.privileged {
            devices.add_below(Path::new("/dev"), Path::new("/dev"), ALL_ACCESS, MAX_DEPTH)?;
        }
        for device in &task.rights.devices {
            devices.add(&device.source, &device.target, &device.access)?;
        }
        for device in described {
            devices.add_described(device)?;
        }
        let block = &task.resources.controls.block;
        let rates = [&block.read_bps, &block.write_bps, &block.read_iops, &block.write_iops];
        for path in block.device_weights.keys().chain(rates.iter().flat_map(|map| map.keys())) {
            let what = || format!("limiting the device {}", path.display());
            let node = device_at(path).map_err(|error| StartError::impossible(what(), error.to_string()))?;
            let node = node.filter(|node| node.is_block);
            let node = node.ok_or_else(|| StartError::impossible(what(), "it is not a block device on this node"))?;
            devices.block.insert(path.clone(), (node.major, node.minor));
        }
        Ok(devices)
    }

    /// Adds a device, or a directory of devices.
    fn add(&mut self, source: &Path, target: &Path, access: &str) -> Result<(), StartError> {
        let what = || format!("giving the container the device {}", source.display());
        let unfit = |reason: String| StartError::impossible(what(), reason);
        match device_at(source).map_err(|error| unfit(format!("this node has no such device: {error}")))? {
            Some(node) => self.push(HostDevice { target: target.to_owned(), access: access.to_owned(), ..node }),
            None if source.is_dir() => {
                let before = self.nodes.len();
                self.add_below(source, target, access, MAX_DEPTH)?;
                if self.nodes.len() == before {
                    return Err(unfit("the directory has no devices in it".to_owned()));
                }
                Ok(())
            }
            None => Err(unfit("it is not a device".to_owned())),
        }
    }

    fn add_described(&mut self, device: &DeviceNode) -> Result<(), StartError> {
        let DeviceNode { path, host_path, kind, major, minor, .. } = device;
        let (is_block, major, minor) = match (kind, major) {
            (Some(kind), Some(major)) => (*kind == NodeKind::Block, *major, minor.unwrap_or(0)),
            _ => {
                let source = host_path.as_ref().unwrap_or(path);
                let what = || format!("giving the container the device {}", source.display());
                let node = device_at(source).map_err(|error| StartError::impossible(what(), error.to_string()))?;
                let node = node.ok_or_else(|| StartError::impossible(what(), "it is not a device"))?;
                (node.is_block, node.major, node.minor)
            }
        };
        self.push(HostDevice {
            target: path.clone(),
            is_block,
            major,
            minor,
            // The same default as in other runtimes.
            mode: device.file_mode.unwrap_or(0o666),
            uid: device.uid.unwrap_or(0),
            gid: device.gid.unwrap_or(0),
            access: match device.permissions.as_deref() {
                None | Some("") => ALL_ACCESS.to_owned(),
                Some("none") => String::new(),
                Some(some) => some.to_owned(),
            },
        })
    }

    /// Adds the devices in a directory. Symlinks are skipped, because their targets are either included anyway or not
    /// wanted.
    fn add_below(&mut self, source: &Path, target: &Path, access: &str, levels: usize) -> Result<(), StartError> {
        let step = || format!("list the devices in {}", source.display());
        let mut entries = fs::read_dir(source).step(step)?.collect::<io::Result<Vec<_>>>().step(step)?;
        entries.sort_unstable_by_key(fs::DirEntry::file_name);
        for entry in entries {
            let name = entry.file_name();
            if EXCLUDED_ENTRIES.iter().any(|not| name == *not) {
                continue;
            }
            let kind = entry.file_type().step(step)?;
            if kind.is_dir() && levels > 0 {
                self.add_below(&entry.path(), &target.join(&name), access, levels - 1)?;
            } else if kind.is_block_device() || kind.is_char_device() {
                // Ignore errors: the device may have been unplugged in the meantime.
                if let Ok(Some(node)) = device_at(&entry.path()) {
                    self.push(HostDevice { target: target.join(&name), access: access.to_owned(), ..node })?;
                }
            }
        }
        Ok(())
    }

    fn push(&mut self, device: HostDevice) -> Result<(), StartError> {
        // A later device wins, so an explicit one overrides those of a privileged container.
        self.nodes.retain(|other| other.target != device.target);
        if self.nodes.len() >= MAX_DEVICES {
            return Err(StartError::impossible(
                "giving the container devices",
                format!("there are more than {MAX_DEVICES}"),
            ));
        }
        self.nodes.push(device);
        Ok(())
    }
}

/// Returns the device at a path, following symlinks, or `None` if it is not a device.
fn device_at(path: &Path) -> io::Result<Option<HostDevice>> {
    let found = fs::metadata(path)?;
    let is_block = found.file_type().is_block_device();
    if !is_block && !found.file_type().is_char_device() {
        return Ok(None);
    }
    Ok(Some(HostDevice {
        target: PathBuf::new(),
        is_block,
        major: i64::from(libc::major(found.rdev())),
        minor: i64::from(libc::minor(found.rdev())),
        mode: found.mode() & 0o7777,
        uid: found.uid(),
        gid: found.gid(),
        access: String::new(),
    }))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use nix::sys::stat::{Mode, SFlag, makedev, mknod};
    use roster_model::spec::Device;

    use super::*;

    fn task(devices: &[(&Path, &str)]) -> TaskSpec {
        let mut task = TaskSpec::of_image("i");
        let device = |(source, target): &(&Path, &str)| Device {
            source: source.to_path_buf(),
            target: (*target).into(),
            access: "r".to_owned(),
        };
        task.rights.devices = devices.iter().map(device).collect();
        task
    }

    #[test]
    #[ignore = "needs root"]
    fn devices_links_to_them_and_directories_of_them_are_found() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        fs::create_dir(path("bus")).unwrap();
        let make = |name: &str, minor| {
            mknod(&path(name), SFlag::S_IFCHR, Mode::from_bits_truncate(0o600), makedev(1, minor)).unwrap();
        };
        make("bus/null", 3);
        make("bus/zero", 5);
        symlink("/", path("bus/out")).unwrap();
        symlink(path("bus/zero"), path("link")).unwrap();
        let devices = HostDevices::of(&task(&[(&path("bus"), "/dev/bus"), (&path("link"), "/dev/z")]), &[]).unwrap();
        let seen: Vec<_> =
            devices.nodes.iter().map(|node| (node.target.to_str().unwrap(), node.major, node.minor)).collect();
        assert_eq!(seen, [("/dev/bus/null", 1, 3), ("/dev/bus/zero", 1, 5), ("/dev/z", 1, 5)]);
        assert_eq!((devices.nodes[0].mode, devices.nodes[0].access.as_str()), (0o600, "r"));
    }

    #[test]
    fn a_path_that_is_not_a_device_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let error = |path: &Path| HostDevices::of(&task(&[(path, "/dev/x")]), &[]).unwrap_err().to_string();
        assert!(error(dir.path()).contains("has no devices in it"));
        assert!(error(&dir.path().join("none")).contains("this node has no such device"));
        assert!(error(Path::new("/proc/self/status")).contains("it is not a device"));
        let mut task = TaskSpec::of_image("i");
        task.resources.controls.block.read_bps.insert("/dev/null".into(), 1);
        assert!(HostDevices::of(&task, &[]).unwrap_err().to_string().contains("not a block device"));
    }

    #[test]
    fn a_privileged_container_has_the_hosts_devices_but_not_its_terminals() {
        let mut task = TaskSpec::of_image("i");
        task.rights.privileged = true;
        let devices = HostDevices::of(&task, &[]).unwrap();
        assert!(devices.nodes.iter().any(|node| node.target == Path::new("/dev/null")));
        assert!(!devices.nodes.iter().any(|node| node.target.starts_with("/dev/pts")));
    }
}
