//! Switches from the host's root to the container's: pivot_root, chroot, or a move mount.

use std::{
    ffi::OsString,
    fs,
    os::{
        fd::{AsRawFd, OwnedFd},
        unix::ffi::OsStringExt,
    },
    path::{Path, PathBuf},
};

use nix::{
    errno::Errno,
    fcntl::{OFlag, open},
    mount::{MntFlags, MsFlags, umount2},
    sys::stat::Mode,
    unistd::{chroot, fchdir, pivot_root},
};

use crate::{
    error::{StartError, Step},
    sys,
};

fn step() -> String {
    "change the root".to_owned()
}

/// Stacks the old root on the new one and detaches it, so that no directory is needed for it: pivot_root(2).
pub(super) fn pivot(root: &OwnedFd) -> Result<(), StartError> {
    fchdir(root).step(step)?;
    pivot_root(".", ".").step(step)?;
    umount2(".", MntFlags::MNT_DETACH).step(step)?;
    std::env::set_current_dir("/").step(step)
}

/// A process with CAP_SYS_CHROOT can escape from this.
pub(crate) fn chroot_into(root: &OwnedFd) -> Result<(), StartError> {
    fchdir(root).step(step)?;
    chroot(".").step(step)?;
    std::env::set_current_dir("/").step(step)
}

/// Moves the new root over the old one, for a host whose root is an initramfs, where pivot_root(2) fails.
///
/// The old root stays underneath, but `..` cannot reach it: at the top of a file system it resolves through all mounts
/// stacked there. However, its mounts would let a container with its own user namespace mount a new procfs or sysfs
/// without the container's masks. So everything possible is unmounted, and locked mounts are covered.
pub(super) fn move_over(root: &OwnedFd) -> Result<(), StartError> {
    let path = fs::read_link(format!("/proc/self/fd/{}", root.as_raw_fd())).step(step)?;
    let places = mount_points().step(step)?;
    // Newest first, because a submount is listed after its parent.
    for place in places.iter().rev().filter(|place| !path.starts_with(place) && !place.starts_with(&path)) {
        remove(place).step(|| format!("unmount {} of the host", place.display()))?;
    }
    let top = open("/", OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC, Mode::empty()).step(step)?;
    fchdir(root).step(step)?;
    sys::attach_mount(root, top).step(step)?;
    chroot(".").step(step)?;
    std::env::set_current_dir("/").step(step)
}

fn remove(place: &Path) -> Result<(), Errno> {
    match umount2(place, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW) {
        // Already unmounted with another mount, or hidden by one.
        Ok(()) | Err(Errno::ENOENT) => Ok(()),
        // Locked by the user namespace, mount_namespaces(7); or below a mount that is gone by now.
        Err(Errno::EINVAL | Errno::EPERM) if place.starts_with("/proc") || place.starts_with("/sys") => {
            match nix::mount::mount(None::<&str>, place, Some("tmpfs"), MsFlags::MS_RDONLY, None::<&str>) {
                Err(Errno::ENOENT | Errno::ENOTDIR) => Ok(()),
                covered => covered,
            }
        }
        Err(Errno::EINVAL | Errno::EPERM) => Ok(()),
        Err(error) => Err(error),
    }
}

/// The mount points of this process's mount namespace, in the order in which they were mounted.
pub fn mount_points() -> std::io::Result<Vec<PathBuf>> {
    Ok(fs::read("/proc/self/mountinfo")?.split(|byte| *byte == b'\n').filter_map(mount_point).collect())
}

pub(super) fn mount_point(line: &[u8]) -> Option<PathBuf> {
    mountinfo_path(line, 4)
}

/// A field of a line of proc_pid_mountinfo(5), counted from 0, where `\040` is a space.
pub fn mountinfo_path(line: &[u8], number: usize) -> Option<PathBuf> {
    let field = line.split(|byte| *byte == b' ').nth(number)?;
    let mut path = Vec::with_capacity(field.len());
    let mut rest = field;
    while let [first, tail @ ..] = rest {
        match (first, tail) {
            (b'\\', [a @ b'0'..=b'3', b @ b'0'..=b'7', c @ b'0'..=b'7', tail @ ..]) => {
                path.push((a - b'0') << 6 | (b - b'0') << 3 | (c - b'0'));
                rest = tail;
            }
            _ => {
                path.push(*first);
                rest = tail;
            }
        }
    }
    Some(OsString::from_vec(path).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_point_is_read_with_the_characters_that_are_escaped() {
        let line = br"36 35 98:0 /mnt1 /my\040disk\134x rw,noatime master:1 - ext3 /dev/root rw";
        assert_eq!(mount_point(line), Some(PathBuf::from(r"/my disk\x")));
        assert_eq!(mount_point(b""), None);
    }
}
