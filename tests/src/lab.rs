//! A whole cluster on one machine. Every host is either a network namespace on one bridge, with its own address,
//! directories and cgroup parent, or a small [virtual machine](machine). `deploy/lab` is the interface for users, and
//! [`cluster`] the one for tests and benchmarks.
//!
//! No state is stored that can be queried: `lab.json` lists the hosts, and files beside it hold changed addresses and
//! clock offsets. Whether a host is on, what runs on it and which hosts are cut off is read from the kernel. A host is
//! started as a user would start it: with the package's settings and `rctl cluster init` and `join`.
//!
//! A power cut of a namespace does not lose unsynced writes, because this machine's page cache survives. A power cut of
//! a virtual machine does.

mod address;
mod bootstrap;
mod clock;
pub mod cluster;
mod host;
mod hypervisor;
mod machine;
mod processes;
mod reach;
mod separate_files;
mod shaping;
mod switch;

use std::{
    fmt::Display,
    fs, io,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    process::{Command, Output},
    str::FromStr,
    time::{Duration, Instant},
};

use nix::{
    mount::{MntFlags, mount, umount2},
    sys::signal::Signal,
};
use serde::{Deserialize, Serialize};

pub use self::{
    address::Address,
    clock::{Clock, Offset},
    host::{Daemon, Host, PORT, path_with},
    processes::{Process, is_alive},
    shaping::Slowness,
    switch::{Cut, LINK, OPERATOR},
};
use self::{
    machine::{Hardware, Images, Machine},
    switch::Switch,
};
use crate::{
    leftovers,
    netns::{Netns, unpin},
};

pub const DEFAULT_HOSTS: u8 = 5;
/// Limited by the address range, not by the bridge.
pub const MAX_HOSTS: u8 = 200;
pub const DEFAULT_CONTROLLERS: u8 = 3;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot {what} {}: {source}", path.display())]
    Io { what: &'static str, path: PathBuf, source: io::Error },
    #[error("cannot run {command}: {source}")]
    Start { command: String, source: io::Error },
    #[error("{command} failed: {stderr}")]
    Command { command: String, stderr: String },
    #[error("cannot parse the output of {program}: {source}")]
    Unreadable { program: &'static str, source: serde_json::Error },
    #[error("there is no lab {0:?}: deploy/lab up")]
    NoLab(String),
    #[error("{}: {source}; deploy/lab down removes it", path.display())]
    Description { path: PathBuf, source: serde_json::Error },
    #[error("the lab has no host {name:?}, only {}", hosts.join(" "))]
    NoHost { name: String, hosts: Vec<String> },
    #[error("{host} has no controller, only {}: deploy/lab up HOSTS --controllers N adds some", hosts.join(" "))]
    NoController { host: String, hosts: Vec<String> },
    #[error("{0} is off: deploy/lab start {0}")]
    Off(String),
    #[error("{0} is on, and its disk is in use: deploy/lab stop {0}")]
    On(String),
    #[error("{0} is suspended: deploy/lab resume {0}")]
    Suspended(String),
    #[error("{0} has no snapshot: deploy/lab snapshot {0}")]
    NoSnapshot(String),
    #[error("{0} is not a host address of the lab's network: use one from 10.77.0.1 to 10.77.0.253")]
    AddressRange(Ipv4Addr),
    #[error("{host} is on and has the address {address}: deploy/lab address {host} ADDRESS gives it another")]
    AddressInUse { host: String, address: Ipv4Addr },
    #[error("clock offsets need libfaketime: apt-get install libfaketime")]
    NoFaketime,
    #[error("{0} is not supported for virtual machines: create the lab without --vm")]
    NeedsNamespaces(&'static str),
    #[error("a lab has 1 to {MAX_HOSTS} hosts, and 1 to 7 of them, an odd number, have a controller")]
    Size,
    #[error("lab {name:?} has {hosts} hosts, {controllers} of them with a controller: it can grow, but not shrink")]
    Smaller { name: String, hosts: u8, controllers: u8 },
    #[error("cannot create virtual machines here: {0}")]
    NoMachines(String),
    #[error("lab {name:?} has hosts of the other kind: deploy/lab down removes it")]
    OtherKind { name: String },
    #[error("lab {name:?} is running with other files: deploy/lab down removes it")]
    OtherFiles { name: String },
    #[error("{} contains the lab or its programs: choose a directory for projects only", .0.display())]
    HidesLab(PathBuf),
    #[error("the name of a lab is 1 to 16 lower-case letters, digits and '-', beginning with a letter; {0:?} is not")]
    Name(String),
    #[error("{0} cannot be cut off from itself: name another host, or none for all of them")]
    FromItself(String),
    #[error("timed out waiting for {0}")]
    Late(String),
    #[error("this kernel has no netem (sch_netem), so packets cannot be delayed: give a --rate or a --loss")]
    NoNetem,
    #[error("could not be removed:\n  {}", .0.join("\n  "))]
    Leftovers(Vec<String>),
}

pub type Result<T> = std::result::Result<T, Error>;

impl Error {
    fn io(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Io { what, path, source }
    }

    fn failed(command: &Command, output: &Output) -> Self {
        let printed = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes).trim().to_owned());
        Self::Command { command: describe(command), stderr: printed.join("\n").trim().to_owned() }
    }

    fn unreadable(program: &'static str, source: serde_json::Error) -> Self {
        Self::Unreadable { program, source }
    }
}

