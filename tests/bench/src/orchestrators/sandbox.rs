//! Private network, mount, PID, IPC, UTS and cgroup namespaces, without a link to the outside. Peers also get their own
//! root directory, and cannot write the machine's kernel settings. `sandbox.sh` sets this up.

use std::{
    env, fs,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use nix::{
    mount::{MntFlags, MsFlags, mount, umount2},
    unistd::{gethostname, getppid, pivot_root},
};
use roster_tests::{
    cluster::{bin, repository},
    leftovers, processes,
};
use tempfile::TempDir;

pub(super) type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

pub(super) const ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 168, 77, 1);
/// The image in `image.tar`. With the tag `latest`, Nomad would ask a registry.
pub(super) const IMAGE: &str = "localhost/web:1";
/// The working directory inside.
const HOME: &str = "/run/bench";
/// The example `limited`, a web server with a fixed capacity. Only the benchmarks that run it need it to be built.
pub(super) const LIMITED: &str = "/run/bench/limited";
const TIMEOUT: &str = "30m";
const LOG_LINES: usize = 10;

#[derive(Debug)]
pub(super) enum Software {
    /// A directory with Roster's binaries.
    Roster(PathBuf),
    /// The directory that `deploy/bench --peers` fills.
    Peers(PathBuf),
}

/// Runs this program with `options` in a new sandbox, and returns its output.
pub(super) fn run(software: &Software, options: &[String]) -> Result<String> {
    // /tmp may be a tmpfs, which would make every flush free.
    let directory = TempDir::with_prefix_in("roster-bench-", "/var/tmp")?;
    let work = directory.path();
    fs::write(work.join("sandbox.sh"), include_str!("sandbox.sh"))?;
    processes::run(Command::new(repository().join("deploy/hello/build")).arg(work.join("image.tar")).arg(IMAGE))?;
    let limited = bin("examples/limited");
    if limited.exists() {
        fs::copy(limited, work.join("limited"))?;
    }
    let mut command = Command::new("timeout");
    command.args(["--foreground", "--signal=KILL", TIMEOUT, "unshare", "--kill-child", "--mount-proc"]);
    command.args(["--net", "--mount", "--pid", "--ipc", "--uts", "sh", "sandbox.sh"]);
    command.arg(env::current_exe()?).args(options).current_dir(work).stderr(Stdio::inherit());
    command.env_clear().env("HOME", HOME).env("ADDRESS", ADDRESS.to_string());
    command.env("PATH", format!("{HOME}:/usr/sbin:/usr/bin:/sbin:/bin:/opt/conda/bin"));
    match software {
        Software::Peers(peers) => _ = command.env("PEERS", peers),
        Software::Roster(binaries) => {
            for name in ["rctl", "roster-agent", "roster-controller", "roster-shim"] {
                let binary = binaries.join(name);
                fs::copy(&binary, work.join(name)).map_err(|error| format!("{}: {error}", binary.display()))?;
            }
        }
    }
    // The exit of PID 1 ends all processes of the sandbox, and with them its mounts and devices.
    let output = command.output()?;
    for cgroup in leftovers::cgroup_dirs(&work.file_name().ok_or("the directory has no name")?.to_string_lossy()) {
        processes::wait_for(|| leftovers::remove_cgroup(&cgroup).ok())
            .ok_or_else(|| format!("cannot remove {}", cgroup.display()))?;
    }
    if !output.status.success() {
        print_logs(work)?;
        return Err(format!("the sandbox ended with {}; its logs are above", output.status).into());
    }
    directory.close()?;
    Ok(String::from_utf8(output.stdout)?)
}

fn print_logs(work: &Path) -> Result<()> {
    for entry in fs::read_dir(work)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "log") {
            let log = fs::read_to_string(&path)?;
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("--- {}\n{}", path.display(), lines[lines.len().saturating_sub(LOG_LINES)..].join("\n"));
        }
    }
    Ok(())
}

/// Completes the sandbox from inside. The script cannot change the root directory, because this program needs the
/// host's libraries to start.
pub(super) fn enter() -> Result<()> {
    if getppid().as_raw() != 1 || gethostname()? != "sandbox" {
        return Err("--observe is internal: run deploy/bench apply".into());
    }
    if env::var_os("PEERS").is_some() {
        pivot_root("root", "root/old")?;
        umount2("/old", MntFlags::MNT_DETACH)?;
        mount(None::<&str>, "/", None::<&str>, MsFlags::MS_SHARED | MsFlags::MS_REC, None::<&str>)?;
    }
    Ok(env::set_current_dir(HOME)?)
}
