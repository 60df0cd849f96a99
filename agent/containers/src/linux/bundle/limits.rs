//! Cgroup resources, ulimits and sysctls. No I/O.

use std::collections::{BTreeMap, HashMap};

use oci_spec::{
    OciSpecError,
    runtime::{
        LinuxBlockIo, LinuxBlockIoBuilder, LinuxCpu, LinuxCpuBuilder, LinuxMemory, LinuxMemoryBuilder,
        LinuxPidsBuilder, LinuxResources, LinuxThrottleDevice, LinuxThrottleDeviceBuilder, LinuxWeightDeviceBuilder,
        PosixRlimit, PosixRlimitBuilder, PosixRlimitType,
    },
};
use roster_model::{
    assignment::Assignment,
    spec::{BlockIo, MemorySwap, NetworkMode, Resources, TaskSpec},
};

use crate::linux::devices::HostDevices;

/// The CFS period in microseconds: the kernel's and Docker's default.
const CPU_PERIOD: u64 = 100_000;
/// The smallest CFS quota that the kernel accepts, in microseconds.
const MIN_QUOTA: u64 = 1_000;
/// Docker's defaults for a container's own network namespace: any user may bind any port, and ping.
const NETWORK_SYSCTLS: [(&str, &str); 2] =
    [("net.ipv4.ip_unprivileged_port_start", "0"), ("net.ipv4.ping_group_range", "0 2147483647")];

/// How far the default `oom_score_adj` is above the agent's. With the agent's systemd unit, the default is zero.
const OOM_SCORE_MARGIN: i32 = 500;
/// The default `oom_score_adj` stays below that of builds.
const MAX_OOM_SCORE: i32 = 800;
/// By default, a container may use this fraction of the budget's processes.
const PROCESS_DIVISOR: u64 = 4;

/// What all containers of the host may use together.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    /// In bytes.
    pub memory: u64,
    /// Threads count too. `None` if the kernel cannot limit them.
    pub processes: Option<u64>,
    /// The agent's own `oom_score_adj`.
    pub agent_oom_score: i32,
}

impl Budget {
    /// The OOM killer adds this value to a process's usage, in thousandths of the memory. Subtracting the reservation
    /// therefore ranks a process within it below all processes without one.
    fn oom_score(self, reservation: Option<u64>) -> i32 {
        let reserved = reservation.unwrap_or(0).saturating_mul(1000).div_ceil(self.memory.max(1));
        let reserved = i32::try_from(reserved).unwrap_or(i32::MAX).min(OOM_SCORE_MARGIN - 1);
        (self.agent_oom_score + OOM_SCORE_MARGIN).clamp(0, MAX_OOM_SCORE) - reserved
    }

    /// The new score of a running process, if it needs one. `reservation` is `None` while its container exceeds it.
    /// A score that no reservation can give was set by the process itself, and stays.
    pub(in crate::linux) fn corrected_oom_score(self, current: i32, reservation: Option<u64>) -> Option<i32> {
        let defaults = self.oom_score(Some(u64::MAX))..=self.oom_score(None);
        let score = self.oom_score(reservation);
        (score != current && defaults.contains(&current)).then_some(score)
    }
}

/// The score with which a container starts.
pub(super) fn oom_score_adj(task: &TaskSpec, budget: Budget) -> i32 {
    task.kernel.oom_score_adj.unwrap_or(budget.oom_score(task.resources.reservations.memory))
}

fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

pub(super) fn resources(
    assignment: &Assignment,
    devices: &HostDevices,
    budget: Budget,
) -> Result<LinuxResources, OciSpecError> {
    let mut resources = LinuxResources::default();
    let wanted = &assignment.spec.resources;
    let default_pids = match budget.processes {
        Some(total) if !assignment.unlimited_pids => Some(total.div_ceil(PROCESS_DIVISOR)),
        _ => None,
    };
    if let Some(pids) = wanted.limits.pids.or(default_pids) {
        resources.set_pids(Some(LinuxPidsBuilder::default().limit(signed(pids)).build()?));
    }
    let memory = memory(wanted)?;
    resources.set_memory(Some(memory).filter(|memory| *memory != LinuxMemory::default()));
    let cpu = cpu(wanted)?;
    resources.set_cpu(Some(cpu).filter(|cpu| *cpu != LinuxCpu::default()));
    let block = block(&wanted.controls.block, devices)?;
    // Set even without a limit, so that the container's I/O is accounted.
    resources.set_block_io(Some(block));
    Ok(resources)
}

