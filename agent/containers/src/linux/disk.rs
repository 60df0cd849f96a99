//! Disk limits: puts a container's files on their own file system, so that they cannot fill the host's.
//!
//! This is an ext4 image in a sparse file, mounted where the files would otherwise be. It works on any host file
//! system, whereas project quotas need ext4 or xfs with a mount option that no distribution sets. The file occupies
//! only the space in use, up to its size, and deleted blocks are returned to the host. The size is not a reservation:
//! when the host's disk is full, the container's writes fail with an I/O error.
//!
//! ```text
//! DATA/disks/TASK        the file
//! DATA/containers/TASK   where it is mounted
//! ```
//!
//! The file system of a replica does not outlive its container, so it has no journal. The loop device detaches automatically on
//! unmount.

use std::{
    fs::{self, File},
    io::{self, Read},
    os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use nix::{
    errno::Errno,
    mount::{MntFlags, MsFlags, mount, umount2},
};
use roster_model::{cause::Cause, id::TaskId, units::Bytes};
use roster_runtime::sys;
use roster_shim::external_runtime::PATH;

use super::failure::failed;
use crate::RuntimeError;

const MKFS: &str = "mkfs.ext4";
const CONTROL: &str = "/dev/loop-control";
/// Options for mkfs: no journal or resize inode, which are not needed; no reserved blocks; inode tables and bitmaps are
/// initialized lazily.
const OPTIONS: [&str; 12] = [
    "-q",
    "-F",
    "-O",
    "^has_journal,^resize_inode",
    "-b",
    "4096",
    "-i",
    "8192",
    "-m",
    "0",
    "-E",
    "nodiscard,lazy_itable_init=1",
];
/// Return deleted blocks to the host, and do not initialize the inode tables in the background.
const MOUNT_OPTIONS: &str = "discard,noinit_itable";
/// Retries for attaching a loop device, because other programs on the host compete for free ones.
const ATTEMPTS: u32 = 32;
/// Maximum number of bytes read from the error output of mkfs.
const MAX_STDERR_BYTES: u64 = 1024;

#[derive(Debug)]
pub(super) struct Disks(pub(super) PathBuf);

/// Returns the reason why this host cannot apply disk limits, or `None` if it can.
pub(super) fn unsupported_reason() -> Option<String> {
    let installed = PATH.split(':').any(|dir| Path::new(dir).join(MKFS).exists());
    if !installed {
        return Some(format!("there is no {MKFS} on this node: install e2fsprogs"));
    }
    match File::open(CONTROL) {
        Ok(_) => None,
        Err(error) => {
            Some(format!("this node has no loop devices ({CONTROL}: {error}): load the kernel module `loop`"))
        }
    }
}

impl Disks {
    fn file(&self, task: &TaskId) -> PathBuf {
        self.0.join(task.as_str())
    }

    /// Mounts a new, empty file system of that size at `at`, an empty directory.
    pub(super) fn make(&self, task: &TaskId, size: u64, at: &Path) -> Result<(), RuntimeError> {
        refuse_unsupported(size)?;
        let path = self.file(task);
        let made = || -> io::Result<()> {
            mount_file(&create(&path, size, &[])?, at)?;
            fs::set_permissions(at, fs::Permissions::from_mode(0o700))
        };
        made().map_err(|error| failed("create a file system for its files".to_owned(), error))
    }

    /// The path of a task's file system image, whether or not it exists or is mounted.
    pub(super) fn of(&self, task: &TaskId) -> PathBuf {
        self.file(task)
    }
}

/// Creates a file system image with a journal, for files that must survive a crash. It is complete or absent.
pub(super) fn make_durable(path: &Path, size: u64) -> Result<(), RuntimeError> {
    refuse_unsupported(size)?;
    let unfinished = path.with_extension("new");
    let made = || {
        if unfinished.exists() {
            fs::remove_file(&unfinished)?;
        }
        create(&unfinished, size, &["-O", "has_journal"])?.sync_all()?;
        fs::rename(&unfinished, path)
    };
    made().map_err(|error| failed("create a file system for its files".to_owned(), error))
}

fn refuse_unsupported(size: u64) -> Result<(), RuntimeError> {
    let Some(reason) = unsupported_reason() else { return Ok(()) };
    let what = format!("limiting its files to {}", Bytes(size));
    let reason = format!("{reason}, or remove `storage_opt` (the agent's --container-disk)");
    Err(RuntimeError { cause: Cause::Impossible { what, reason }, transient: false })
}

/// `options` override [`OPTIONS`].
fn create(path: &Path, size: u64, options: &[&str]) -> io::Result<File> {
    let file = File::options().create_new(true).read(true).write(true).mode(0o600).open(path)?;
    file.set_len(size)?;
    format(path, options)?;
    Ok(file)
}

/// Mounts a file system image unless it is already mounted there. Two concurrent mounts would corrupt it.
pub(super) fn mount_again(path: &Path, at: &Path) -> io::Result<()> {
    if is_mounted(at)? {
        return Ok(());
    }
    mount_file(&File::options().read(true).write(true).open(path)?, at)
}

fn mount_file(file: &File, at: &Path) -> io::Result<()> {
    let device = attach(file)?;
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    Ok(mount(Some(&device.1), at, Some("ext4"), flags, Some(MOUNT_OPTIONS))?)
}

/// Moves the mount at `from` to `to`, even while it is in use.
pub(super) fn move_mount(from: &Path, to: &Path) -> io::Result<()> {
    if !is_mounted(from)? {
        return Ok(());
    }
    let shown = sys::clone_mount(from, false)?;
    unmount(from)?;
    private_dir(to)?;
    sys::attach_mount(shown, File::open(to)?)
}

/// Creates a directory that only root can access.
pub(super) fn private_dir(path: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path)
}

