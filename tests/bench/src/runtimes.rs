//! One container that runs `/bin/true`: roster-runtime compared with Debian's runc and crun, and with the bare
//! syscalls.
//!
//! All use the same bundle: five namespaces, pids, memory and CPU limits, and the default seccomp profile or none.
//!
//! The runs are interleaved and compared within a round, so that background load affects all equally: a machine's speed
//! can change by half within a minute. Each runtime runs a whole series at a time, so that its effect on caches and
//! kernel locks does not help or hurt another. (Moving a process between v1 cgroups keeps those locks warm for a while.)

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::atomic::{AtomicUsize, Ordering},
    time::{Duration, Instant},
};

use nix::{
    mount::{MntFlags, MsFlags, mount, umount2},
    sched::{CloneFlags, unshare},
    sys::{
        resource::{UsageWho, getrusage},
        signal::{Signal, kill},
        time::TimeValLike,
    },
    unistd::Pid,
};
use oci_spec::runtime::{Capability, LinuxSeccomp, Spec};
use roster_runtime::{process::capabilities, seccomp};
use roster_tests::processes::wait_for;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{
    bare::Bare,
    environment, median,
    report::{Aim, Better, Row},
};

/// Longer than the kernel's deferred cleanup after a container, in which a worker tears down the network namespace.
const SETTLING: Duration = Duration::from_millis(100);
/// Number of back-to-back series. The first start of a series is not counted, so each counted start follows one of the
/// same runtime.
pub const SERIES: usize = 15;
const IN_A_SERIES: usize = 10;
/// Longer than it takes the kernel's cgroup migration locks to go cold.
const IDLE: Duration = Duration::from_millis(120);
/// Number of containers that concurrent workers create.
const MANY: usize = 200;
const WORKERS: usize = 8;
const RATES: usize = 3;
const HELD: [Capability; 5] =
    [Capability::Chown, Capability::Kill, Capability::NetBindService, Capability::Setgid, Capability::Setuid];
const PEERS: [&str; 2] = ["runc", "crun"];

const METRICS: [(&str, &str, Better); 7] = [
    ("run /bin/true, wall time", "ms", Better::Less),
    ("the same after an idle pause", "ms", Better::Less),
    ("run /bin/true, CPU time", "ms", Better::Less),
    ("without seccomp, wall time", "ms", Better::Less),
    ("without seccomp, CPU time", "ms", Better::Less),
    ("peak memory of the runtime", "MB", Better::Less),
    ("200 with 8 workers", "/s", Better::More),
];

/// The value of each round, for each of the [`METRICS`].
type Samples = [Vec<f64>; METRICS.len()];

pub fn measure(with_peers: bool, rounds: usize) -> Result<Vec<Row>, String> {
    own_mounts()?;
    hide_unified_hierarchy()?;
    let bundle = Bundle::new()?;
    let ours = std::env::current_exe().map_err(|error| error.to_string())?.with_file_name("roster-runtime");
    let mut programs = vec![("roster", ours)];
    let previous = environment::previous_release().filter(|_| with_peers);
    programs.extend(previous.map(|directory| ("previous", directory.join("roster-runtime"))));
    for peer in PEERS.into_iter().filter(|_| with_peers) {
        match which(peer) {
            Some(path) => programs.push((peer, path)),
            None => eprintln!("bench: {peer} is not installed, so it is not compared with (deploy/bench --peers)"),
        }
    }
    for (name, program) in &mut programs {
        *program = bundle.installed(name, program)?;
    }
    let one = bundle.prepared("one")?;
    let unconfined = bundle.prepared_with("unconfined", &["/bin/true"], None)?;
    let bare = bundle.bare()?;
    let mut samples: Vec<_> = programs.iter().map(|(name, _)| (*name, Samples::default())).collect();
    let mut lower_bound = Samples::default();
    for _ in 0..rounds {
        for ((_, program), (_, samples)) in programs.iter().zip(&mut samples) {
            let run = |directory: &Path| ended(&mut bundle.command(program, directory, "one"));
            let [wall, cpu] = back_to_back(|| run(&one))?;
            let [unconfined_wall, unconfined_cpu] = back_to_back(|| run(&unconfined))?;
            record(samples, &[wall, after_idling(|| run(&one))?, cpu, unconfined_wall, unconfined_cpu]);
        }
        record(&mut lower_bound, &[back_to_back(|| bare.run())?[0], after_idling(|| bare.run())?]);
    }
    // Last, because the kernel's cleanup of so many containers would disturb the other measurements.
    for _ in 0..RATES.min(rounds) {
        for ((_, program), (_, [.., memory, rates])) in programs.iter().zip(&mut samples) {
            memory.push(bundle.peak_memory(program)?);
            rates.push(bundle.many(program)?);
        }
    }
    samples.push(("bare", lower_bound));
    rows(&samples[0].1, &samples[1..])
}

