//! Memory and CPU usage of daemons and shims, from `/proc` (proc_pid_smaps_rollup(5), proc_pid_stat(5)).

use std::{
    fs,
    time::{Duration, Instant},
};

use nix::{time::clock_getcpuclockid, unistd::Pid};

pub const MIB: f64 = 1024.0 * 1024.0;

fn rollup(pid: u32, field: &str) -> Option<f64> {
    mebibytes(pid, "smaps_rollup", field)
}

fn mebibytes(pid: u32, file: &str, field: &str) -> Option<f64> {
    let text = fs::read_to_string(format!("/proc/{pid}/{file}")).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'))?;
    line.split_whitespace().next()?.parse::<f64>().ok().map(|kib| kib * 1024.0 / MIB)
}

/// The sum of a field of `smaps_rollup` over these processes, in MiB.
pub fn total(pids: &[u32], field: &str) -> f64 {
    pids.iter().filter_map(|pid| rollup(*pid, field)).sum()
}

/// Total resident memory of these processes, in MiB.
pub fn rss(pids: &[u32]) -> f64 {
    total(pids, "Rss")
}

/// The peak resident memory of a process, in MiB.
pub fn peak_rss(pid: u32) -> Option<f64> {
    mebibytes(pid, "status", "VmHWM")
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

/// The CPU time of a process without its children, from its CPU clock, which is more precise than the ticks in `/proc`.
pub fn cpu_seconds(pid: u32) -> Result<f64, String> {
    let time = clock_getcpuclockid(Pid::from_raw(pid.cast_signed())).and_then(|clock| clock.now());
    time.map(|time| Duration::from(time).as_secs_f64())
        .map_err(|error| format!("the CPU time of process {pid}: {error}"))
}

/// CPU usage of these processes during `over`, in percent of one core.
pub fn cpu_percent(pids: &[u32], over: Duration) -> f64 {
    let total = || pids.iter().filter_map(|pid| CpuTime::of(*pid)).map(|time| time.own).sum::<f64>();
    let (began, first) = (Instant::now(), total());
    std::thread::sleep(over);
    (total() - first) / began.elapsed().as_secs_f64() * 100.0
}
