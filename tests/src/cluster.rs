//! One controller, one agent, and `rctl` to drive them.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use nix::{
    mount::{MntFlags, MsFlags, mount, umount2},
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use roster_util::atomic::{self, Durability};
use tempfile::TempDir;

use crate::{drive::Rctl, heartbeat, leftovers, netns::Netns, processes::run, wait};

/// The image that `deploy/hello/build` creates.
pub const IMAGE: &str = "roster-hello";

const AGENT_RUN: &str = "agent-run";
/// The flags with which Debian and Ubuntu mount /run.
pub(crate) const RUN_MOUNT_FLAGS: MsFlags = MsFlags::MS_NOEXEC.union(MsFlags::MS_NOSUID).union(MsFlags::MS_NODEV);

static CLUSTERS: AtomicU32 = AtomicU32::new(0);

#[derive(Debug)]
pub struct Cluster {
    /// Name of the cgroup parent and the nft table, and the prefix of link names.
    pub name: String,
    pub netns: Netns,
    /// The agent looks for its other programs next to this file.
    pub agent_program: PathBuf,
    root: TempDir,
    run: TempMount,
    /// A separate file system for some of the daemons' files.
    disk: Option<SmallDisk>,
    controller: Option<Child>,
    agent: Option<Child>,
}

/// A small file system that a test can fill.
#[derive(Debug)]
struct SmallDisk {
    /// The cluster's files and directories that are on it.
    names: Vec<&'static str>,
    mounted: TempMount,
}

impl SmallDisk {
    fn new(directory: &'static str, size: &str) -> io::Result<Self> {
        Ok(Self {
            names: vec![directory],
            mounted: TempMount::tmpfs(MsFlags::empty(), &format!("size={size},mode=0700"))?,
        })
    }
}

/// A temporary directory with its own file system.
#[derive(Debug)]
struct TempMount(TempDir);

impl TempMount {
    fn tmpfs(flags: MsFlags, options: &str) -> io::Result<Self> {
        let directory = TempDir::with_prefix("roster-test-tmpfs-")?;
        mount(Some("tmpfs"), directory.path(), Some("tmpfs"), flags, Some(options))?;
        Ok(Self(directory))
    }

    /// Unmounting also frees the loop device and its file.
    fn loop_device(file_system: &str) -> Self {
        /// The minimum of XFS.
        const BYTES: u64 = 300 << 20;
        let directory = TempDir::with_prefix("roster-test-disk-").expect("a temporary directory");
        let image = tempfile::NamedTempFile::new().expect("a temporary file");
        image.as_file().set_len(BYTES).expect("the file is writable");
        run(Command::new(format!("mkfs.{file_system}")).arg("-q").arg(image.path())).expect("mkfs is installed");
        run(Command::new("mount").args(["-o", "loop"]).args([image.path(), directory.path()])).expect("root may mount");
        Self(directory)
    }

    fn path(&self) -> &Path {
        self.0.path()
    }
}

impl Drop for TempMount {
    fn drop(&mut self) {
        if let Err(error) = umount2(self.path(), MntFlags::MNT_DETACH) {
            eprintln!("left over: {}: {error}", self.path().display());
        }
    }
}

/// Path of a binary under test: in the directory `ROSTER_BIN`, or else from the tests' own build profile.
pub fn bin(name: &str) -> PathBuf {
    if let Some(directory) = std::env::var_os("ROSTER_BIN") {
        return Path::new(&directory).join(name);
    }
    let exe = std::env::current_exe().expect("a test knows its own path");
    // Cargo's `build` directory, which contains the test, has a subdirectory named after each package.
    let directory = exe.ancestors().find(|path| path.join("roster-controller").is_file()).unwrap_or_else(|| {
        panic!(
            "roster-controller is not built beside {}: run tests/run, or cargo build --workspace --bins",
            exe.display()
        )
    });
    directory.join(name)
}

pub fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the tests lie in the repository")
}

/// Writes an archive of [`IMAGE`]. It is built once, next to the programs, because that starts hundreds of processes.
#[track_caller]
pub fn write_example_image(archive: &Path) {
    let (script, cached) = (repository().join("deploy/hello/build"), bin("roster-hello.tar"));
    let modified = |path: &Path| fs::metadata(path).and_then(|file| file.modified()).ok();
    if modified(&cached) < modified(&script) {
        let built = Command::new(script).arg(archive).status().expect("a shell");
        assert!(built.success(), "deploy/hello/build failed: {built}");
        let content = fs::read(archive).expect("the script wrote it");
        atomic::write(&cached, &content, 0o644, Durability::ProcessCrash).expect("the target directory is writable");
    }
    fs::copy(cached, archive).expect("the test's directory is writable");
}

impl Cluster {
    /// Starts both daemons, waits for the agent to register, and loads the example image.
    pub fn start() -> Self {
        Self::empty().up()
    }

    /// Starts a cluster with one of its paths, such as `agent` or `controller`, on a file system of that size.
    pub fn start_on_a_small_disk(directory: &'static str, size: &str) -> Self {
        let disk = SmallDisk::new(directory, size).expect("root may mount");
        let mut cluster = Self::empty();
        cluster.disk = Some(disk);
        cluster.up()
    }

