//! One host of a lab: its directories, environment and processes.
//!
//! A host is a network namespace of this machine, or a [virtual machine](super::machine). A host that is on has a
//! pinned namespace or a qemu process. One that is off has neither, and no run directory or processes. Its processes
//! are read from the kernel: all that are in its network namespace or in a cgroup below its parent.

use std::{
    collections::BTreeSet,
    ffi::OsString,
    fs::{self, File},
    io,
    net::Ipv4Addr,
    os::unix::{net::UnixStream, process::CommandExt},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Instant,
};

use nix::{
    errno::Errno,
    sched::{CloneFlags, unshare},
    sys::signal::{Signal, kill},
    unistd::{Pid, sethostname, setsid},
};

use super::{
    ENDING, Error, POLL_INTERVAL, Result,
    address::Address,
    clock::Clock,
    machine::Machine,
    processes::{self, PRINT, Process, Seen},
    run, wait_until,
};
use crate::netns::Netns;

pub const PORT: u16 = 7640;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Daemon {
    Controller,
    Agent,
}

#[derive(Clone, Debug)]
pub struct Host {
    pub name: String,
    pub number: u8,
    pub address: Address,
    pub clock: Clock,
    /// Additional variables, like those of a real host's `roster.env`.
    pub settings: Vec<(&'static str, OsString)>,
    /// Whether the host runs a controller in addition to the agent.
    pub has_controller: bool,
    /// Directory that survives a reboot.
    pub data: PathBuf,
    /// Directory that is lost on reboot.
    pub run: PathBuf,
    pub cgroup_parent: String,
    pub bin: PathBuf,
    /// The directory below which the host has files of its own.
    pub separate: Option<PathBuf>,
    /// If set, the paths above are inside this virtual machine.
    pub machine: Option<Machine>,
}

/// This process's PATH, with Roster's programs first.
pub fn path_with(bin: &Path) -> OsString {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let directories = std::iter::once(bin.to_owned()).chain(std::env::split_paths(&path));
    std::env::join_paths(directories).unwrap_or(path)
}

impl Daemon {
    pub fn program(self) -> &'static str {
        match self {
            Self::Controller => "roster-controller",
            Self::Agent => "roster-agent",
        }
    }

    fn is(self, process: &Process) -> bool {
        process.comm == self.program()[..self.program().len().min(15)]
    }
}

impl Host {
    pub fn address(&self) -> Ipv4Addr {
        self.address.get()
    }

    pub fn netns_file(&self) -> PathBuf {
        self.run.join("netns")
    }

    /// The host's network namespace. `None` if the host is off or is a virtual machine.
    pub fn netns(&self) -> Result<Option<Netns>> {
        if self.machine.is_some() {
            return Ok(None);
        }
        Netns::open(&self.netns_file()).map_err(Error::io("open", &self.netns_file()))
    }

    pub fn is_on(&self) -> Result<bool> {
        match &self.machine {
            Some(machine) => Ok(machine.pid().is_some()),
            None => Ok(self.netns()?.is_some()),
        }
    }

    pub fn here(&self) -> Result<Netns> {
        self.netns()?.ok_or_else(|| Error::Off(self.name.clone()))
    }

    pub fn socket(&self) -> PathBuf {
        self.run.join("controller.sock")
    }

    pub fn agent_data(&self) -> PathBuf {
        self.data.join("agent")
    }

    pub fn agent_run(&self) -> PathBuf {
        self.run.join("agent")
    }

    pub fn log_file(&self, daemon: Daemon) -> PathBuf {
        self.data.join(daemon.program()).with_extension("log")
    }

    pub fn log(&self, daemon: Daemon) -> String {
        let path = self.log_file(daemon);
        let log = match &self.machine {
            Some(_) => self.command("cat").and_then(|mut cat| run(cat.arg(&path))),
            None => fs::read_to_string(&path).map_err(Error::io("read", &path)),
        };
        log.unwrap_or_else(|error| error.to_string())
    }

    /// Whether a file exists on the host.
    pub fn has(&self, path: &Path) -> Result<bool> {
        if self.machine.is_none() {
            return Ok(path.exists());
        }
        let there = r#"if [ -e "$0" ]; then echo yes; fi"#;
        Ok(!run(self.command("sh")?.args(["-c", there]).arg(path))?.is_empty())
    }

    pub fn peer_address(&self) -> String {
        format!("{}:{PORT}", self.address())
    }