pub fn is_mounted(at: &Path) -> io::Result<bool> {
    let beside = at.parent().unwrap_or(at);
    Ok(fs::symlink_metadata(at)?.dev() != fs::symlink_metadata(beside)?.dev())
}

/// Lazily unmounts everything at `at`, even if it is in use. Does nothing if nothing is mounted.
pub fn unmount(at: &Path) -> io::Result<()> {
    loop {
        match umount2(at, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW) {
            Ok(()) => {}
            Err(Errno::EINVAL | Errno::ENOENT) => return Ok(()),
            Err(errno) => return Err(errno.into()),
        }
    }
}

fn format(path: &Path, options: &[&str]) -> io::Result<()> {
    let mut command = Command::new(MKFS);
    command.args(OPTIONS).args(options).arg(path).env_clear().env("PATH", PATH).current_dir("/");
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
    let mut output = Vec::new();
    if let Some(stderr) = child.stderr.take() {
        stderr.take(MAX_STDERR_BYTES).read_to_end(&mut output)?;
    }
    let status = child.wait()?;
    if status.success() {
        return Ok(());
    }
    Err(io::Error::other(format!("{MKFS}: {status}: {}", String::from_utf8_lossy(&output).trim())))
}

/// Attaches a loop device. Returns the device, which must stay open until it is mounted, and its path.
fn attach(file: &File) -> io::Result<(File, PathBuf)> {
    let control = File::open(CONTROL)?;
    let mut attempts = 0;
    loop {
        let number = sys::free_loop_device(&control)?;
        let path = PathBuf::from(format!("/dev/loop{number}"));
        let device = File::options().read(true).write(true).open(&path)?;
        match sys::attach_loop_device(&device, file) {
            Ok(()) => return Ok((device, path)),
            Err(error) if error.raw_os_error() == Some(Errno::EBUSY as i32) && attempts < ATTEMPTS => attempts += 1,
            Err(error) => return Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use nix::sched::{CloneFlags, unshare};

    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn a_host_without_loop_devices_says_so_and_does_not_go_on_without_a_limit() {
        if roster_util::testing::skip_without(&[MKFS]) {
            return;
        }
        // A private `/dev` for this thread, which exits with the test.
        unshare(CloneFlags::CLONE_NEWNS).expect("root");
        let none = None::<&str>;
        mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).expect("private");
        mount(Some("tmpfs"), "/dev", Some("tmpfs"), MsFlags::empty(), none).expect("tmpfs");
        let dir = tempfile::tempdir().expect("tempdir");
        let disks = Disks(dir.path().to_owned());
        let error = disks.make(&TaskId::new("t1").expect("id"), 8 << 20, dir.path()).expect_err("no loop devices");
        let text = error.to_string();
        assert!(!error.transient, "{error:?}");
        assert!(
            text.contains("limiting its files to 8 MiB") && text.contains("load the kernel module `loop`"),
            "{text}"
        );
        assert!(text.contains("remove `storage_opt`"), "{text}");
        assert_eq!(fs::read_dir(dir.path()).expect("dir").count(), 0);
    }
}