    /// Starts a cluster with the data and the logs of both daemons on one small file system of that type.
    pub fn start_on_file_system(file_system: &str) -> Self {
        let names = vec!["agent", "controller", "roster-agent.log", "roster-controller.log"];
        let mut cluster = Self::empty();
        cluster.disk = Some(SmallDisk { names, mounted: TempMount::loop_device(file_system) });
        cluster.up()
    }

    /// Starts an [empty](Self::empty) cluster as [`Self::start`] does.
    pub fn up(mut self) -> Self {
        let cluster = &mut self;
        cluster.start_controller();
        cluster.start_agent();
        wait::until("the node to be Ready", || {
            let nodes = cluster.rctl(&["node", "ls"]);
            if nodes.stdout.contains("Ready") { Ok(()) } else { Err(nodes) }
        });
        let archive = cluster.path("hello.tar");
        write_example_image(&archive);
        cluster.ok(&["image", "load", &archive.to_string_lossy()]);
        self
    }

    /// Creates the directories and a network namespace, and starts nothing.
    pub fn empty() -> Self {
        let number = CLUSTERS.fetch_add(1, Ordering::Relaxed);
        Self {
            name: format!("rt{}x{number}", roster_util::testing::unique_id()),
            netns: Netns::new().expect("root may make network namespaces"),
            agent_program: bin("roster-agent"),
            root: TempDir::with_prefix("roster-test-").expect("a temporary directory"),
            run: TempMount::tmpfs(RUN_MOUNT_FLAGS, "mode=0755").expect("root may mount"),
            disk: None,
            controller: None,
            agent: None,
        }
    }

    /// Builds the image `limited`, whose only file is that example server of `roster-load`.
    #[track_caller]
    pub fn build_limited_server(&self) {
        let directory = self.path("limited");
        fs::create_dir(&directory).expect("the directory is ours");
        fs::copy(bin("examples/limited"), directory.join("limited")).expect("the examples are built with the tests");
        let dockerfile = "FROM scratch\nCOPY limited /\nENTRYPOINT [\"/limited\"]\n";
        fs::write(directory.join("Dockerfile"), dockerfile).expect("the directory is ours");
        self.ok(&["build", "--tag=limited", &directory.to_string_lossy()]);
    }

    /// Path of one of the cluster's files. The agent's run directory is on a tmpfs, like /run.
    pub fn path(&self, name: &str) -> PathBuf {
        let small = self.disk.as_ref().filter(|disk| disk.names.iter().any(|top| Path::new(name).starts_with(top)));
        let directory = match small {
            Some(disk) => disk.mounted.path(),
            None if name == AGENT_RUN => self.run.path(),
            None => self.root.path(),
        };
        directory.join(name)
    }

    /// Fills the small file system completely, until the returned file is deleted. Call it again to use up space that
    /// was freed since.
    pub fn fill(&self) -> PathBuf {
        let disk = self.disk.as_ref().expect("a cluster on a small disk");
        let path = disk.mounted.path().join("filler");
        let filled =
            io::copy(&mut io::repeat(0), &mut File::options().create(true).append(true).open(&path).expect("a file"));
        assert_eq!(filled.expect_err("it is not that big").kind(), io::ErrorKind::StorageFull);
        path
    }

    pub fn endpoint(&self) -> String {
        format!("unix://{}", self.path("controller.sock").display())
    }

    fn spawn(&self, program: &str, arguments: &[String]) -> Child {
        let log = File::options().create(true).append(true).open(self.path(&format!("{program}.log"))).expect("a log");
        self.netns
            .command(if program == "roster-agent" { self.agent_program.clone() } else { bin(program) })
            .args(arguments)
            .env(heartbeat::SETTING, heartbeat::period())
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a second handle"))
            .stderr(log)
            .spawn()
            .unwrap_or_else(|error| panic!("cannot start {program}: {error}"))
    }

    fn spawn_controller(&mut self, more: &[String]) {
        let arguments = [
            format!("--data-dir={}", self.path("controller").display()),
            format!("--socket={}", self.path("controller.sock").display()),
            "--metrics=127.0.0.1:9640".to_owned(),
        ];
        self.controller = Some(self.spawn("roster-controller", &[&arguments[..], more].concat()));
    }

    /// Restarts the controller if it has exited, as its systemd unit does once per second. Returns whether it had
    /// exited.
    pub fn keep_controller(&mut self) -> bool {
        let ended = self.controller.as_mut().is_none_or(|child| !matches!(child.try_wait(), Ok(None)));
        if ended {
            self.spawn_controller(&[]);
        }
        ended
    }

    pub fn start_controller(&mut self) {
        self.start_controller_with(&[]);
    }

    pub fn start_controller_with(&mut self, more: &[String]) {
        self.spawn_controller(more);
        wait::until("the controller to answer", || {
            let version = self.rctl(&["version"]);
            if version.code == 0 { Ok(()) } else { Err((version, self.log("roster-controller"))) }
        });
    }