/// Formats the command line without environment variables, which Debug would show and which a virtual machine gets as
/// arguments.
fn describe(command: &Command) -> String {
    let words = std::iter::once(command.get_program()).chain(command.get_args()).map(|word| word.to_string_lossy());
    let is_variable = |word: &str| {
        let name = word.split_once('=').map_or("", |(name, _)| name);
        !name.is_empty() && name.chars().all(|c| c.is_ascii_uppercase() || c == '_')
    };
    let reported = words.filter(|word| *word != machine::BY_SSH && !is_variable(word));
    reported.collect::<Vec<_>>().join(" ")
}

/// Runs a command to completion and returns its stdout.
pub fn run(command: &mut Command) -> Result<String> {
    let output = command.output().map_err(|source| Error::Start { command: describe(command), source })?;
    if output.status.success() {
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    } else {
        Err(Error::failed(command, &output))
    }
}

/// A lab's name and directories.
#[derive(Clone, Debug)]
pub struct Place {
    /// Becomes part of the cgroup parents' names.
    pub name: String,
    pub data: PathBuf,
    pub run: PathBuf,
    /// The directory of Roster's programs.
    pub bin: PathBuf,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Size {
    pub hosts: u8,
    pub controllers: u8,
    /// The hosts are virtual machines.
    #[serde(default)]
    pub machines: bool,
}

#[derive(Debug)]
pub struct Lab {
    pub place: Place,
    pub size: Size,
    pub hosts: Vec<Host>,
}

impl Size {
    pub fn new(hosts: u8, controllers: u8) -> Result<Self> {
        let right = (1..=MAX_HOSTS).contains(&hosts) && controllers <= hosts && controllers <= 7;
        let size = Self { hosts, controllers, machines: false };
        if right && controllers % 2 == 1 { Ok(size) } else { Err(Error::Size) }
    }

    #[must_use]
    pub fn of_machines(self) -> Self {
        Self { machines: true, ..self }
    }
}

impl Place {
    pub fn named(name: &str, bin: PathBuf) -> Result<Self> {
        let letters = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
        let right = (1..=16).contains(&name.len()) && name.chars().all(letters);
        if !right || !name.starts_with(|c: char| c.is_ascii_lowercase()) {
            return Err(Error::Name(name.to_owned()));
        }
        let data = Path::new("/var/lib/roster-lab").join(name);
        Ok(Self { name: name.to_owned(), data, run: Path::new("/run/roster-lab").join(name), bin })
    }

    fn description(&self) -> PathBuf {
        self.data.join("lab.json")
    }

    fn separate_file(&self) -> PathBuf {
        self.data.join("separate")
    }

    fn switch_file(&self) -> PathBuf {
        self.run.join("switch")
    }

    fn images(&self) -> Images {
        Images(self.data.join("machine"))
    }
}

impl Lab {
    /// Creates the hosts, powered off. The hosts of an existing lab are left unchanged.
    pub fn create(place: Place, size: Size) -> Result<Self> {
        match Self::open(place.clone()) {
            Ok(Self { size: Size { machines, .. }, .. }) if machines != size.machines => {
                return Err(Error::OtherKind { name: place.name });
            }
            Ok(Self { size: Size { hosts, controllers, .. }, .. })
                if hosts > size.hosts || controllers > size.controllers =>
            {
                return Err(Error::Smaller { name: place.name, hosts, controllers });
            }
            Ok(_) | Err(Error::NoLab(_)) => {}
            Err(error) => return Err(error),
        }
        fs::create_dir_all(&place.data).map_err(Error::io("make", &place.data))?;
        let path = place.description();
        let text = serde_json::to_string(&size).map_err(|source| Error::unreadable("this", source))?;
        fs::write(&path, text).map_err(Error::io("write", &path))?;
        Self::load(place, size)
    }