/// Adds a round's values of the first [`METRICS`].
fn record(samples: &mut Samples, values: &[f64]) {
    samples.iter_mut().zip(values).for_each(|(all, value)| all.push(*value));
}

fn rows(ours: &Samples, peers: &[(&'static str, Samples)]) -> Result<Vec<Row>, String> {
    let mut rows = Vec::new();
    for (index, (metric, unit, better)) in METRICS.into_iter().enumerate() {
        let (ours, before) = (&ours[index], rows.len());
        for (peer, theirs) in peers.iter().filter(|(_, theirs)| !theirs[index].is_empty()) {
            let row = Row::in_turns("container", metric, (ours, unit), (peer, &theirs[index]), better, 1.0);
            rows.push(if PEERS.contains(peer) { row } else { row.without_aim() });
        }
        if rows.len() == before {
            let value = (median(ours.clone()).ok_or("no rounds")?, unit);
            rows.push(Row::new("container", metric, value, None, Aim::Stated).samples(ours.len()));
        }
    }
    Ok(rows)
}

/// Wall time and CPU time per start, in milliseconds.
fn back_to_back(work: impl Fn() -> Result<(), String>) -> Result<[f64; 2], String> {
    std::thread::sleep(SETTLING);
    work()?;
    let before = children_cpu()?;
    let wall = timed(|| (0..IN_A_SERIES).try_for_each(|_| work()))?;
    Ok([wall, children_cpu()? - before].map(|total| total / IN_A_SERIES as f64))
}

/// Milliseconds of CPU time of all descendants that have been waited for, which includes the containers.
pub fn children_cpu() -> Result<f64, String> {
    let usage = getrusage(UsageWho::RUSAGE_CHILDREN).map_err(|error| format!("getrusage: {error}"))?;
    Ok((usage.user_time() + usage.system_time()).num_microseconds() as f64 / 1e3)
}

fn after_idling(work: impl Fn() -> Result<(), String>) -> Result<f64, String> {
    std::thread::sleep(IDLE);
    timed(work)
}

fn timed(work: impl FnOnce() -> Result<(), String>) -> Result<f64, String> {
    let began = Instant::now();
    work()?;
    Ok(began.elapsed().as_secs_f64() * 1000.0)
}

/// Runs the command without pipes, whose creation, reading and closing would add to every measured time.
fn ended(command: &mut Command) -> Result<(), String> {
    let status = command.status().map_err(|error| format!("cannot start {command:?}: {error}"))?;
    if status.success() { Ok(()) } else { Err(format!("{command:?}: {status}")) }
}

fn own_mounts() -> Result<(), String> {
    let cut_off = unshare(CloneFlags::CLONE_NEWNS)
        .and_then(|()| mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>));
    cut_off.map_err(|error| format!("cannot make a mount namespace: {error}"))
}

/// crun rejects a host with both cgroup v1 and v2 hierarchies, so all runtimes see only the v1 ones.
fn hide_unified_hierarchy() -> Result<(), String> {
    let unified = "/sys/fs/cgroup/unified";
    if !Path::new(unified).exists() {
        return Ok(());
    }
    umount2(unified, MntFlags::MNT_DETACH).map_err(|error| format!("cannot hide {unified}: {error}"))
}

pub(super) fn which(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|directory| directory.join(name)).find(|file| file.exists())
}

