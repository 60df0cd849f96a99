//! A lab for one test: in its own directories, and removed on drop, even if the test failed.
//!
//! What actually runs is read from the kernel ([`TestCluster::running`]), and what should run from `rctl`. Every operation
//! panics on failure, and a test that panics prints the daemons' logs.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU32, Ordering},
    },
};

use nix::sys::signal::Signal;
use serde_json::Value;
use tempfile::TempDir;

use super::{Cut, Daemon, Error, Host, Lab, Offset, Place, Size};
use crate::{
    cluster::{bin, write_example_image},
    drive::Rctl,
    heartbeat, leftovers, wait,
};

/// A tmpfs on every Linux system, even in a container or image whose /run is not one.
const SHARED_MEMORY: &str = "/dev/shm";
/// Only the end of each log explains a failure, and full logs of many hosts are too long to read.
const LOG_LINES: usize = 60;

static TRIALS: AtomicU32 = AtomicU32::new(0);
static TURN: Mutex<()> = Mutex::new(());

#[derive(Debug)]
pub struct TestCluster {
    pub lab: Lab,
    /// Removed on drop, after the lab.
    folders: [TempDir; 2],
    is_down: bool,
    /// Dropped last, once nothing runs any more.
    turn: Option<MutexGuard<'static, ()>>,
}

/// Runs `rctl` on one host, against only that host's controller.
#[derive(Clone, Copy, Debug)]
pub struct HostClient<'a> {
    cluster: &'a TestCluster,
    host: &'a Host,
}

/// The directory of the programs that were built with this test.
pub fn programs() -> PathBuf {
    bin("rctl").parent().expect("programs lie in a directory").to_owned()
}

impl TestCluster {
    #[track_caller]
    fn make(size: Size, bin: &Path) -> Self {
        let number = TRIALS.fetch_add(1, Ordering::Relaxed);
        let folders = [
            TempDir::with_prefix("roster-lab-").expect("a temporary directory"),
            TempDir::with_prefix_in("roster-lab-", SHARED_MEMORY).expect("a temporary directory in memory"),
        ];
        let place = Place {
            name: format!("t{}x{number}", roster_util::testing::unique_id()),
            data: folders[0].path().join("lab"),
            run: folders[1].path().join("lab"),
            bin: bin.to_owned(),
        };
        let lab = Lab::create(place, size).unwrap_or_else(|error| panic!("{error}"));
        Self { lab, folders, is_down: false, turn: None }
    }

    /// Hosts that are powered on, without daemons.
    #[track_caller]
    pub fn hosts(hosts: u8, controllers: u8) -> Self {
        Self::hosts_of(hosts, controllers, &programs())
    }

    #[track_caller]
    fn hosts_of(hosts: u8, controllers: u8, bin: &Path) -> Self {
        let mut cluster = Self::make(Size::new(hosts, controllers).unwrap_or_else(|error| panic!("{error}")), bin);
        cluster.configure(heartbeat::SETTING, heartbeat::period());
        for host in &cluster.lab.hosts {
            cluster.done(cluster.lab.switch_on(host));
        }
        cluster
    }

    /// Like [`up`](Self::up) with virtual machines. The error explains why they cannot run here.
    #[track_caller]
    pub fn machines(hosts: u8, controllers: u8) -> Result<Self, String> {
        let turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
        let size = Size::new(hosts, controllers).unwrap_or_else(|error| panic!("{error}"));
        let mut cluster = Self::make(size.of_machines(), &programs());
        cluster.turn = Some(turn);
        match cluster.lab.up(|what| eprintln!("lab: {what}")) {
            Err(Error::NoMachines(why)) => return Err(why),
            up => cluster.done(up),
        }
        cluster.load_image();
        Ok(cluster)
    }

    /// Starts a cluster of Ready hosts that all have the example image. Only one runs at a time per process: two would
    /// compete for CPU time, and hosts count as dead after a few seconds.
    #[track_caller]
    pub fn up(hosts: u8, controllers: u8) -> Self {
        Self::up_of(hosts, controllers, &programs())
    }

    /// Like `up`, for a test that waits for a failure to be detected. Others have a longer [`heartbeat`].
    #[track_caller]
    pub fn up_with_short_heartbeat(hosts: u8, controllers: u8) -> Self {
        Self::up_with(hosts, controllers, &programs(), |cluster| {
            cluster.configure(heartbeat::SETTING, heartbeat::DEFAULT)
        })
    }

    /// Like `up`, with the programs in another directory.
    #[track_caller]
    pub fn up_of(hosts: u8, controllers: u8, bin: &Path) -> Self {
        Self::up_with(hosts, controllers, bin, |_| {})
    }

    /// Like `up_of`. `prepare` can change the hosts' settings and clocks before any daemon starts.
    #[track_caller]
    pub fn up_with(hosts: u8, controllers: u8, bin: &Path, prepare: impl FnOnce(&mut Self)) -> Self {
        let turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
        let mut cluster = Self::hosts_of(hosts, controllers, bin);
        cluster.turn = Some(turn);
        prepare(&mut cluster);
        cluster.found();
        cluster
    }

