//! `roster-agent clean`: removes everything that an agent has created on a host.
//!
//! Works from the actual state, not the desired state, so it also cleans up after an agent that crashed midway.
//! Continues after errors and returns all of them.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use futures::{StreamExt, stream};
use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use roster_agent_containers::{
    Runtime,
    linux::{containers::plain, disk, trash},
    secrets,
};
use roster_util::error::Chain;
use tracing::info;

/// Number of containers removed concurrently.
const MAX_CONCURRENT_REMOVALS: usize = 16;
/// The entries that the agent owns in its data directory (`RUN`: in its run directory). Nothing else there is deleted.
const DATA: [&str; 14] = [
    "images",
    "builds",
    "containers",
    "plain",
    "disks",
    "kept",
    "spare",
    "logs",
    "history",
    "base",
    "trash",
    "ledger",
    "identity",
    "sources",
];
const RUN: [&str; 13] = [
    "tasks",
    "builds",
    "trash",
    "netns",
    "volumes",
    "files",
    "lease",
    "lock",
    roster_agent_network::KEY_FILE,
    roster_proto::AGENT_NOTICE_FILE,
    crate::reconcile::pending_restarts::FILE_NAME,
    roster_proto::AGENT_REFUSAL_FILE,
    roster_util::exit_reason::FILE_NAME,
];
/// Attempts per deletion, because another thread of this process may be deleting in the same directory.
const DELETE_ATTEMPTS: u32 = 5;

/// What could not be removed, and why.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Leftovers(pub Vec<String>);

impl Leftovers {
    pub fn note<T, E: std::error::Error + 'static>(&mut self, what: &str, result: Result<T, E>) -> Option<T> {
        result.map_err(|error| self.0.push(format!("{what}: {}", Chain(&error)))).ok()
    }
}

/// Removes every container, killing those that [`crate::shutdown`] has not stopped. Returns their number.
pub async fn containers<R: Runtime>(runtime: &Arc<R>, left: &mut Leftovers) -> usize {
    let found = left.note("list the containers", runtime.list().await).unwrap_or_default();
    let ends = found.iter().map(|observed| async { (&observed.task, runtime.remove(&observed.task).await) });
    let ends: Vec<_> = stream::iter(ends).buffer_unordered(MAX_CONCURRENT_REMOVALS).collect().await;
    for (task, end) in ends {
        left.note(&format!("remove the container of task {task}"), end);
    }
    found.len()
}

/// Removes the agent's files from its run directory and, with `purge`, from its data directory.
pub fn directories(run_dir: &Path, data_dir: &Path, purge: bool, left: &mut Leftovers) {
    left.note("unmount the disks of plain containers", plain::unmount_disks(data_dir));
    if purge {
        let volumes = data_dir.join("volumes");
        for volume in fs::read_dir(&volumes).into_iter().flatten().flatten().map(|entry| entry.path()) {
            left.note(&format!("remove {}", volume.display()), remove_if_in_memory(&volume));
        }
        // The other volumes are kept: their user data could not be recovered.
        let kept = fs::remove_dir(&volumes).is_err_and(|error| error.kind() != io::ErrorKind::NotFound);
        // A data directory on a separate disk was created by the user. A missing directory is not a mount point.
        let is_users = data_dir.is_symlink() || trash::is_mount_point(data_dir).unwrap_or(false);
        remove(data_dir, &DATA, !kept && !is_users, left);
        if kept {
            info!("the volumes and snapshots are kept in {}, for the next cluster of this host", volumes.display());
        }
    }
    left.note("unmount the secrets and configs", disk::unmount(&secrets::mount_point(run_dir)));
    remove(run_dir, &RUN, true, left);
}

/// Removes a tmpfs volume, which would not survive a reboot anyway. A disk or a btrfs subvolume in its place stays, and so
/// do files that the tmpfs hid.
fn remove_if_in_memory(volume: &Path) -> io::Result<()> {
    let data = volume.join("data");
    if !data.is_dir() || !disk::is_mounted(&data)? || statfs(&data)?.filesystem_type() != TMPFS_MAGIC {
        return Ok(());
    }
    disk::unmount(&data)?;
    match fs::remove_dir(&data).and_then(|()| fs::remove_dir(volume)) {
        Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => Ok(()),
        removed => removed,
    }
}

