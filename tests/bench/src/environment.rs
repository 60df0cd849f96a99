//! The hardware and software versions that published results must state.

use std::{
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
    process::Command,
    thread::available_parallelism,
};

const PEERS: [&str; 10] = ["dockerd", "docker", "containerd", "etcd", "runc", "crun", "wrk", "oha", "wg", "rsync"];

/// The directory with the previous release's binaries.
pub fn previous_release() -> Option<PathBuf> {
    std::env::var_os("ROSTER_PREVIOUS").map(PathBuf::from)
}

/// Prints the CPU model, the kernel and the versions of the installed peers. It uses stderr, so that stdout has only
/// rows.
pub fn print(with_peers: bool) -> Result<(), String> {
    let read = |path: &str| fs::read_to_string(path).map_err(|error| format!("{path}: {error}"));
    let cpuinfo = read("/proc/cpuinfo")?;
    let model = cpuinfo.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "));
    let cpus = available_parallelism().map_err(|error| format!("cannot count the CPUs: {error}"))?;
    eprintln!("bench: CPU: {cpus} x {}", model.map_or("unknown model", |(_, name)| name));
    let cgroups = if Path::new("/sys/fs/cgroup/cgroup.controllers").exists() { 2 } else { 1 };
    eprintln!("bench: kernel: Linux {}, cgroup v{cgroups}", read("/proc/sys/kernel/osrelease")?.trim());
    for peer in PEERS.into_iter().filter(|_| with_peers) {
        // The exit status is not checked, because wrk prints its version and fails.
        let version = match Command::new(peer).arg("--version").output() {
            Ok(output) => String::from_utf8_lossy(&output.stdout).into_owned(),
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            Err(error) => return Err(format!("cannot start {peer}: {error}")),
        };
        eprintln!("bench: {peer}: {}", version.lines().next().unwrap_or("unknown version"));
    }
    Ok(())
}