/// By default the memory limit covers memory and swap together, so a container that exceeds it is killed, not swapped.
fn memory(wanted: &Resources) -> Result<LinuxMemory, OciSpecError> {
    let controls = &wanted.controls;
    let mut memory = LinuxMemoryBuilder::default().build()?;
    if let Some(bytes) = wanted.limits.memory.map(signed) {
        memory.set_limit(Some(bytes));
        memory.set_swap(Some(match controls.memory_swap {
            None => bytes,
            Some(MemorySwap::Unlimited) => -1,
            Some(MemorySwap::Bytes(both)) => signed(both),
        }));
    }
    memory.set_reservation(wanted.reservations.memory.map(signed));
    memory.set_swappiness(controls.swappiness.map(u64::from));
    memory.set_disable_oom_killer(controls.oom_kill_disable.then_some(true));
    Ok(memory)
}

fn cpu(wanted: &Resources) -> Result<LinuxCpu, OciSpecError> {
    let controls = &wanted.controls;
    let mut cpu = LinuxCpuBuilder::default().build()?;
    match wanted.limits.nano_cpus {
        Some(nano_cpus) => {
            let (quota, period) = quota(nano_cpus);
            cpu.set_quota(Some(quota)).set_period(Some(period));
        }
        None => {
            cpu.set_quota(controls.cpu_quota.map(signed)).set_period(controls.cpu_period);
        }
    }
    cpu.set_shares(controls.cpu_shares).set_cpus(controls.cpuset.clone());
    Ok(cpu)
}

/// Quota and period in microseconds.
pub(super) fn quota(nano_cpus: u64) -> (i64, u64) {
    let quota = (nano_cpus / (1_000_000_000 / CPU_PERIOD)).max(MIN_QUOTA);
    (signed(quota), CPU_PERIOD)
}

fn block(wanted: &BlockIo, devices: &HostDevices) -> Result<LinuxBlockIo, OciSpecError> {
    let number = |path: &std::path::PathBuf| devices.block.get(path).copied().unwrap_or_default();
    let throttle =
        |rates: &BTreeMap<std::path::PathBuf, u64>| -> Result<Option<Vec<LinuxThrottleDevice>>, OciSpecError> {
            let one = |(path, rate): (&std::path::PathBuf, &u64)| {
                let (major, minor) = number(path);
                LinuxThrottleDeviceBuilder::default().major(major).minor(minor).rate(*rate).build()
            };
            let all: Vec<_> = rates.iter().map(one).collect::<Result<_, _>>()?;
            Ok(Some(all).filter(|all| !all.is_empty()))
        };
    let weight = |(path, weight): (&std::path::PathBuf, &u16)| {
        let (major, minor) = number(path);
        LinuxWeightDeviceBuilder::default().major(major).minor(minor).weight(*weight).build()
    };
    let weights: Vec<_> = wanted.device_weights.iter().map(weight).collect::<Result<_, _>>()?;
    let mut block = LinuxBlockIoBuilder::default().build()?;
    block
        .set_weight(wanted.weight)
        .set_weight_device(Some(weights).filter(|weights| !weights.is_empty()))
        .set_throttle_read_bps_device(throttle(&wanted.read_bps)?)
        .set_throttle_write_bps_device(throttle(&wanted.write_bps)?)
        .set_throttle_read_iops_device(throttle(&wanted.read_iops)?)
        .set_throttle_write_iops_device(throttle(&wanted.write_iops)?);
    Ok(block)
}

/// Limits that the spec does not set are inherited from the agent.
pub(super) fn rlimits(task: &TaskSpec) -> Result<Vec<PosixRlimit>, OciSpecError> {
    let limit = |limit: Option<u64>| limit.unwrap_or(u64::MAX);
    task.kernel
        .ulimits
        .iter()
        .filter_map(|(name, both)| Some((rlimit(name)?, both)))
        .map(|(typ, both)| PosixRlimitBuilder::default().typ(typ).soft(limit(both.soft)).hard(limit(both.hard)).build())
        .collect()
}

/// The controller has validated the name.
fn rlimit(name: &str) -> Option<PosixRlimitType> {
    serde_json::from_value(format!("RLIMIT_{}", name.to_ascii_uppercase()).into()).ok()
}

pub(super) fn sysctls(task: &TaskSpec) -> HashMap<String, String> {
    // A network namespace shared with another container may be the host's.
    let has_own = !matches!(task.network, NetworkMode::Host | NetworkMode::Service(_));
    let defaults = NETWORK_SYSCTLS.iter().filter(|_| has_own);
    let mut sysctls: HashMap<String, String> =
        defaults.map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    for (name, value) in &task.kernel.sysctls {
        // A sysctl name may be written with dots or slashes.
        sysctls.retain(|default, _| default.replace('.', "/") != name.replace('.', "/"));
        sysctls.insert(name.clone(), value.clone());
    }
    sysctls
}