fn remove(directory: &Path, names: &[&str], whole: bool, left: &mut Leftovers) {
    for path in names.iter().map(|name| directory.join(name)) {
        left.note(&format!("delete {}", path.display()), delete(&path));
    }
    if whole {
        left.note(&format!("delete {}", directory.display()), absent_is_fine(fs::remove_dir(directory)));
    }
}

fn delete(path: &PathBuf) -> io::Result<()> {
    let mut result = Ok(());
    for _ in 0..DELETE_ATTEMPTS {
        result = match fs::symlink_metadata(path) {
            Ok(metadata) if metadata.is_dir() => absent_is_fine(delete_directory(path)),
            Ok(_) => absent_is_fine(fs::remove_file(path)),
            Err(error) => absent_is_fine(Err(error)),
        };
        if result.is_ok() {
            break;
        }
    }
    result
}

fn delete_directory(path: &Path) -> io::Result<()> {
    if trash::is_mount_point(path)? {
        return Err(trash::mount_point_error());
    }
    // Container file trees may be too deep for `std::fs::remove_dir_all`.
    trash::empty(path).and_then(|()| fs::remove_dir(path))
}

fn absent_is_fine(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

#[cfg(test)]
mod tests {
    use nix::{
        mount::{MsFlags, mount},
        sched::{CloneFlags, unshare},
    };
    use roster_model::{
        assignment::Assignment,
        id::{Slot, TaskId},
        spec::TaskSpec,
    };

    use super::*;
    use crate::tests::memory::{self, MemoryRuntime};

    #[tokio::test]
    async fn everything_is_removed() {
        let runtime = Arc::new(MemoryRuntime::default());
        for (name, command) in [("a", "sleep"), ("b", "stubborn")] {
            let spec = TaskSpec { command: Some(vec![command.into()]), ..TaskSpec::of_image("web") };
            let assignment =
                Assignment::new(TaskId::new(name).unwrap(), "shop/web".parse().unwrap(), Slot::Replica(1), spec);
            runtime.start(&assignment, &[]).await.unwrap();
        }
        let mut left = Leftovers::default();
        assert_eq!(containers(&runtime, &mut left).await, 2);
        assert_eq!(left, Leftovers::default());
        assert_eq!(runtime.list().await.unwrap(), []);

        runtime.fail("list", [memory::error("read", false)]);
        containers(&runtime, &mut left).await;
        assert_eq!(left.0, ["list the containers: cannot start: read: as the test wants"]);
    }

    #[test]
    fn a_tree_deeper_than_descriptors_go_is_deleted() {
        use nix::{
            fcntl::{OFlag, openat},
            sys::stat::{Mode, mkdirat},
        };
        let root = tempfile::tempdir().unwrap();
        let (run, data) = (root.path().join("run"), root.path().join("data"));
        fs::create_dir_all(&run).unwrap();
        fs::create_dir_all(data.join("containers")).unwrap();
        let mut at = openat(nix::fcntl::AT_FDCWD, &data.join("containers"), OFlag::O_RDONLY, Mode::empty()).unwrap();
        for _ in 0..21_000 {
            mkdirat(&at, "d", Mode::S_IRWXU).unwrap();
            at = openat(&at, "d", OFlag::O_RDONLY, Mode::empty()).unwrap();
        }
        let mut left = Leftovers::default();
        directories(&run, &data, true, &mut left);
        assert_eq!((left, data.exists()), (Leftovers::default(), false));
    }

    #[test]
    fn the_purge_script_deletes_the_same_directories() {
        let script = include_str!("../../deploy/purge.sh");
        assert!(script.contains(&format!("for entry in {}; do", DATA.join(" "))));
    }

    /// Runs a test with its run and data directories, on a thread with a private mount namespace.
    fn with_own_mounts(test: impl FnOnce(PathBuf, PathBuf) + Send + 'static) {
        let root = tempfile::tempdir().unwrap();
        let (run, data) = (root.path().join("run"), root.path().join("data"));
        let thread = std::thread::spawn(move || {
            unshare(CloneFlags::CLONE_NEWNS).expect("this test needs root");
            mount(None::<&str>, "/", None::<&str>, MsFlags::MS_PRIVATE | MsFlags::MS_REC, None::<&str>).unwrap();
            test(run, data);
        });
        thread.join().unwrap();
    }

    fn bind(source: &Path, target: &Path) {
        fs::create_dir_all(target).unwrap();
        mount(Some(source), target, None::<&str>, MsFlags::MS_BIND, None::<&str>).unwrap();
    }

    #[test]
    #[ignore = "needs root"]
    fn a_purge_enters_no_mounted_file_system_and_deletes_the_rest() {
        with_own_mounts(|run, data| {
            let photos = data.with_file_name("photos");
            for directory in [&photos, &data.join("trash/1/other"), &data.join("trash/2"), &data.join("images")] {
                fs::create_dir_all(directory).unwrap();
                fs::write(directory.join("file"), "").unwrap();
            }
            let deep = format!("containers/{}", "d/".repeat(40));
            ["trash/1/photos", "logs", &deep].into_iter().for_each(|place| bind(&photos, &data.join(place)));

            let mut left = Leftovers::default();
            directories(&run, &data, true, &mut left);
            assert!(photos.join("file").exists());
            assert!(["trash/1/other", "trash/2", "images"].iter().all(|deleted| !data.join(deleted).exists()));
            let mounted = left.0.iter().filter(|line| line.contains("a file system is mounted there"));
            assert_eq!(mounted.count(), 3, "{left:?}");
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_data_directory_on_its_own_disk_is_purged_without_an_error() {
        with_own_mounts(|run, data| {
            let disk = data.with_file_name("disk");
            ["images", "lost+found"].into_iter().for_each(|name| fs::create_dir_all(disk.join(name)).unwrap());
            bind(&disk, &data);
            let mut left = Leftovers::default();
            directories(&run, &data, true, &mut left);
            assert_eq!(left, Leftovers::default());
            assert!(!disk.join("images").exists() && disk.join("lost+found").exists());
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_purge_removes_volumes_in_memory_and_no_others() {
        with_own_mounts(|run, data| {
            let volume = |name: &str| data.join("volumes").join(name).join("data");
            let write = |name: &str| fs::write(volume(name).join("rows"), name).unwrap();
            for name in ["plain", "memory", "hidden", "own_disk"] {
                fs::create_dir_all(volume(name)).unwrap();
            }
            ["plain", "hidden"].into_iter().for_each(write);
            // ramfs stands in for any file system but tmpfs.
            for (name, kind) in [("memory", "tmpfs"), ("hidden", "tmpfs"), ("own_disk", "ramfs")] {
                mount(Some(kind), &volume(name), Some(kind), MsFlags::empty(), None::<&str>).unwrap();
            }
            ["memory", "own_disk"].into_iter().for_each(write);

            let mut left = Leftovers::default();
            directories(&run, &data, true, &mut left);
            assert_eq!(left, Leftovers::default());
            assert!(!data.join("volumes/memory").exists());
            for name in ["plain", "hidden", "own_disk"] {
                assert_eq!(fs::read_to_string(volume(name).join("rows")).unwrap(), name);
            }
        });
    }

    #[test]
    fn only_what_is_ours_is_deleted() {
        let root = tempfile::tempdir().unwrap();
        let (run, data) = (root.path().join("run"), root.path().join("data"));
        for path in ["run/tasks/a/bundle", "run/netns", "data/images/blobs", "data/ledger"] {
            fs::create_dir_all(root.path().join(path)).unwrap();
        }
        fs::write(run.join("lock"), "").unwrap();
        // Only there where the kernel can encrypt.
        fs::write(run.join(roster_agent_network::KEY_FILE), "").unwrap();
        fs::write(data.join("precious"), "").unwrap();
        let mut left = Leftovers::default();
        directories(&run, &data, false, &mut left);
        assert_eq!(left, Leftovers::default());
        assert!(!run.exists() && data.join("images/blobs").exists());

        directories(&run, &data, true, &mut left);
        assert!(data.join("precious").exists() && !data.join("images").exists());
        assert!(left.0.len() == 1 && left.0[0].contains("not empty"), "{left:?}");
    }
}
