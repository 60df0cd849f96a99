use std::os::unix::fs::PermissionsExt;

use super::*;
use crate::host::data_dir::DataDirectory;

/// Checks for a due backup at each of these hours. Returns the hours of all backups in the directory.
fn check_at(dir: &Path, cluster: &str, hours: &[u64]) -> Vec<u64> {
    for hour in hours {
        save_if_due(dir, cluster, Timestamp(hour * 3_600_000_000), || hour.to_string().into()).unwrap();
    }
    let mut paths: Vec<_> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths.iter().map(|path| fs::read_to_string(path).unwrap().parse().unwrap()).collect()
}

#[test]
fn a_clock_jump_costs_one_daily_backup() {
    let dir = tempfile::tempdir().unwrap();
    assert_eq!(check_at(dir.path(), "a", &[1, 2, 23, 24, 25, 48]), [1, 24, 48]);
    assert_eq!(check_at(dir.path(), "a", &[9000, 9001, 50, 51, 72]), [1, 24, 48, 9000, 50, 72]);
    assert_eq!(check_at(dir.path(), "a", &[96, 120, 144, 168, 192]), [50, 72, 96, 120, 144, 168, 192]);
}

#[test]
fn daily_backups_are_private_and_outlive_the_membership() {
    let dir = tempfile::tempdir().unwrap();
    let data_dir = DataDirectory::new(dir.path().to_owned(), None);
    check_at(&data_dir.backups(), "a", &[1]);
    data_dir.empty().unwrap();
    let days: Vec<u64> = (1..20).map(|day| 24 * day).collect();
    assert_eq!(check_at(&data_dir.backups(), "b", &days).len(), 1 + KEPT);
    let paths = [data_dir.backups(), data_dir.backups().join("a-00001-1970-01-01T010000Z.backup")];
    assert_eq!(paths.map(|path| fs::metadata(path).unwrap().permissions().mode() & 0o777), [0o700, 0o600]);
}