    fn agent_arguments(&self) -> Vec<String> {
        vec![
            format!("--controller={}", self.endpoint()),
            "--node=vm1".to_owned(),
            format!("--data-dir={}", self.path("agent").display()),
            format!("--run-dir={}", self.path(AGENT_RUN).display()),
            format!("--cgroup-parent={}", self.name),
            "--bridge=roster0".to_owned(),
            format!("--nft-table={}", self.name),
            "--subnet=10.209.0.0/16".to_owned(),
            "--metrics=127.0.0.1:9641".to_owned(),
        ]
    }

    pub fn start_agent(&mut self) {
        self.start_agent_with(&[]);
    }

    pub fn start_agent_with(&mut self, more: &[String]) {
        self.agent = Some(self.spawn("roster-agent", &[&self.agent_arguments(), more].concat()));
    }

    /// Sends SIGKILL, which a daemon must tolerate at any instant.
    pub fn kill_controller(&mut self) {
        end(self.controller.take(), Signal::SIGKILL);
    }

    pub fn kill_agent(&mut self) {
        end(self.agent.take(), Signal::SIGKILL);
    }

    pub fn stop_agent(&mut self) {
        end(self.agent.take(), Signal::SIGTERM);
    }

    pub fn stop_controller(&mut self) {
        end(self.controller.take(), Signal::SIGTERM);
    }

    pub fn controller_pid(&self) -> Option<u32> {
        self.controller.as_ref().map(Child::id)
    }

    pub fn agent_pid(&self) -> Option<u32> {
        self.agent.as_ref().map(Child::id)
    }

    pub fn log(&self, program: &str) -> String {
        fs::read_to_string(self.path(&format!("{program}.log"))).unwrap_or_default()
    }

    /// Waits until removed containers have left nothing behind, while the agent still runs.
    #[track_caller]
    pub fn until_no_traces(&self) {
        wait::until("no trace of a container", || {
            let found = leftovers::of_containers(&self.name, &self.path("agent"), &self.path(AGENT_RUN), &self.netns);
            if found.is_empty() { Ok(()) } else { Err(found) }
        });
    }

    /// Removes everything, as `deploy/quickstart down` does, and panics on leftovers.
    #[track_caller]
    pub fn down(mut self) {
        self.remove_everything().expect("clean works");
        let mut left = leftovers::of(&self.name, self.root.path(), &self.netns);
        left.extend(leftovers::mounts(&self.path(AGENT_RUN)));
        assert!(left.is_empty(), "left over: {left:#?}\nagent log:\n{}", self.log("roster-agent"));
        for directory in ["agent", AGENT_RUN] {
            assert!(!self.path(directory).exists(), "{directory} is left over");
        }
    }

    fn remove_everything(&mut self) -> io::Result<()> {
        end(self.agent.take(), Signal::SIGTERM);
        end(self.controller.take(), Signal::SIGTERM);
        self.clean(&["--purge", "--grace=2"])
    }

    /// Runs `roster-agent clean`. The agent must not be running.
    pub fn clean(&self, flags: &[&str]) -> io::Result<()> {
        let output =
            self.netns.command(bin("roster-agent")).args(self.agent_arguments()).arg("clean").args(flags).output()?;
        if output.status.success() {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "roster-agent clean: {}\n{}{}",
            output.status,
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr)
        )))
    }
}

impl Rctl for Cluster {
    fn rctl_command(&self, arguments: &[&str]) -> Command {
        let mut command = self.netns.command(bin("rctl"));
        command.args(arguments).env("ROSTER_ENDPOINT", self.endpoint()).env("NO_COLOR", "1").stdin(Stdio::null());
        command
    }

    fn spec_file(&self) -> PathBuf {
        self.path("spec.yaml")
    }

    fn logs(&self) -> String {
        let log = |program| format!("--- {program}\n{}\n", self.log(program));
        ["roster-controller", "roster-agent"].map(log).concat()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let something = self.path("agent").exists() || self.path(AGENT_RUN).exists();
        if something && let Err(error) = self.remove_everything() {
            eprintln!("{error}");
        }
        if std::thread::panicking() {
            eprintln!("{}", self.logs());
        }
    }
}

fn end(child: Option<Child>, signal: Signal) {
    const TIMEOUT: Duration = Duration::from_secs(20);
    let Some(mut child) = child else { return };
    // An exited child keeps its PID until it is reaped, so the signal cannot hit another process.
    let sent = kill(Pid::from_raw(child.id().cast_signed()), signal);
    let deadline = std::time::Instant::now() + TIMEOUT;
    while sent.is_ok() && matches!(child.try_wait(), Ok(None)) {
        if std::time::Instant::now() > deadline {
            eprintln!("a daemon did not end on {signal}; killing it");
            if let Err(error) = child.kill() {
                eprintln!("cannot kill it: {error}");
            }
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    if let Err(error) = child.wait() {
        eprintln!("cannot wait for a daemon: {error}");
    }
}

/// Sends a signal to a process of a container.
pub fn signal(pid: u32, signal: Signal) {
    kill(Pid::from_raw(pid.cast_signed()), signal).unwrap_or_else(|error| panic!("kill {pid}: {error}"));
}
