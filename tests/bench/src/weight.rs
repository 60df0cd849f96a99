//! Memory and CPU usage of daemons and shims, from `/proc` (proc_pid_smaps_rollup(5), proc_pid_stat(5)).

use std::{
    fs,
    time::{Duration, Instant},
};

const MIB: f64 = 1024.0 * 1024.0;

fn rollup(pid: u32, field: &str) -> Option<f64> {
    let text = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'))?;
    line.split_whitespace().next()?.parse::<f64>().ok().map(|kib| kib * 1024.0 / MIB)
}

fn total(pids: &[u32], field: &str) -> f64 {
    pids.iter().filter_map(|pid| rollup(*pid, field)).sum()
}

/// Total resident memory of these processes, in MiB.
pub fn rss(pids: &[u32]) -> f64 {
    total(pids, "Rss")
}

/// What an orchestrator uses while nothing changes. Memory is in MiB.
#[derive(Clone, Copy, Debug)]
pub struct IdleUsage {
    pub rss: f64,
    pub pss: f64,
    pub anonymous: f64,
    pub cpu_percent: f64,
    pub pss_per_shim: f64,
}

impl IdleUsage {
    /// Sums the usage of `daemons`. `shim` is the process name of the shims.
    pub fn measure(daemons: &[u32], shim: &str) -> Result<Self, String> {
        // Let the activity from starting the containers settle.
        std::thread::sleep(Duration::from_secs(3));
        Ok(Self {
            rss: rss(daemons),
            pss: total(daemons, "Pss"),
            anonymous: total(daemons, "Anonymous"),
            cpu_percent: cpu_percent(daemons, Duration::from_secs(20)),
            pss_per_shim: pss_each(&named(shim)).ok_or_else(|| format!("no {shim} runs"))?,
        })
    }
}

/// Mean proportional set size (PSS) per process, in MiB.
fn pss_each(pids: &[u32]) -> Option<f64> {
    let each: Vec<f64> = pids.iter().filter_map(|pid| rollup(*pid, "Pss")).collect();
    (!each.is_empty()).then(|| each.iter().sum::<f64>() / each.len() as f64)
}

/// Finds processes by program name.
pub fn named(name: &str) -> Vec<u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries
        .filter_map(|entry| {
            let pid = entry.file_name().to_string_lossy().parse().ok()?;
            let comm = fs::read_to_string(entry.path().join("comm")).ok()?;
            (comm.trim_end() == name).then_some(pid)
        })
        .collect()
}

/// Seconds.
#[derive(Clone, Copy, Debug)]
pub struct CpuTime {
    pub own: f64,
    /// Of the descendants that have been waited for.
    pub children: f64,
}

impl CpuTime {
    pub fn of(pid: u32) -> Option<Self> {
        const USER_HZ: f64 = 100.0;
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
        let seconds = |index: usize| Some(fields.get(index)?.parse::<f64>().ok()? / USER_HZ);
        Some(Self { own: seconds(11)? + seconds(12)?, children: seconds(13)? + seconds(14)? })
    }
}

/// CPU usage of these processes during `over`, in percent of one core.
pub fn cpu_percent(pids: &[u32], over: Duration) -> f64 {
    let total = || pids.iter().filter_map(|pid| CpuTime::of(*pid)).map(|time| time.own).sum::<f64>();
    let (began, first) = (Instant::now(), total());
    std::thread::sleep(over);
    (total() - first) / began.elapsed().as_secs_f64() * 100.0
}