    /// The variables that configure Roster's programs for this host, like /etc/roster on a real one. They are set even
    /// on a host without a controller, where `rctl` would otherwise contact this machine's own cluster.
    ///
    /// As with the package, the daemons detect their names and addresses.
    pub fn environment(&self) -> Vec<(&'static str, OsString)> {
        let socket = OsString::from(format!("unix://{}", self.socket().display()));
        let mut variables = vec![
            ("ROSTER_DATA_DIR", self.agent_data().into()),
            ("ROSTER_RUN_DIR", self.agent_run().into()),
            ("ROSTER_CGROUP_PARENT", self.cgroup_parent.clone().into()),
            ("XDG_CONFIG_HOME", self.data.join("config").into()),
            ("ROSTER_CONTROLLER_DATA_DIR", self.data.join("controller").into()),
            ("ROSTER_CONTROLLER_SOCKET", self.socket().into()),
            ("ROSTER_CONTROLLER_LISTEN", format!("0.0.0.0:{PORT}").into()),
            ("ROSTER_CONTROLLER", socket.clone()),
            ("ROSTER_ENDPOINT", socket),
        ];
        variables.extend(self.settings.iter().cloned());
        variables
    }

    /// Builds a command that runs on this host, with its hostname and clock.
    pub fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Result<Command> {
        if let Some(machine) = &self.machine {
            return machine.command(&self.environment(), program.as_ref());
        }
        let mut command = self.here()?.command(program);
        command.envs(self.environment()).env("PATH", path_with(&self.bin));
        self.clock.apply_to(&mut command)?;
        self.enter_mount_namespace(&mut command)?;
        let name = OsString::from(&self.name);
        // SAFETY: between fork and exec only unshare(2) and sethostname(2) are called, which are async-signal-safe and
        // allocate nothing.
        unsafe {
            command.pre_exec(move || {
                unshare(CloneFlags::CLONE_NEWUTS)?;
                sethostname(&name).map_err(io::Error::from)
            });
        }
        Ok(command)
    }

    /// Starts a daemon that outlives this process.
    pub fn start(&self, daemon: Daemon, arguments: &[&str]) -> Result<()> {
        if self.machine.is_some() {
            let start = r#"log=$1; shift; mkdir -p "${log%/*}"; setsid "$@" >> "$log" 2>&1 < /dev/null &"#;
            let mut command = self.command("sh")?;
            command.args(["-c", start, "start"]).arg(self.log_file(daemon)).arg(self.bin.join(daemon.program()));
            return run(command.args(arguments)).map(drop);
        }
        let path = self.log_file(daemon);
        let opened = File::options().create(true).append(true).open(&path);
        let log = opened.map_err(Error::io("open", &path))?;
        let program = self.bin.join(daemon.program());
        let mut command = self.command(&program)?;
        command.args(arguments).stdin(Stdio::null());
        command.stdout(log.try_clone().map_err(Error::io("open", &path))?).stderr(log);
        // SAFETY: setsid(2) is async-signal-safe and allocates nothing.
        unsafe {
            command.pre_exec(|| setsid().map(drop).map_err(io::Error::from));
        }
        let started = command.spawn();
        let mut child = started.map_err(|source| Error::Start { command: program.display().to_string(), source })?;
        // Reap the child, so that a daemon that exits is not mistaken for a running one.
        std::thread::spawn(move || child.wait());
        Ok(())
    }

    pub fn pid(&self, daemon: Daemon) -> Result<Option<u32>> {
        let found = self.processes()?.into_iter().find(|process| daemon.is(process));
        Ok(found.map(|process| process.pid))
    }

    /// Sends a signal to a daemon. For SIGKILL and SIGTERM, waits until it has exited.
    pub fn signal(&self, daemon: Daemon, signal: Signal) -> Result<()> {
        let Some(pid) = self.pid(daemon)? else { return Ok(()) };
        self.send(pid, signal)?;
        if matches!(signal, Signal::SIGKILL | Signal::SIGTERM) {
            let what = || format!("{} (process {pid}) on {} to end on {signal}", daemon.program(), self.name);
            wait_until(what, || Ok(self.pid(daemon)? != Some(pid)))?;
            if self.machine.is_none() {
                // Some threads of a killed process may live a moment longer and keep its files open.
                let what = || format!("the files of {} on {} to be closed", daemon.program(), self.name);
                wait_until(what, || Ok(!self.is_in_use_by(daemon)))?;
            }
        }
        Ok(())
    }

    /// Whether the socket or lock is still held that would make a new process of this daemon exit.
    fn is_in_use_by(&self, daemon: Daemon) -> bool {
        match daemon {
            Daemon::Controller => UnixStream::connect(self.socket()).is_ok(),
            Daemon::Agent => File::open(self.agent_run().join("lock")).is_ok_and(|file| file.try_lock().is_err()),
        }
    }

