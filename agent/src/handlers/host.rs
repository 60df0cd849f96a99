//! The resource usage of the whole host, from proc_stat(5) and proc_meminfo(5).

mod devices;

use std::fs;

use roster_proto::wire::usage;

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
    })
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
}