    /// A cluster of controllers only.
    #[track_caller]
    pub fn without_agents(hosts: u8, controllers: u8) -> Self {
        let turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
        let mut cluster = Self::hosts(hosts, controllers);
        cluster.turn = Some(turn);
        cluster.done(cluster.lab.found(|what| eprintln!("lab: {what}")));
        cluster
    }

    /// Sets a variable for the daemons that start from now on.
    pub fn configure(&mut self, name: &'static str, value: &str) {
        self.lab.hosts.iter_mut().for_each(|host| host.settings.push((name, value.into())));
    }

    /// Adds hosts, or controllers on existing hosts.
    #[track_caller]
    pub fn grow(&mut self, hosts: u8, controllers: u8) {
        let size = self.done(Size::new(hosts, controllers));
        let settings = self.host("h1").settings.clone();
        self.lab = self.done(Lab::create(self.lab.place.clone(), size));
        self.lab.hosts.iter_mut().for_each(|host| host.settings.clone_from(&settings));
        self.found();
    }

    #[track_caller]
    fn found(&self) {
        self.done(self.lab.up(|what| eprintln!("lab: {what}")));
        self.load_image();
    }

    /// Loads the example image on every node, for tests that rely on that.
    #[track_caller]
    pub fn load_image(&self) {
        let (archive, nodes) = (self.image(), self.nodes("Ready"));
        let named = nodes.iter().flat_map(|node| ["--node", node]);
        self.ok(&["image", "load", &archive].into_iter().chain(named).collect::<Vec<_>>());
    }

    /// Builds an archive of the example image.
    #[track_caller]
    pub fn image(&self) -> String {
        let archive = self.folders[0].path().join("hello.tar");
        write_example_image(&archive);
        archive.to_string_lossy().into_owned()
    }

    #[track_caller]
    pub fn done<T>(&self, result: super::Result<T>) -> T {
        result.unwrap_or_else(|error| panic!("{error}"))
    }

    #[track_caller]
    pub fn host(&self, name: &str) -> &Host {
        self.done(self.lab.host(name))
    }

