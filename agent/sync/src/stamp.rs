//! Decides when an unchanged stamp (inode, size, mtime and ctime) proves that a file is unchanged.
//!
//! A stamp alone misses changes, so it is recorded only for a file that is *settled*, by these steps before it is read:
//!
//! 1. Take the stamp. It includes the ctime, because programs can set the mtime back.
//! 2. Require a ctime that is over two seconds old. Timestamps are coarse, so a second write could get the same one.
//! 3. Call `lseek(SEEK_DATA)`. A `write` updates the stamp when it begins, and this waits until it has ended.
//! 4. Write back the dirty pages. A store through `mmap` updates the stamp only if it goes to a clean page.
//!
//! This holds on ext4, XFS and btrfs. On other file systems, such as tmpfs, whose pages never become clean, no file is
//! settled.

use std::{num::NonZeroU64, os::fd::AsRawFd, time::Duration};

use nix::{
    errno::Errno,
    libc,
    sys::{
        stat::{FileStat, SFlag},
        statfs::{BTRFS_SUPER_MAGIC, EXT4_SUPER_MAGIC, FsType, XFS_SUPER_MAGIC, fstatfs},
        time::TimeSpec,
    },
    time::{ClockId, clock_gettime},
    unistd::Whence,
};

use crate::{
    error::{Context, Result},
    hash::Hasher,
    node::{Node, file_type},
    segments,
};

pub(crate) const MIN_AGE: Duration = Duration::from_secs(2);

/// A hash of the stamp's fields.
#[derive(Clone, Copy, PartialEq)]
pub(crate) struct Stamp(NonZeroU64);

impl Stamp {
    pub(crate) fn new(hasher: &Hasher, stat: &FileStat) -> Self {
        // Subvolumes of btrfs have the same inode numbers, but different device numbers.
        let [device, inode] = [stat.st_dev, stat.st_ino].map(u64::cast_signed);
        let fields =
            [device, inode, stat.st_size, stat.st_mtime, stat.st_mtime_nsec, stat.st_ctime, stat.st_ctime_nsec];
        let hash = u64::from_le_bytes(hasher.data(fields.map(i64::to_le_bytes).as_flattened()));
        Self(NonZeroU64::new(hash).unwrap_or(NonZeroU64::MIN))
    }

    pub(crate) fn to_bytes(self) -> [u8; 8] {
        self.0.get().to_le_bytes()
    }
}

/// Settles the files of one root.
pub(crate) struct Settler {
    file_system: FsType,
    min_age: Duration,
}

impl Settler {
    /// `None` if stamps cannot be trusted on the root's file system.
    pub(crate) fn new(root: &Node, min_age: Duration) -> Result<Option<Self>> {
        let file_system = fstatfs(&root.file).context("inspect the file system of", &root.path)?.filesystem_type();
        let is_trusted = [EXT4_SUPER_MAGIC, XFS_SUPER_MAGIC, BTRFS_SUPER_MAGIC].contains(&file_system);
        Ok(is_trusted.then_some(Self { file_system, min_age }))
    }

    /// Returns the file's status, and whether it is settled. A regular file must be open for reading.
    pub(crate) fn settle(&self, node: &Node) -> Result<(FileStat, bool)> {
        // No later change gets an earlier time than this clock's. It is read first, so that a delay cannot add age.
        let now = clock_gettime(ClockId::CLOCK_REALTIME_COARSE).context("read the clock for", &node.path)?;
        let stat = node.stat()?;
        let is_old = TimeSpec::new(stat.st_ctime, stat.st_ctime_nsec) < now - TimeSpec::from(self.min_age);
        if is_old && file_type(stat.st_mode) == SFlag::S_IFREG {
            segments::seek(node, 0, Whence::SeekData)?;
            self.write_back(node)?;
        }
        Ok((stat, is_old))
    }

    /// The pages only have to become clean, not durable. Unlike `fdatasync`, `sync_file_range` does not flush the
    /// disk's cache, and so costs nothing for a clean file. It is not enough on btrfs, which compresses pages in the
    /// background before it marks them as clean.
    fn write_back(&self, node: &Node) -> Result<()> {
        if self.file_system == BTRFS_SUPER_MAGIC {
            return node.file.sync_data().context("write back", &node.path);
        }
        let flags = libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
        // SAFETY: the call takes no pointers, and the descriptor stays open while `node` is borrowed.
        let result = unsafe { libc::sync_file_range(node.file.as_raw_fd(), 0, 0, flags) };
        Errno::result(result).map(drop).context("write back", &node.path)
    }
}
