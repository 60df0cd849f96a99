//! Reads and writes a cgroup's CPU quota: `cpu.max` on v2, `cpu.cfs_quota_us` on v1.
//!
//! Source: the kernel's Documentation/scheduler/sched-bwc.rst and cgroup-v2.rst.

use std::io;

use cgroups_rs::cpu::CpuController;

use super::{CgroupDirs, dirs::io_error};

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
        let cpu = self.cpu()?;
        let time = u64::try_from(cpu.cfs_quota().map_err(io_error)?).ok();
        Ok(Quota { time, period: cpu.cfs_period().map_err(io_error)? })
    }

    /// Sets the quota and keeps the current period.
    pub fn set_quota(&self, quota: Quota) -> io::Result<()> {
        let time = quota.time.map_or(-1, |time| i64::try_from(time).unwrap_or(i64::MAX));
        self.cpu()?.set_cfs_quota(time).map_err(io_error)
    }

    fn cpu(&self) -> io::Result<CpuController> {
        let with = |file: &str, is_v2| {
            self.0.iter().find(|dir| dir.join(file).exists()).map(|dir| CpuController::new(dir.clone(), is_v2))
        };
        let found = with("cpu.max", true).or_else(|| with("cpu.cfs_quota_us", false));
        found.ok_or_else(|| io::Error::other("this host's cgroups do not support CPU quotas"))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn both_interfaces_say_the_same() {
        let dir = tempfile::tempdir().expect("a directory");
        let groups = CgroupDirs(vec![dir.path().join("none"), dir.path().to_owned()]);
        assert!(groups.quota().is_err());
        let fifth = Quota::of(200_000_000, 100_000);
        assert_eq!(fifth, Quota { time: Some(20_000), period: 100_000 });
        assert_eq!(Quota::of(1, 100_000).time, Some(MIN_QUOTA));
        for (file, unlimited, reported) in
            [("cpu.cfs_quota_us", "-1\n", "20000"), ("cpu.max", "max 100000\n", "20000 100000")]
        {
            fs::write(dir.path().join("cpu.cfs_period_us"), "100000\n").expect("written");
            fs::write(dir.path().join(file), unlimited).expect("written");
            assert_eq!(groups.quota().expect("read"), Quota { time: None, period: 100_000 });
            groups.set_quota(fifth).expect("written");
            assert_eq!(fs::read_to_string(dir.path().join(file)).expect("read"), reported);
        }
    }
}
