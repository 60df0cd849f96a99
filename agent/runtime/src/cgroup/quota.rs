//! Reads and writes a cgroup's CPU quota: `cpu.max` on v2, `cpu.cfs_quota_us` on v1.
//!
//! Source: the kernel's Documentation/scheduler/sched-bwc.rst and cgroup-v2.rst.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use super::CgroupDirs;

/// The smallest quota that the kernel accepts, in microseconds.
const MIN_QUOTA: u64 = 1_000;
const NANO: u128 = 1_000_000_000;

/// A CPU quota, in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quota {
    /// CPU time per period, across all CPUs; `None`: no limit.
    pub time: Option<u64>,
    pub period: u64,
}

impl Quota {
    /// The quota for `nano_cpus` billionths of a CPU.
    pub fn of(nano_cpus: u64, period: u64) -> Self {
        let time = u128::from(nano_cpus) * u128::from(period) / NANO;
        Self { time: Some(u64::try_from(time).unwrap_or(u64::MAX).max(MIN_QUOTA)), period }
    }
}

impl CgroupDirs {
    pub fn quota(&self) -> io::Result<Quota> {
        match self.quota_file()? {
            File::V2(path) => {
                let text = fs::read_to_string(&path)?;
                let mut words = text.split_whitespace();
                let (time, period) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
                let time = if time == "max" { None } else { Some(number(&path, time)?) };
                Ok(Quota { time, period: number(&path, period)? })
            }
            File::V1(path) => {
                let text = fs::read_to_string(&path)?;
                let time = if text.starts_with('-') { None } else { Some(number(&path, &text)?) };
                let path = path.with_file_name("cpu.cfs_period_us");
                Ok(Quota { time, period: number(&path, &fs::read_to_string(&path)?)? })
            }
        }
    }

    /// Sets the quota and keeps the current period.
    pub fn set_quota(&self, quota: Quota) -> io::Result<()> {
        let time = quota.time.map(|time| time.to_string());
        match self.quota_file()? {
            File::V2(path) => fs::write(path, time.as_deref().unwrap_or("max")),
            File::V1(path) => fs::write(path, time.as_deref().unwrap_or("-1")),
        }
    }

    fn quota_file(&self) -> io::Result<File> {
        let there = |name: &str| self.0.iter().map(|dir| dir.join(name)).find(|path| path.exists());
        let found = there("cpu.max").map(File::V2).or_else(|| there("cpu.cfs_quota_us").map(File::V1));
        found.ok_or_else(|| io::Error::other("this host's cgroups do not support CPU quotas"))
    }
}

enum File {
    V1(PathBuf),
    V2(PathBuf),
}

fn number(path: &Path, text: &str) -> io::Result<u64> {
    text.trim().parse().map_err(|_| io::Error::other(format!("{} has the unexpected content {text:?}", path.display())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_interfaces_say_the_same() {
        let dir = tempfile::tempdir().expect("a directory");
        let groups = CgroupDirs(vec![dir.path().join("none"), dir.path().to_owned()]);
        assert!(groups.quota().is_err());
        let fifth = Quota::of(200_000_000, 100_000);
        assert_eq!(fifth, Quota { time: Some(20_000), period: 100_000 });
        assert_eq!(Quota::of(1, 100_000).time, Some(MIN_QUOTA));
        for (file, unlimited, told) in [("cpu.cfs_quota_us", "-1\n", "20000"), ("cpu.max", "max 100000\n", "20000")] {
            fs::write(dir.path().join("cpu.cfs_period_us"), "100000\n").expect("written");
            fs::write(dir.path().join(file), unlimited).expect("written");
            assert_eq!(groups.quota().expect("read"), Quota { time: None, period: 100_000 });
            groups.set_quota(fifth).expect("written");
            assert_eq!(fs::read_to_string(dir.path().join(file)).expect("read"), told);
        }
    }
}