    /// Creates a lab of one large virtual machine whose root is `tree`, and boots it without daemons. For `tests/vm`.
    pub fn boot_test_runner(place: Place, tree: &Path, mut say: impl FnMut(&str)) -> Result<()> {
        let mut lab = Self::create(place, Size::new(1, 1)?.of_machines())?;
        lab.place.images().ensure(&["--tree".as_ref(), tree.as_os_str()], &mut say)?;
        if let Some(machine) = &mut lab.hosts[0].machine {
            machine.hardware = Hardware::TEST_RUNNER;
        }
        lab.switch_on(&lab.hosts[0])
    }

    pub fn open(place: Place) -> Result<Self> {
        let path = place.description();
        let text = match fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(Error::NoLab(place.name)),
            Err(error) => return Err(Error::io("read", &path)(error)),
        };
        let size = serde_json::from_str(&text).map_err(|source| Error::Description { path, source })?;
        Self::load(place, size)
    }

    fn load(place: Place, size: Size) -> Result<Self> {
        let separate = read_value::<PathBuf>(&place.separate_file())?;
        let namespace = |number: u8, address: Address| Host {
            name: format!("h{number}"),
            number,
            address,
            clock: Clock(place.data.join(format!("h{number}.clock"))),
            settings: Vec::new(),
            has_controller: number <= size.controllers,
            data: place.data.join(format!("h{number}")),
            run: place.run.join(format!("h{number}")),
            cgroup_parent: format!("roster-{}-h{number}", place.name),
            bin: place.bin.clone(),
            separate: separate.clone(),
            machine: None,
        };
        let machine = |host: Host, number: u8| Host {
            data: machine::DATA.into(),
            run: machine::RUN.into(),
            cgroup_parent: "roster".to_owned(),
            bin: machine::BIN.into(),
            machine: Some(Machine {
                name: host.name.clone(),
                number,
                directory: host.data,
                run: host.run,
                images: place.images(),
                switch_file: place.switch_file(),
                hardware: Hardware::HOST,
            }),
            ..host
        };
        let host = |number| {
            let file = place.data.join(format!("h{number}.address"));
            let host = namespace(number, Address::load(file, Ipv4Addr::new(10, 77, 0, number))?);
            Ok(if size.machines { machine(host, number) } else { host })
        };
        let hosts = (1..=size.hosts).map(host).collect::<Result<_>>()?;
        Ok(Self { place, size, hosts })
    }

    pub fn host(&self, name: &str) -> Result<&Host> {
        let hosts = || self.hosts.iter().map(|host| host.name.clone()).collect();
        let found = self.hosts.iter().find(|host| host.name == name);
        found.ok_or_else(|| Error::NoHost { name: name.to_owned(), hosts: hosts() })
    }

    /// Looks up a host, which must be one that runs this daemon.
    pub fn host_of(&self, daemon: Daemon, name: &str) -> Result<&Host> {
        let host = self.host(name)?;
        if daemon == Daemon::Controller && !host.has_controller {
            let hosts = self.controllers().map(|host| host.name.clone()).collect();
            return Err(Error::NoController { host: host.name.clone(), hosts });
        }
        Ok(host)
    }

    pub fn controllers(&self) -> impl Iterator<Item = &Host> {
        self.hosts.iter().filter(|host| host.has_controller)
    }

    /// Controller endpoints that the lab's network faults do not affect: Unix sockets, or the machines' management
    /// links.
    pub fn endpoints(&self) -> String {
        let endpoint = |host: &Host| match &host.machine {
            Some(machine) => format!("{}:{PORT}", machine.back_address()),
            None => format!("unix://{}", host.socket().display()),
        };
        self.controllers().map(endpoint).collect::<Vec<_>>().join(",")
    }

    /// `rctl` as the lab's administrator, against any controller that responds. If it uses their Unix sockets, it stays on
    /// this machine's network, where a browser reaches `rctl ui`. The lab's addresses would mean other machines there.
    pub fn rctl_command(&self, arguments: &[impl AsRef<str>]) -> Result<Command> {
        let arguments = arguments.iter().map(AsRef::as_ref);
        let selects_controller =
            |word: &str| matches!(word.split('=').next(), Some("--credentials" | "--endpoint" | "--context"));
        let uses_tcp = self.size.machines || arguments.clone().any(selects_controller);
        let program = self.place.bin.join("rctl");
        let mut command = if uses_tcp { self.operator()?.command(program) } else { Command::new(program) };
        self.operator_clock().apply_to(command.args(arguments).envs(self.environment()))?;
        Ok(command)
    }

