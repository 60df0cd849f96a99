//! Disk space measurements, and thresholds for data that is kept only in case it is needed.

use std::{io, path::Path};

use nix::sys::{
    statfs::{EXT4_SUPER_MAGIC, statfs},
    statvfs::statvfs,
};

/// One twentieth of the disk is kept free of such data.
const FREE_SHARE: u64 = 20;
/// Upper limit of that reserve: on a large disk, a hundred free gigabytes are not an emergency.
const MAX_RESERVE: u64 = 2 << 30;

/// A disk with fewer free bytes counts as full. Not zero, because a little space may be free right after a failed
/// write.
const FULL_THRESHOLD: u64 = 1 << 20;

/// Disk usage thresholds in percent: above the upper one, old images are removed until usage falls to the lower one.
const FILLING: std::ops::Range<u64> = 80..85;

/// In bytes.
#[derive(Clone, Copy, Debug)]
pub struct Room {
    pub free: u64,
    /// What should stay free.
    pub reserve: u64,
}

pub fn room(dir: &Path) -> io::Result<Room> {
    let (used, free) = usage(dir)?;
    Ok(Room { free, reserve: kept_free(used + free) })
}

pub fn has_room(dir: &Path) -> io::Result<bool> {
    room(dir).map(|room| room.free >= room.reserve)
}

/// Whether to start removing long-unused data or, with `removing`, whether to continue.
pub fn is_filling(dir: &Path, removing: bool) -> io::Result<bool> {
    let (used, available) = usage(dir)?;
    let share = if removing { FILLING.start } else { FILLING.end };
    Ok(used * 100 > (used + available) * share)
}

/// Whether the disk is practically full.
pub fn is_full(dir: &Path) -> io::Result<bool> {
    Ok(usage(dir)?.1 < FULL_THRESHOLD)
}

/// What root can still allocate on a disk.
#[derive(Clone, Copy, Debug)]
pub struct Available {
    pub bytes: u64,
    /// `None`: the file system has no fixed number of inodes.
    pub inodes: Option<u64>,
}

/// Includes ext4's reserve for root, with which the daemons still work on a disk that df(1) shows as full.
pub fn available_to_root(dir: &Path) -> io::Result<Available> {
    /// ext4 reports up to this many blocks as free that not even root can use.
    const METADATA_RESERVE: u64 = 4096;
    let disk = statvfs(dir)?;
    let mut blocks = disk.blocks_available();
    // On other file systems, the remaining free blocks are not root's: btrfs counts its unused metadata space there.
    if statfs(dir)?.filesystem_type() == EXT4_SUPER_MAGIC {
        blocks = blocks.max(disk.blocks_free().saturating_sub(METADATA_RESERVE));
    }
    Ok(Available { bytes: blocks * disk.fragment_size(), inodes: (disk.files() > 0).then(|| disk.files_free()) })
}

/// Used and available bytes, as df(1) counts them: blocks reserved for root are in neither.
fn usage(dir: &Path) -> io::Result<(u64, u64)> {
    let disk = statvfs(dir)?;
    let used = (disk.blocks() - disk.blocks_free()) * disk.fragment_size();
    Ok((used, disk.blocks_available() * disk.fragment_size()))
}

/// The bytes to keep free on a disk with `usable` bytes.
fn kept_free(usable: u64) -> u64 {
    (usable / FREE_SHARE).min(MAX_RESERVE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_of_small_disks_stays_free_and_two_gibibytes_of_large_ones() {
        assert_eq!(kept_free(20 << 30), 1 << 30);
        assert_eq!(kept_free(40 << 30), 2 << 30);
        assert_eq!(kept_free(4 << 40), 2 << 30);
    }
}
