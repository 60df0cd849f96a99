//! The resource usage of the whole host, from proc_stat(5) and proc_meminfo(5).

mod devices;

use std::{fs, path::Path};

use nix::unistd::{SysconfVar, sysconf};
use roster_proto::wire::{self, usage};
use roster_shim::clock::BootTime;

use super::top::Units;

const KIB: u64 = 1024;

/// Nanoseconds of all CPUs since boot.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct CpuTimes {
    pub(super) busy: u64,
    /// Without niced processes, which have a lower priority, and with the time that the hypervisor has stolen.
    unavailable: u64,
    total: u64,
}

impl CpuTimes {
    pub(super) fn read() -> Option<Self> {
        Self::parse(&fs::read_to_string("/proc/stat").ok()?)
    }

    fn parse(stat: &str) -> Option<Self> {
        let times = stat.lines().find_map(|line| line.strip_prefix("cpu "))?;
        let nanos = |ticks: &str| Some(Units::of_host().micros(ticks.parse().ok()?).saturating_mul(1000));
        let times: Vec<u64> = times.split_whitespace().map_while(nanos).collect();
        // Guest time, which follows, is included in user time.
        let [user, nice, system, idle, iowait, interrupts, soft_interrupts, steal, ..] = times[..] else { return None };
        let sum = |times: &[u64]| times.iter().copied().fold(0, u64::saturating_add);
        let used = sum(&[user, system, interrupts, soft_interrupts]);
        Some(Self {
            busy: sum(&[used, nice]),
            unavailable: sum(&[used, steal]),
            total: sum(&[used, nice, steal, idle, iowait]),
        })
    }
}

/// Bytes.
#[derive(Debug)]
pub(super) struct Memory {
    /// What cannot be reclaimed.
    pub(super) used: u64,
    pub(super) total: u64,
}

impl Memory {
    pub(super) fn read() -> Option<Self> {
        let text = fs::read_to_string("/proc/meminfo").ok()?;
        let bytes = |key: &str| {
            let kib: u64 =
                text.lines().find_map(|line| line.strip_prefix(key))?.split_whitespace().next()?.parse().ok()?;
            Some(kib.saturating_mul(KIB))
        };
        let total = bytes("MemTotal:")?;
        Some(Self { used: total.saturating_sub(bytes("MemAvailable:")?), total })
    }
}

pub(super) fn usage() -> Option<usage::Host> {
    let (cpu, memory) = (CpuTimes::read()?, Memory::read()?);
    let (disk_busy, network_busy) = devices::busy_times();
    Some(usage::Host {
        cpu_total: cpu.total,
        cpu_unavailable: cpu.unavailable,
        memory: memory.used,
        memory_total: memory.total,
        disk_busy,
        network_busy,
        cpus: sysconf(SysconfVar::_NPROCESSORS_ONLN).ok().flatten().and_then(|it| it.try_into().ok()).unwrap_or(0),
    })
}

/// The host's usage in the form of a container's.
pub(super) fn counters(data_dir: &Path) -> Option<wire::Usage> {
    let host = usage()?;
    // In a system container, the interface to the outside has no device.
    let is_uplink =
        |name: &str| name.starts_with("eth") || Path::new("/sys/class/net").join(name).join("device").exists();
    Some(wire::Usage {
        at: u64::try_from(BootTime::now().0.as_micros()).unwrap_or(u64::MAX),
        cpu: CpuTimes::read().map(|times| times.busy),
        memory: Some(host.memory),
        memory_limit: host.memory_total,
        network: fs::read_to_string("/proc/self/net/dev").ok().map(|text| traffic(&text, is_uplink)),
        block: devices::transferred(),
        files: space(data_dir),
        host: Some(host),
        ..Default::default()
    })
}

/// Usage of the file system that has this path. `None`: it is being removed.
pub(super) fn space(disk: &Path) -> Option<usage::Space> {
    let stat = nix::sys::statvfs::statvfs(disk).ok()?;
    let (size, free) = (stat.blocks(), stat.blocks_free());
    let bytes = |blocks: u64| blocks.saturating_mul(stat.fragment_size());
    Some(usage::Space { used: bytes(size.saturating_sub(free)), limit: bytes(size) })
}

/// The sum over the interfaces in a `net/dev` file of proc(5) for whose name `counts` is true.
pub(super) fn traffic(dev: &str, counts: impl Fn(&str) -> bool) -> usage::Traffic {
    let mut sum = usage::Traffic { r#in: 0, out: 0 };
    for line in dev.lines() {
        let Some((name, counters)) = line.split_once(':').filter(|(name, _)| counts(name.trim())) else { continue };
        let counters: Vec<u64> = counters.split_whitespace().filter_map(|number| number.parse().ok()).collect();
        if let [received, _, _, _, _, _, _, _, sent, ..] = counters[..] {
            sum.r#in = sum.r#in.saturating_add(received);
            sum.out = sum.out.saturating_add(sent);
        } else {
            tracing::debug!(interface = name, "cannot parse the interface's counters");
        }
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_time_is_not_busy() {
        let tick = Units::of_host().micros(1) * 1000;
        let stat = "cpu  10 1 5 900 70 2 3 50 8 0\ncpu0 1 1 1 1 1 1 1 0 0 0\nctxt 5\n";
        assert_eq!(
            CpuTimes::parse(stat),
            Some(CpuTimes { busy: 21 * tick, unavailable: 70 * tick, total: 1041 * tick })
        );
        assert_eq!(CpuTimes::parse("cpu  10 1\n"), None);
        assert!(usage().is_some_and(|host| host.cpu_unavailable > 0 && host.memory > 0));
    }

    #[test]
    fn interfaces_are_added_up() {
        let dev = "Inter-|   Receive                            |  Transmit\n \
            face |bytes    packets errs drop fifo frame compressed multicast|bytes    packets errs drop\n    \
            lo:    9000      10    0    0    0     0          0         0     9000      10    0    0    0     0       0  0\n  \
            eth0:     100       1    0    0    0     0          0         0      200       2    0    0    0     0       0  0\n  \
            eth1:       7       1    0    0    0     0          0         0        9       2    0    0    0     0       0  0\n";
        assert_eq!(traffic(dev, |name| name != "lo"), usage::Traffic { r#in: 107, out: 209 });
        assert_eq!(traffic("eth0: many\n", |_| true), usage::Traffic { r#in: 0, out: 0 });
    }
}
