//! A container's resource usage, read from its cgroup and its network namespace.
//!
//! On cgroup v1, a container has no cgroups for CPU time and block I/O unless it has such limits (see
//! [`roster_runtime::cgroup`]). Its processes are then summed individually, each including its exited children.

use std::{fs, io};

use roster_agent_containers::linux::{LinuxRuntime, RunningContainer};
use roster_proto::wire::{self, container_answer::Answer, usage};
use roster_runtime::cgroup::{BlkioEntry, Stats};
use roster_shim::clock::BootTime;
use roster_util::task::blocking;
use tokio::sync::mpsc;

use super::{
    host, of_each,
    processes::{Process, all},
    top::Units,
};
use crate::session::Failure;

pub(super) async fn measure(
    runtime: &LinuxRuntime,
    tasks: Vec<String>,
    answers: mpsc::Sender<wire::ContainerAnswer>,
) -> Result<(), Failure> {
    // Reading a link speed waits for the kernel's RTNL lock.
    let host = blocking(host::usage).await;
    of_each(runtime, tasks, answers, move |seen| read_usage(seen, host).map(|usage| Answer::Usage(usage.into()))).await
}

pub(super) fn read_usage(seen: &RunningContainer, host: Option<usage::Host>) -> io::Result<wire::Usage> {
    let stats = seen.cgroup.basic_stats();
    let counts = (stats.cpu.usage.total, stats.blkio.io_service_bytes_recursive.as_deref().map(blocks));
    // Read the processes only if the cgroups lack a value.
    let processes = if counts.0.is_none() || counts.1.is_none() { all(seen)?.0 } else { Vec::new() };
    let limit = stats.memory.usage.limit.unwrap_or(u64::MAX);
    let pressure = |psi: &Option<roster_runtime::cgroup::Pressure>| {
        psi.as_ref().map(|psi| usage::Pressure { some: psi.some.avg10, full: psi.full.avg10 })
    };
    let throttling =
        stats.cpu.throttling.periods.filter(|periods| *periods > 0).zip(stats.cpu.throttling.throttled_periods);
    Ok(wire::Usage {
        cpu: counts.0.or_else(|| Some(times(&processes))),
        memory: used(&stats),
        memory_limit: limit.min(host.map_or(u64::MAX, |host| host.memory_total)),
        network: network(seen),
        block: counts.1.or_else(|| blocks_of(&processes)),
        block_operations: stats.blkio.io_serviced_recursive.as_deref().map(blocks),
        io_stalled: stats.blkio.psi.as_ref().map(|psi| psi.some.total),
        pids: stats.pids.current,
        pids_limit: stats.pids.limit,
        cpu_pressure: pressure(&stats.cpu.psi),
        memory_pressure: pressure(&stats.memory.psi),
        io_pressure: pressure(&stats.blkio.psi),
        throttling: throttling.map(|(periods, throttled)| usage::Throttling { periods, throttled }),
        host,
        files: seen.disk.as_deref().and_then(host::space),
        at: u64::try_from(BootTime::now().0.as_micros()).unwrap_or(u64::MAX),
    })
}

/// The container's CPU time in nanoseconds.
pub(super) fn cpu_time(seen: &RunningContainer) -> io::Result<u64> {
    match seen.cgroup.basic_stats().cpu.usage.total {
        Some(time) => Ok(time),
        None => Ok(times(&all(seen)?.0)),
    }
}

/// Memory usage without inactive page cache, which the kernel reclaims before memory runs short.
pub(super) fn used(stats: &Stats) -> Option<u64> {
    let usage = stats.memory.usage.usage?;
    let raw = stats.memory.raw.as_ref();
    let idle = raw.and_then(|raw| raw.get("total_inactive_file").or_else(|| raw.get("inactive_file")));
    Some(usage.saturating_sub(idle.copied().unwrap_or(0)))
}

fn blocks(entries: &[BlkioEntry]) -> usage::Traffic {
    let sum =
        |op: &str| entries.iter().filter(|entry| entry.op.eq_ignore_ascii_case(op)).map(|entry| entry.value).sum();
    usage::Traffic { r#in: sum("read"), out: sum("write") }
}

/// The processes' total CPU time in nanoseconds.
fn times(processes: &[Process]) -> u64 {
    let ticks = processes.iter().map(|process| process.stat.own_time + process.stat.children_time).sum();
    Units::of_host().micros(ticks).saturating_mul(1000)
}

/// Block I/O from proc_pid_io(5), which includes exited children.
fn blocks_of(processes: &[Process]) -> Option<usage::Traffic> {
    let mut sum = None;
    for process in processes {
        let Ok(text) = fs::read_to_string(format!("/proc/{}/io", process.pid)) else { continue };
        let number = |key: &str| text.lines().find_map(|line| line.strip_prefix(key)?.trim().parse::<u64>().ok());
        let sum = sum.get_or_insert(usage::Traffic { r#in: 0, out: 0 });
        sum.r#in += number("read_bytes:").unwrap_or(0);
        sum.out += number("write_bytes:").unwrap_or(0);
    }
    sum
}

/// Network traffic. `None` on the host network, whose traffic is not the container's.
fn network(seen: &RunningContainer) -> Option<usage::Traffic> {
    let namespace = |pid: &str| fs::read_link(format!("/proc/{pid}/ns/net")).ok();
    let pid = seen.init.pid.to_string();
    if namespace(&pid)? == namespace("self")? {
        return None;
    }
    let text = fs::read_to_string(format!("/proc/{pid}/net/dev")).ok()?;
    // If init has exited, its PID may have been reused during the read.
    seen.init.is_running().then(|| host::traffic(&text, |name| name != "lo"))
}