fn profile() -> LinuxSeccomp {
    seccomp::default_profile(&HELD.into())
}

struct Bundle {
    directory: TempDir,
    cgroup: String,
    next: AtomicUsize,
}

impl Bundle {
    fn new() -> Result<Self, String> {
        let made = || -> std::io::Result<Self> {
            let directory = tempfile::tempdir()?;
            let bin = directory.path().join("rootfs/bin");
            fs::create_dir_all(&bin)?;
            for place in ["proc", "dev", "sys"] {
                fs::create_dir(directory.path().join("rootfs").join(place))?;
            }
            fs::copy(roster_util::testing::busybox(), bin.join("true"))?;
            fs::hard_link(bin.join("true"), bin.join("sleep"))?;
            // A tmpfs like /run, where all runtimes keep their state by default.
            let state = directory.path().join("state");
            fs::create_dir(&state)?;
            mount(Some("tmpfs"), &state, Some("tmpfs"), MsFlags::empty(), None::<&str>)?;
            let cgroup = format!("/roster-bench-{}", std::process::id());
            Ok(Self { directory, cgroup, next: AtomicUsize::new(0) })
        };
        made().map_err(|error| format!("cannot make a bundle: {error}"))
    }

    /// Copies the program, as an installation would. How and when a file was written determines its folio size in the
    /// page cache: a linker's output is in single pages, which take three times as long to map.
    fn installed(&self, name: &str, program: &Path) -> Result<PathBuf, String> {
        let copy = self.directory.path().join(name);
        fs::copy(program, &copy).map_err(|error| format!("cannot copy {}: {error}", program.display()))?;
        Ok(copy)
    }

    /// Each container needs its own configuration, because its cgroup has its own name.
    fn config(&self, id: &str, args: &[&str], profile: Option<LinuxSeccomp>) -> Value {
        let mount = |destination: &str, kind: &str, options: &[&str]| json!({ "destination": destination, "type": kind, "source": kind, "options": options });
        let namespaces = ["pid", "network", "ipc", "uts", "mount"].map(|kind| json!({ "type": kind }));
        let mut config = json!({
            "ociVersion": "1.0.2",
            "process": {
                "args": args, "cwd": "/", "env": ["PATH=/bin"], "user": { "uid": 0, "gid": 0 },
                "capabilities": { "bounding": HELD, "effective": HELD, "permitted": HELD },
                "noNewPrivileges": true
            },
            "root": { "path": self.directory.path().join("rootfs") },
            "hostname": "bench",
            "mounts": [
                mount("/proc", "proc", &["nosuid", "noexec", "nodev"]),
                mount("/dev", "tmpfs", &["nosuid", "mode=755", "size=65536k"]),
                mount("/sys", "sysfs", &["nosuid", "noexec", "nodev", "ro"]),
            ],
            "linux": {
                "cgroupsPath": format!("{}/{id}", self.cgroup),
                "resources": {
                    "pids": { "limit": 100 },
                    "memory": { "limit": 256 << 20 },
                    "cpu": { "quota": 100_000, "period": 100_000 }
                },
                "namespaces": namespaces
            }
        });
        if let Some(profile) = profile {
            config["linux"]["seccomp"] = json!(profile);
        }
        config
    }

    fn prepared(&self, id: &str) -> Result<PathBuf, String> {
        self.prepared_with(id, &["/bin/true"], Some(profile()))
    }

    fn prepared_with(&self, id: &str, args: &[&str], profile: Option<LinuxSeccomp>) -> Result<PathBuf, String> {
        let directory = self.directory.path().join(id);
        let config = self.config(id, args, profile);
        serde_json::from_value::<Spec>(config.clone()).map_err(|error| error.to_string())?;
        let written =
            fs::create_dir_all(&directory).and_then(|()| fs::write(directory.join("config.json"), config.to_string()));
        written.map_err(|error| format!("cannot write a bundle: {error}"))?;
        Ok(directory)
    }

