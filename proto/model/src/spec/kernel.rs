//! A container's kernel settings that do not affect its privileges, and cgroup settings other than limits.

use std::{collections::BTreeMap, path::PathBuf};

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KernelSettings {
    /// Keyed by the setrlimit(2) name, in lower case and without `RLIMIT_`.
    pub ulimits: BTreeMap<String, Ulimit>,
    pub sysctls: BTreeMap<String, String>,
    /// Size of `/dev/shm` in bytes. `None`: 64 MiB.
    pub shm_size: Option<u64>,
    pub oom_score_adj: Option<i32>,
}

/// `None` is no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ulimit {
    pub soft: Option<u64>,
    pub hard: Option<u64>,
}

/// cgroup settings other than limits and reservations. An unset field keeps the kernel's default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Controls {
    /// Limit on memory plus swap, in bytes. `None`: equal to the memory limit, so nothing is swapped.
    pub memory_swap: Option<MemorySwap>,
    /// Percent. cgroup v1 only.
    pub swappiness: Option<u32>,
    /// cgroup v1 only.
    pub oom_kill_disable: bool,
    pub cpu_shares: Option<u64>,
    /// Microseconds.
    pub cpu_period: Option<u64>,
    pub cpu_quota: Option<u64>,
    /// `0-2,4`.
    pub cpuset: Option<String>,
    pub block: BlockIo,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemorySwap {
    Unlimited,
    Bytes(u64),
}

/// Block I/O settings, by device path on the node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BlockIo {
    pub weight: Option<u16>,
    pub device_weights: BTreeMap<PathBuf, u16>,
    /// Bytes per second.
    pub read_bps: BTreeMap<PathBuf, u64>,
    pub write_bps: BTreeMap<PathBuf, u64>,
    /// Operations per second.
    pub read_iops: BTreeMap<PathBuf, u64>,
    pub write_iops: BTreeMap<PathBuf, u64>,
}