    /// The variables that make an rctl on the lab's network act as its administrator.
    pub fn environment(&self) -> Vec<(&'static str, std::ffi::OsString)> {
        let mut pairs = vec![("ROSTER_ENDPOINT", self.endpoints().into())];
        if self.size.machines {
            pairs.push(("ROSTER_CREDENTIALS", self.credentials().into()));
        }
        pairs
    }

    /// The administrator's credentials file, needed because a virtual machine's socket cannot be opened from outside.
    fn credentials(&self) -> PathBuf {
        self.place.data.join("admin.json")
    }

    /// The network namespace of the lab's operator.
    pub fn operator(&self) -> Result<Netns> {
        Ok(self.switch()?.netns)
    }

    /// The clock of the operator's commands, which stand for those on a user's laptop.
    pub fn operator_clock(&self) -> Clock {
        Clock(self.place.data.join("operator.clock"))
    }

    fn switch(&self) -> Result<Switch> {
        Switch::open(&self.place.switch_file())?.ok_or_else(|| Error::NoLab(self.place.name.clone()))
    }

    /// Powers the host on and connects it, without starting daemons.
    pub fn switch_on(&self, host: &Host) -> Result<()> {
        self.power(host)?;
        host.machine.as_ref().map_or(Ok(()), Machine::until_it_answers)
    }

    /// Like `switch_on`, without waiting for a virtual machine to respond.
    fn power(&self, host: &Host) -> Result<()> {
        if host.is_on()? {
            return Ok(());
        }
        self.check_unused(host, host.address())?;
        fs::create_dir_all(&self.place.run).map_err(Error::io("make", &self.place.run))?;
        let switch = Switch::ensure(&self.place.switch_file())?;
        if let Some(machine) = &host.machine {
            return machine.boot(&switch, host.address());
        }
        for directory in [&host.run, &host.data] {
            fs::create_dir_all(directory).map_err(Error::io("make", directory))?;
        }
        let mounted =
            mount(Some("tmpfs"), &host.run, Some("tmpfs"), crate::cluster::RUN_MOUNT_FLAGS, Some("mode=0755"));
        mounted.map_err(|error| Error::io("mount a tmpfs on", &host.run)(error.into()))?;
        let file = host.netns_file();
        let netns = Netns::pin(&file).map_err(Error::io("make the network namespace", &file))?;
        host.mount_own_files()?;
        switch.plug(&host.name, host.number, host.address(), &netns, &file)
    }

    /// Boots a host, or starts the missing daemons on one that is on.
    pub fn start(&self, host: &Host) -> Result<()> {
        self.switch_on(host)?;
        if host.has_controller {
            self.start_daemon(host, Daemon::Controller)?;
        }
        self.start_daemon(host, Daemon::Agent)
    }

    pub fn start_daemon(&self, host: &Host, daemon: Daemon) -> Result<()> {
        if host.pid(daemon)?.is_some() {
            return Ok(());
        }
        let arguments: &[&str] = match daemon {
            Daemon::Controller => &["--wait"],
            Daemon::Agent => &[],
        };
        host.start(daemon, arguments).map(drop)
    }

    /// Simulates a power cut: no more packets leave, every process is killed at once, and all state in memory is lost.
    pub fn kill(&self, host: &Host) -> Result<()> {
        let switch = Switch::open(&self.place.switch_file())?;
        if let Some(machine) = &host.machine {
            return machine.kill(switch.as_ref());
        }
        if let Some(switch) = switch {
            switch.unplug(&host.name)?;
        }
        host.kill_all()?;
        for directory in [&host.run, &host.data] {
            unmount_below(directory)?;
        }
        remove_cgroups(&host.cgroup_parent)?;
        remove_cgroups(&host.builds_parent())?;
        unpin(&host.netns_file()).map_err(Error::io("remove", &host.netns_file()))?;
        remove_tree(&host.run)
    }

    /// Shuts the host down cleanly, in the order of the systemd units.
    pub fn stop(&self, host: &Host) -> Result<()> {
        host.signal(Daemon::Agent, Signal::SIGTERM)?;
        host.stop_containers()?;
        host.signal(Daemon::Controller, Signal::SIGTERM)?;
        if let Some(machine) = &host.machine {
            machine.power_off()?;
        }
        self.kill(host)
    }