    fn command(&self, program: &Path, bundle: &Path, id: &str) -> Command {
        let mut command = Command::new(program);
        command.arg("--root").arg(self.directory.path().join("state")).arg("run").arg("--bundle").arg(bundle).arg(id);
        command.stdin(Stdio::null()).stdout(Stdio::null());
        command
    }

    fn bare(&self) -> Result<Bare, String> {
        let filter = seccomp::compile(&profile()).map_err(|error| error.to_string())?;
        let capabilities = HELD.iter().fold(0, |set, held| set | 1 << capabilities::number(*held));
        Ok(Bare { root: self.directory.path().join("rootfs"), capabilities, filter })
    }

    /// Returns containers per second.
    fn many(&self, program: &Path) -> Result<f64, String> {
        let bundles =
            (0..WORKERS).map(|worker| self.prepared(&format!("worker-{worker}"))).collect::<Result<Vec<_>, _>>()?;
        let left = AtomicUsize::new(MANY);
        let began = Instant::now();
        let ended: Vec<Result<(), String>> = std::thread::scope(|scope| {
            let work = |bundle: &PathBuf| {
                let (left, bundle) = (&left, bundle.clone());
                scope.spawn(move || {
                    while left.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_ok() {
                        let id = format!("many-{}", self.next.fetch_add(1, Ordering::Relaxed));
                        ended(&mut self.command(program, &bundle, &id))?;
                    }
                    Ok(())
                })
            };
            let threads: Vec<_> = bundles.iter().map(work).collect();
            threads.into_iter().map(|thread| thread.join().expect("a worker does not panic")).collect()
        });
        ended.into_iter().collect::<Result<Vec<()>, _>>()?;
        Ok(MANY as f64 / began.elapsed().as_secs_f64())
    }

    /// Peak memory (VmHWM) of the runtime process that stays with a container. Memory that was used before exec does
    /// not count.
    fn peak_memory(&self, program: &Path) -> Result<f64, String> {
        let bundle = self.prepared_with("memory", &["/bin/sleep", "1000"], Some(profile()))?;
        let mut staying = self.command(program, &bundle, "memory");
        let mut staying = staying.spawn().map_err(|error| format!("cannot start {}: {error}", program.display()))?;
        // A multithreaded runtime may start the container from any thread.
        let threads = format!("/proc/{}/task", staying.id());
        let runs = || {
            let threads = fs::read_dir(&threads).into_iter().flatten().flatten();
            let children: String =
                threads.filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok()).collect();
            let sleeps = |pid: &str| {
                fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line.ends_with(b"sleep\x001000\x00"))
            };
            children.split_whitespace().find(|pid| sleeps(pid)).and_then(|pid| pid.parse().ok())
        };
        let container: i32 = wait_for(runs).ok_or("the container with a sleeping program never ran")?;
        let status = fs::read_to_string(format!("/proc/{}/status", staying.id())).map_err(|error| error.to_string())?;
        let killed = kill(Pid::from_raw(container), Signal::SIGKILL);
        killed.map_err(|error| format!("cannot end the container: {error}"))?;
        staying.wait().map_err(|error| format!("cannot wait for {}: {error}", program.display()))?;
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB"));
        let kilobytes: f64 = line.and_then(|number| number.parse().ok()).ok_or(status.clone())?;
        Ok(kilobytes * 1024.0 / 1e6)
    }
}

impl Drop for Bundle {
    fn drop(&mut self) {
        // Without this, the directory cannot be removed. The mount itself also disappears with this process.
        let _ = umount2(&self.directory.path().join("state"), MntFlags::MNT_DETACH);
        for root in fs::read_dir("/sys/fs/cgroup").into_iter().flatten().flatten() {
            // The cgroup does not exist in hierarchies that were not used.
            let _ = fs::remove_dir(root.path().join(self.cgroup.trim_start_matches('/')));
        }
    }
}
