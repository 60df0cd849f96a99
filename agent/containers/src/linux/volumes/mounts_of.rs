//! Asks the kernel which process has a directory mounted, whatever the agent's own records say.

use std::{
    collections::HashSet,
    fs, io,
    path::{Path, PathBuf},
};

use roster_runtime::rootfs::mountinfo_path;

/// A line of proc_pid_mountinfo(5).
#[derive(Debug, PartialEq)]
struct Entry {
    device: PathBuf,
    /// The mounted directory, relative to the root of its file system.
    root: PathBuf,
    mount_point: PathBuf,
    is_writable: bool,
}

fn parse(text: &[u8]) -> impl Iterator<Item = Entry> {
    text.split(|byte| *byte == b'\n').filter_map(|line| {
        let field = |number| mountinfo_path(line, number);
        let is_writable = field(5)?.as_os_str().as_encoded_bytes().starts_with(b"rw");
        Some(Entry { device: field(2)?, root: field(3)?, mount_point: field(4)?, is_writable })
    })
}

/// A process in whose mount namespace `directory`, or something inside it, is mounted.
pub(super) fn process_with(directory: &Path) -> io::Result<Option<u32>> {
    find_process(directory, all_processes()?, |_| true)
}

/// Like [`process_with`], but ignores the host's own mounts, such as that of the volume's file system.
pub(super) fn container_with(directory: &Path) -> io::Result<Option<u32>> {
    let own: Vec<Entry> = parse(&fs::read("/proc/self/mountinfo")?).collect();
    find_process(directory, all_processes()?, |mount| !own.contains(mount))
}

/// Like [`container_with`], for writable mounts.
pub(super) fn container_writing_to(path: &Path) -> io::Result<Option<u32>> {
    let own: Vec<Entry> = parse(&fs::read("/proc/self/mountinfo")?).collect();
    find_process(path, all_processes()?, |mount| mount.is_writable && !own.contains(mount))
}

/// Whether one of the processes has a writable mount of `directory`, or of something inside it.
pub(super) fn is_writable_by(directory: &Path, processes: &[i32]) -> io::Result<bool> {
    let processes = processes.iter().map(|pid| pid.unsigned_abs()).collect();
    Ok(find_process(directory, processes, |mount| mount.is_writable)?.is_some())
}

fn all_processes() -> io::Result<Vec<u32>> {
    let mut processes = Vec::new();
    for entry in fs::read_dir("/proc")? {
        processes.extend(entry?.file_name().to_str().and_then(|name| name.parse::<u32>().ok()));
    }
    Ok(processes)
}

fn find_process(directory: &Path, processes: Vec<u32>, counts: impl Fn(&Entry) -> bool) -> io::Result<Option<u32>> {
    let (directory, own) = (directory.canonicalize()?, fs::read("/proc/self/mountinfo")?);
    let Some((device, inner)) = locate(&own, &directory) else {
        return Err(io::Error::other("its file system is not in the mount table"));
    };
    let mut seen = HashSet::new();
    for pid in processes {
        let path = Path::new("/proc").join(pid.to_string());
        // Both reads fail for a process that has exited.
        let Some(namespace) = fs::read_link(path.join("ns/mnt")).ok().filter(|it| !seen.contains(it)) else { continue };
        let Ok(mounts) = fs::read(path.join("mountinfo")) else { continue };
        seen.insert(namespace);
        if parse(&mounts).any(|mount| mount.device == device && mount.root.starts_with(&inner) && counts(&mount)) {
            return Ok(Some(pid));
        }
    }
    Ok(None)
}

/// The device of a path's file system, and the path relative to that file system's root.
fn locate(mounts: &[u8], path: &Path) -> Option<(PathBuf, PathBuf)> {
    // Of equal mount points, the last is on top.
    let above = parse(mounts).filter(|mount| path.starts_with(&mount.mount_point));
    let mount = above.max_by_key(|mount| mount.mount_point.as_os_str().len())?;
    let inner = mount.root.join(path.strip_prefix(&mount.mount_point).ok()?);
    Some((mount.device, inner))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_located_through_a_bind_mount() {
        let mounts = b"1 0 8:1 / / rw - ext4 a rw\n2 1 8:2 /big\\040disk /var/lib rw - xfs b rw\n";
        assert_eq!(locate(mounts, Path::new("/var/lib/data")), Some(("8:2".into(), "/big disk/data".into())));
        assert_eq!(locate(mounts, Path::new("/var/library")), Some(("8:1".into(), "/var/library".into())));
    }
}