    pub fn cut(&self, cut: &Cut) -> Result<()> {
        if let Cut::Between(a, b) = cut
            && a == b
        {
            return Err(Error::FromItself(a.clone()));
        }
        self.switch()?.cut(cut)
    }

    pub fn cuts(&self) -> Result<Vec<Cut>> {
        self.switch()?.cuts()
    }

    pub fn heal(&self) -> Result<()> {
        let switch = self.switch()?;
        switch.heal()?;
        for host in &self.hosts {
            if host.is_on()? {
                switch.remove_shaping(host)?;
            }
        }
        Ok(())
    }

    pub fn slow(&self, host: &Host, slowness: &Slowness) -> Result<Vec<String>> {
        if !host.is_on()? {
            return Err(Error::Off(host.name.clone()));
        }
        self.switch()?.slow(host, slowness)
    }

    pub fn is_slow(&self, host: &Host) -> Result<bool> {
        Ok(host.is_on()? && self.switch()?.is_slow(&host.name)?)
    }

    /// Removes everything. Continues after errors and reports all of them.
    pub fn down(&self) -> Result<()> {
        let mut left: Vec<String> =
            self.hosts.iter().filter_map(|host| self.kill(host).err()).map(|error| error.to_string()).collect();
        let mut note = |result: Result<()>| left.extend(result.err().map(|error| error.to_string()));
        match Switch::open(&self.place.switch_file()) {
            Ok(Some(switch)) => note(switch.remove()),
            Ok(None) => {}
            Err(error) => note(Err(error)),
        }
        note(remove_tree(&self.place.run));
        if self.operator_clock().0.exists() || self.hosts.iter().any(|host| host.clock.0.exists()) {
            note(clock::remove_stale_shared_memory());
        }
        // The data directory goes last, because a second attempt needs it to know what to remove.
        if left.is_empty() {
            left.extend(remove_tree(&self.place.data).err().map(|error| error.to_string()));
            for labs in [self.place.run.parent(), self.place.data.parent()].into_iter().flatten() {
                // This succeeds only for the last lab: the directory is not empty while there are others.
                let _others = fs::remove_dir(labs);
            }
        }
        if left.is_empty() { Ok(()) } else { Err(Error::Leftovers(left)) }
    }
}

/// Parses a file that holds one value. `None` if the file does not exist.
fn read_value<T: FromStr<Err: ToString>>(path: &Path) -> Result<Option<T>> {
    let parse = |text: String| text.trim().parse::<T>().map_err(|error| io::Error::other(error.to_string()));
    match fs::read_to_string(path).and_then(parse) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        value => value.map(Some).map_err(Error::io("read", path)),
    }
}

/// Replaces the file atomically, because other processes may be reading it.
fn write_value(path: &Path, value: impl Display) -> Result<()> {
    let new = path.with_extension("new");
    fs::write(&new, format!("{value}\n")).and_then(|()| fs::rename(&new, path)).map_err(Error::io("write", path))
}

fn unmount_below(directory: &Path) -> Result<()> {
    // In reverse order, because mounts may be stacked.
    for point in leftovers::mount_points(directory).iter().rev() {
        umount2(point, MntFlags::MNT_DETACH).map_err(|error| Error::io("unmount", point)(error.into()))?;
    }
    Ok(())
}

fn remove_cgroups(parent: &str) -> Result<()> {
    for directory in leftovers::cgroup_dirs(parent) {
        let mut last = None;
        let what = || format!("the cgroup {} to be empty", directory.display());
        wait_until(what, || {
            last = leftovers::remove_cgroup(&directory).err();
            // The kernel may still be removing the last processes.
            Ok(last.as_ref().is_none_or(|error| error.kind() != io::ErrorKind::ResourceBusy))
        })?;
        if let Some(error) = last {
            return Err(Error::io("remove", &directory)(error));
        }
    }
    Ok(())
}

/// Uses rm(1), because containers create trees that are too deep for std. Mounted file systems are left alone.
fn remove_tree(directory: &Path) -> Result<()> {
    run(Command::new("rm").args(["-rf", "--one-file-system", "--"]).arg(directory)).map(drop)
}

pub(crate) fn wait_until(what: impl Fn() -> String, mut done: impl FnMut() -> Result<bool>) -> Result<()> {
    let deadline = Instant::now() + ENDING;
    while !done()? {
        if Instant::now() > deadline {
            return Err(Error::Late(what()));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Timeout for processes to exit after SIGKILL, and for daemons to stop on request.
const ENDING: Duration = Duration::from_secs(30);

const POLL_INTERVAL: Duration = Duration::from_millis(2);