    #[track_caller]
    pub fn on(&self, name: &str) -> HostClient<'_> {
        HostClient { cluster: self, host: self.host(name) }
    }

    #[track_caller]
    pub fn kill(&self, name: &str) {
        self.done(self.lab.kill(self.host(name)));
    }

    #[track_caller]
    pub fn start(&self, name: &str) {
        self.done(self.lab.start(self.host(name)));
    }

    #[track_caller]
    pub fn signal(&self, name: &str, daemon: Daemon, signal: Signal) {
        self.done(self.host(name).signal(daemon, signal));
    }

    #[track_caller]
    pub fn start_daemon(&self, name: &str, daemon: Daemon) {
        self.done(self.lab.start_daemon(self.host(name), daemon));
    }

    #[track_caller]
    pub fn cut(&self, name: &str) {
        self.done(self.lab.cut(&Cut::FromAll(name.to_owned())));
    }

    #[track_caller]
    pub fn cut_between(&self, one: &str, other: &str) {
        self.done(self.lab.cut(&Cut::Between(one.to_owned(), other.to_owned())));
    }

    #[track_caller]
    pub fn heal(&self) {
        self.done(self.lab.heal());
    }

    #[track_caller]
    pub fn set_address(&self, name: &str, address: Ipv4Addr) {
        self.done(self.lab.set_address(self.host(name), address));
    }

    #[track_caller]
    pub fn set_clock(&self, name: &str, offset: Offset) {
        self.done(self.lab.set_clock(self.host(name), offset));
    }

    #[track_caller]
    pub fn set_all_clocks(&self, offset: Offset) {
        self.done(self.lab.set_all_clocks(offset));
    }

    #[track_caller]
    pub fn stop(&self, name: &str) {
        self.done(self.lab.stop(self.host(name)));
    }

    #[track_caller]
    pub fn suspend(&self, name: &str) {
        self.done(self.lab.suspend(self.host(name)));
    }

    #[track_caller]
    pub fn resume(&self, name: &str) {
        self.done(self.lab.resume(self.host(name)));
    }

    #[track_caller]
    pub fn snapshot(&self, name: &str) {
        self.done(self.lab.snapshot(self.host(name)));
    }

    #[track_caller]
    pub fn revert(&self, name: &str) {
        self.done(self.lab.revert(self.host(name)));
    }

    /// Cuts the power of all hosts at once, so that no controller sees a node go Down.
    pub fn kill_all(&self) {
        self.in_parallel(Self::kill);
    }

    /// Runs `action` with every host's name, each on its own thread.
    pub fn in_parallel(&self, action: impl Fn(&Self, &str) + Sync) {
        std::thread::scope(|scope| {
            for host in &self.lab.hosts {
                scope.spawn(|| action(self, &host.name));
            }
        });
    }

    /// `rctl cluster status -o json`.
    pub fn status(&self) -> Option<Value> {
        let output = self.rctl(&["cluster", "status", "-o", "json"]);
        if output.code == 0 { serde_json::from_str(&output.stdout).ok() } else { None }
    }

    /// The leader's host, according to any controller that responds.
    #[track_caller]
    pub fn leader(&self) -> String {
        wait::until("a leader", || {
            let status = self.status().ok_or("no answer")?;
            status["leader"].as_str().map(str::to_owned).ok_or("nobody leads")
        })
    }

    /// Names of the hosts whose node is in this state.
    #[track_caller]
    pub fn nodes(&self, state: &str) -> BTreeSet<String> {
        let nodes = self.json(&["node", "ls", "-o", "json"]);
        let wanted = nodes.iter().filter(|node| node["state"] == state);
        wanted.filter_map(|node| node["name"].as_str().map(str::to_owned)).collect()
    }

    #[track_caller]
    pub fn until_nodes(&self, state: &str, names: &[&str]) {
        let wanted: BTreeSet<String> = names.iter().map(|name| (*name).to_owned()).collect();
        wait::until(&format!("{names:?} to be {state}"), || {
            let found = self.nodes(state);
            if found == wanted { Ok(()) } else { Err(found) }
        });
    }

    /// The tasks that have running processes, with the hosts of each, according to the kernel.
    pub fn running(&self) -> BTreeMap<String, Vec<String>> {
        let mut found: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for host in &self.lab.hosts {
            for task in self.done(host.running()) {
                found.entry(task).or_default().push(host.name.clone());
            }
        }
        found
    }

    /// Waits until removed containers have left nothing behind on any host that is on.
    #[track_caller]
    pub fn until_no_traces(&self) {
        wait::until("no trace of a container on any host", || {
            let found: Vec<String> = self.lab.hosts.iter().flat_map(|host| self.traces(host)).collect();
            if found.is_empty() { Ok(()) } else { Err(found) }
        });
    }

    #[track_caller]
    fn traces(&self, host: &Host) -> Vec<String> {
        let Some(netns) = self.done(host.netns()) else { return Vec::new() };
        let found = leftovers::of_containers(&host.cgroup_parent, &host.agent_data(), &host.agent_run(), &netns);
        found.into_iter().map(|trace| format!("{}: {trace}", host.name)).collect()
    }

    /// Removes everything, and panics on leftovers.
    #[track_caller]
    pub fn down(mut self) {
        self.is_down = true;
        self.done(self.lab.down());
        let mut left = Vec::new();
        for host in self.lab.hosts.iter().filter(|host| host.machine.is_none()) {
            left.extend(leftovers::processes(&host.cgroup_parent, &host.data));
            left.extend(leftovers::cgroups(&host.cgroup_parent));
        }
        for directory in &self.folders {
            left.extend(leftovers::processes(&self.lab.place.name, directory.path()));
            left.extend(leftovers::mounts(directory.path()));
        }
        assert!(left.is_empty(), "left over: {left:#?}");
        for directory in [&self.lab.place.data, &self.lab.place.run] {
            assert!(!directory.exists(), "{} is left over", directory.display());
        }
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.logs());
        }
        if !self.is_down
            && let Err(error) = self.lab.down()
        {
            eprintln!("{error}");
        }
    }
}

impl Rctl for TestCluster {
    /// Uses any controller that responds.
    fn rctl_command(&self, arguments: &[&str]) -> Command {
        let mut command = self.done(self.lab.rctl_command(arguments));
        command.env("NO_COLOR", "1").stdin(Stdio::null());
        command
    }

    fn spec_file(&self) -> PathBuf {
        self.folders[0].path().join("spec.yaml")
    }

    fn logs(&self) -> String {
        let of = |host: &Host| {
            let daemons = if host.has_controller { &[Daemon::Controller, Daemon::Agent][..] } else { &[Daemon::Agent] };
            let log = |daemon: &Daemon| {
                let text = host.log(*daemon);
                let lines: Vec<&str> = text.lines().collect();
                let end = lines[lines.len().saturating_sub(LOG_LINES)..].join("\n");
                format!("--- {} of {}\n{end}\n", daemon.program(), host.name)
            };
            daemons.iter().map(log).collect::<String>()
        };
        self.lab.hosts.iter().map(of).collect()
    }
}

impl Rctl for HostClient<'_> {
    fn rctl_command(&self, arguments: &[&str]) -> Command {
        let mut command = self.cluster.done(self.host.command(self.host.bin.join("rctl")));
        command.args(arguments).env("NO_COLOR", "1").stdin(Stdio::null());
        command
    }

    fn spec_file(&self) -> PathBuf {
        self.cluster.spec_file()
    }

    fn logs(&self) -> String {
        self.cluster.logs()
    }
}
