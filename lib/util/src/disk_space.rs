//! Room on a disk for what is kept only in case somebody wants it.

use std::{io, path::Path};

use nix::sys::statvfs::statvfs;

/// A twentieth of the disk stays free of such things.
const FREE_SHARE: u64 = 20;
/// Of a large disk no more than this: a hundred free gigabytes are no emergency.
const MOST_FREE: u64 = 2 << 30;

/// Who fails to write a line may find some room a moment later.
const NOTHING: u64 = 1 << 20;

/// Where more of a disk is used, in percent, old images go until only so much is.
const FILLING: std::ops::Range<u64> = 80..85;

pub fn has_room(dir: &Path) -> io::Result<bool> {
    let (used, available) = usage(dir)?;
    Ok(available >= kept_free(used + available))
}

/// Whether it is time to remove what was not used for long; with `removing`, whether to go on with that.
pub fn is_filling(dir: &Path, removing: bool) -> io::Result<bool> {
    let (used, available) = usage(dir)?;
    let share = if removing { FILLING.start } else { FILLING.end };
    Ok(used * 100 > (used + available) * share)
}

/// Whether hardly anything can be written.
pub fn is_full(dir: &Path) -> io::Result<bool> {
    Ok(usage(dir)?.1 < NOTHING)
}

/// Bytes, as df(1) counts: what is reserved for root is nobody's.
fn usage(dir: &Path) -> io::Result<(u64, u64)> {
    let disk = statvfs(dir)?;
    let used = (disk.blocks() - disk.blocks_free()) * disk.fragment_size();
    Ok((used, disk.blocks_available() * disk.fragment_size()))
}

/// Bytes, of a disk with so many to use.
fn kept_free(usable: u64) -> u64 {
    (usable / FREE_SHARE).min(MOST_FREE)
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