    /// It is no error if the process has already exited.
    fn send(&self, pid: u32, signal: Signal) -> Result<()> {
        if self.machine.is_none() {
            return send(pid, signal);
        }
        let send = r#"kill "-$0" "$1" 2> /dev/null || [ ! -e "/proc/$1" ]"#;
        run(self.command("sh")?.args(["-c", send, &(signal as i32).to_string(), &pid.to_string()])).map(drop)
    }

    /// The cgroup parent of image build steps.
    pub(super) fn builds_parent(&self) -> String {
        format!("{}-builds", self.cgroup_parent)
    }

    /// The host's daemons, shims, containers and shells. On a virtual machine: all processes.
    pub fn processes(&self) -> Result<Vec<Process>> {
        let netns = self.netns()?;
        let here = |seen: &Seen| {
            self.machine.is_some()
                || netns.as_ref().is_some_and(|netns| netns.holds(seen.process.pid))
                || seen.task(&self.cgroup_parent).is_some()
                || seen.task(&self.builds_parent()).is_some()
        };
        Ok(self.seen()?.into_iter().filter(here).map(|seen| seen.process).collect())
    }

    /// Processes of containers.
    pub fn contained(&self) -> Result<Vec<Process>> {
        let contained = |seen: &Seen| seen.task(&self.cgroup_parent).is_some();
        Ok(self.seen()?.into_iter().filter(contained).map(|seen| seen.process).collect())
    }

    /// The tasks that have a running process.
    pub fn running(&self) -> Result<BTreeSet<String>> {
        Ok(self.seen()?.iter().filter_map(|seen| seen.task(&self.cgroup_parent)).collect())
    }

    /// If hosts are namespaces, this includes the processes of other hosts.
    fn seen(&self) -> Result<Vec<Seen>> {
        match &self.machine {
            None => Ok(processes::of_this_machine()),
            Some(machine) if machine.pid().is_none() => Ok(Vec::new()),
            Some(_) => Ok(processes::printed(&run(self.command("sh")?.args(["-c", PRINT]))?)),
        }
    }

    /// Simulates a power cut. Daemons are killed first, so that none sees a container exit and records it.
    pub fn kill_all(&self) -> Result<()> {
        let first = |process: &Process| {
            [Daemon::Agent, Daemon::Controller].iter().any(|daemon| daemon.is(process)) || process.comm == "roster-shim"
        };
        let sweep = |wanted: &dyn Fn(&Process) -> bool| -> Result<bool> {
            let found: Vec<_> = self.processes()?.into_iter().filter(wanted).collect();
            for process in &found {
                send(process.pid, Signal::SIGKILL)?;
            }
            for process in &found {
                processes::thaw(process.pid, &self.cgroup_parent);
            }
            Ok(found.is_empty())
        };
        for wanted in [&first as &dyn Fn(&Process) -> bool, &|_| true] {
            let deadline = Instant::now() + ENDING;
            while !sweep(wanted)? {
                if Instant::now() > deadline {
                    let left = format!("{:?}", self.processes()?);
                    return Err(Error::Late(format!("all processes of {} to end: {left}", self.name)));
                }
                std::thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(())
    }

    /// Sends a signal once to every process, including those that are forked in the meantime.
    pub(super) fn signal_all(&self, signal: Signal) -> Result<()> {
        let mut signaled = BTreeSet::new();
        let what = || format!("all processes of {} to get {signal}", self.name);
        wait_until(what, || {
            let new: Vec<_> = self.processes()?.into_iter().filter(|process| signaled.insert(process.pid)).collect();
            new.iter().try_for_each(|process| send(process.pid, signal))?;
            // Processes that are forked after SIGCONT were never stopped.
            Ok(new.is_empty() || signal == Signal::SIGCONT)
        })
    }

    /// Does what `roster-containers.service` does at a shutdown.
    pub(super) fn stop_containers(&self) -> Result<()> {
        if self.is_on()? {
            run(self.command(self.bin.join(Daemon::Agent.program()))?.args(["clean", "--stop-only"]))?;
        }
        Ok(())
    }
}

/// It is no error if the process has already exited.
fn send(pid: u32, signal: Signal) -> Result<()> {
    match kill(Pid::from_raw(pid.cast_signed()), signal) {
        Ok(()) | Err(Errno::ESRCH) => Ok(()),
        Err(error) => Err(Error::Io { what: "signal process", path: pid.to_string().into(), source: error.into() }),
    }
}
