//! `deploy/lab`: a whole cluster on one machine, with faults to inject into it.

use std::{
    net::Ipv4Addr,
    os::unix::process::CommandExt,
    path::PathBuf,
    process::{Command, ExitCode},
};

use clap::{Args, Parser, Subcommand, ValueEnum};
use nix::{sys::signal::Signal, unistd::geteuid};
use roster_tests::{
    cluster::bin,
    lab::{
        Cut, DEFAULT_CONTROLLERS, DEFAULT_HOSTS, Daemon, Error, Host, Lab, OPERATOR, Offset, Place, Result, Size,
        Slowness, path_with,
    },
};

/// Passes on the variables of rctl's completion script, and does not prompt for a password during a completion.
const SUDO_WITH_COMPLETION: &str = "sudo ${ROSTER_COMPLETE:+-n} \
    --preserve-env=ROSTER_COMPLETE,_CLAP_IFS,_CLAP_COMPLETE_INDEX,_CLAP_COMPLETE_COMP_TYPE,_CLAP_COMPLETE_SPACE ";

const AFTER_HELP: &str = "\
Examples:
  deploy/lab up                     three controllers and two more hosts
  deploy/lab rctl node ls           rctl against any controller that responds
  deploy/lab kill h1                a power cut on h1; `start h1` boots it again
  deploy/lab kill h1 controller     kill -9 of one daemon
  deploy/lab cut h1                 cut h1 off from all others; `cut h1 h2` cuts only between these two
  deploy/lab heal                   end all cuts and slow links
  deploy/lab address h1 10.77.0.21  a new DHCP lease for h1
  deploy/lab clock +180d            move all clocks ahead; `clock -2h h1` sets only that of h1
  deploy/lab suspend h1 h2          pause two hosts; `resume h1 h2` continues them
  deploy/lab snapshot h1            copy the disk of h1, which is off; `revert h1` restores it
  deploy/lab shell h2               a shell on a host; `shell h2 COMMAND` runs one command there
  deploy/lab up --vm 3              small virtual machines instead of namespaces
  deploy/lab down                   remove everything
  ROSTER_LAB=two deploy/lab up 3    a second lab beside the first";

/// A whole cluster on this machine: every host is a network namespace with its own address, data and cgroup
#[derive(Debug, Parser)]
#[command(name = "deploy/lab", bin_name = "deploy/lab", after_help = AFTER_HELP, max_term_width = 100)]
#[command(disable_help_subcommand = true)]
struct Arguments {
    /// Name of the lab
    #[arg(long, global = true, env = "ROSTER_LAB", default_value = "lab", value_name = "NAME")]
    name: String,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Create the hosts, start the daemons and form the cluster; safe to run again
    Up {
        #[arg(default_value_t = DEFAULT_HOSTS)]
        hosts: u8,
        /// Number of hosts that run a controller [default: 3 with 3 or more hosts, else 1]
        #[arg(long)]
        controllers: Option<u8>,
        /// Use small virtual machines with their own kernel and disk as hosts (qemu, with kvm or emulated)
        #[arg(long)]
        vm: bool,
        /// Give each host its own files below this directory, and hide this machine's from them
        #[arg(long, value_name = "DIRECTORY", conflicts_with = "vm")]
        separate: Option<PathBuf>,
    },
    /// Boot one virtual machine from this directory tree, for tests/vm
    #[command(hide = true)]
    TestRunner { tree: PathBuf },
    /// Stop and remove everything; files that containers wrote to this machine through bind mounts remain
    Down,
    /// Show the hosts, what runs on them, and which are cut off
    Status,
    /// Cut a host's power, which kills every process at once, or kill -9 one of its daemons
    Kill { host: String, daemon: Option<Part> },
    /// Shut down a host cleanly, or stop one of its daemons
    Stop { host: String, daemon: Option<Part> },
    /// Boot a host that is off, or start a daemon that is not running
    Start { host: String, daemon: Option<Part> },
    /// Cut a host off from all others, or from one; packets are dropped silently
    Cut { host: String, from: Option<String> },
    /// Remove all cuts and slowdowns
    Heal,
    /// Make a host's link slow and lossy, in both directions
    Slow {
        host: String,
        /// Delay in tc(8) syntax [default: 100ms if no other option is given]
        #[arg(long, value_name = "TIME")]
        delay: Option<String>,
        /// Rate limit in tc(8) syntax [default: 10mbit if no other option is given]
        #[arg(long, value_name = "RATE")]
        rate: Option<String>,
        /// Packet loss in percent
        #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u8).range(1..=100))]
        loss: Option<u8>,
    },
    /// Give a host another address, at once if it is on
    Address {
        host: String,
        /// From 10.77.0.1 to 10.77.0.253
        address: Ipv4Addr,
    },
    /// Set clocks ahead or behind; a host's first offset restarts its daemons
    Clock {
        /// Offset from this machine's clock, such as +180d, -2h, +5m, +30s or 0
        #[arg(allow_hyphen_values = true)]
        offset: Offset,
        /// Hosts, or `-` for `deploy/lab rctl` and `shell -` [default: all of these]
        hosts: Vec<String>,
    },
    /// Pause all processes of hosts, and drop their packets
    Suspend(Hosts),
    /// Continue suspended hosts
    Resume(Hosts),
    /// Copy the disks of hosts that are off, replacing their previous snapshots
    Snapshot(Hosts),
    /// Replace the disks of hosts that are off with their snapshots
    Revert(Hosts),
    /// Open a shell or run a command on a host; with `-`, on the lab's network outside any host
    Shell {
        host: String,
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        command: Vec<String>,
    },
    /// Run rctl as this lab's administrator
    #[command(disable_help_flag = true)]
    Rctl {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Print shell code for `eval` that points this shell's rctl at the lab
    Env,
}

#[derive(Debug, Args)]
struct Hosts {
    #[arg(required = true)]
    hosts: Vec<String>,
}

impl Hosts {
    /// Looks up all names first, so that a mistyped one changes nothing.
    fn for_each(&self, lab: &Lab, action: impl Fn(&Lab, &Host) -> Result<()>) -> Result<()> {
        let hosts = self.hosts.iter().map(|name| lab.host(name)).collect::<Result<Vec<_>>>()?;
        hosts.into_iter().try_for_each(|host| action(lab, host))
    }
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Part {
    Controller,
    Agent,
}

impl From<Part> for Daemon {
    fn from(part: Part) -> Self {
        match part {
            Part::Controller => Self::Controller,
            Part::Agent => Self::Agent,
        }
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if !geteuid().is_root() {
        eprintln!("deploy/lab: must run as root, because it creates namespaces, cgroups and network links: use sudo");
        return ExitCode::FAILURE;
    }
    match begin(arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("deploy/lab: {error}");
            ExitCode::FAILURE
        }
    }
}

fn begin(arguments: Arguments) -> Result<()> {
    let directory = bin("rctl").parent().map(PathBuf::from).unwrap_or_default();
    let place = Place::named(&arguments.name, directory)?;
    if let Verb::Up { hosts, controllers, vm, ref separate } = arguments.verb {
        let most = if hosts < DEFAULT_CONTROLLERS { 1 } else { DEFAULT_CONTROLLERS };
        let size = Size::new(hosts, controllers.unwrap_or(most))?;
        let mut lab = Lab::create(place, if vm { size.of_machines() } else { size })?;
        if let Some(directory) = separate {
            lab.separate_files(directory)?;
        }
        return up(&lab);
    }
    if let Verb::TestRunner { tree } = &arguments.verb {
        return Lab::boot_test_runner(place, tree, |what| println!("{what}"));
    }
    let lab = Lab::open(place)?;
    if let Verb::Start { host, .. } | Verb::Stop { host, .. } = &arguments.verb {
        lab.check_not_suspended(lab.host(host)?)?;
    }
    match arguments.verb {
        Verb::Up { .. } | Verb::TestRunner { .. } => unreachable!("handled above"),
        Verb::Down => {
            lab.down()?;
            println!("The lab is removed. Files that its containers wrote to this machine (bind mounts) remain.");
            Ok(())
        }
        Verb::Status => status(&lab),
        Verb::Kill { host, daemon: None } => lab.kill(lab.host(&host)?),
        Verb::Kill { host, daemon: Some(part) } => {
            lab.host_of(part.into(), &host)?.signal(part.into(), Signal::SIGKILL)
        }
        Verb::Stop { host, daemon: None } => lab.stop(lab.host(&host)?),
        Verb::Stop { host, daemon: Some(part) } => {
            lab.host_of(part.into(), &host)?.signal(part.into(), Signal::SIGTERM)
        }
        Verb::Start { host, daemon: None } => lab.start(lab.host(&host)?),
        Verb::Start { host, daemon: Some(part) } => lab.start_daemon(lab.host_of(part.into(), &host)?, part.into()),
        Verb::Cut { host, from } => {
            let name = |name: String| lab.host(&name).map(|host| host.name.clone());
            let host = name(host)?;
            lab.cut(&match from {
                None => Cut::FromAll(host),
                Some(other) => Cut::Between(host, name(other)?),
            })
        }
        Verb::Heal => lab.heal(),
        Verb::Slow { host, delay, rate, loss } => slow(&lab, lab.host(&host)?, delay, rate, loss),
        Verb::Address { host, address } => lab.set_address(lab.host(&host)?, address),
        Verb::Clock { offset, hosts } if hosts.is_empty() => lab.set_all_clocks(offset),
        Verb::Clock { offset, hosts } => {
            let (operator, hosts): (Vec<_>, _) = hosts.into_iter().partition(|name| name == "-");
            Hosts { hosts }.for_each(&lab, |lab, host| lab.set_clock(host, offset))?;
            if operator.is_empty() { Ok(()) } else { lab.operator_clock().set(offset) }
        }
        Verb::Suspend(hosts) => hosts.for_each(&lab, Lab::suspend),
        Verb::Resume(hosts) => hosts.for_each(&lab, Lab::resume),
        Verb::Snapshot(hosts) => hosts.for_each(&lab, Lab::snapshot),
        Verb::Revert(hosts) => hosts.for_each(&lab, Lab::revert),
        Verb::Shell { host, command } => shell(&lab, &host, &command),
        Verb::Rctl { arguments } => Err(replace_by(&mut lab.rctl_command(&arguments)?)),
        Verb::Env => {
            // A shell function, because a lab's virtual machines are not on this machine's network.
            let program = lab.place.bin.join("roster-lab");
            let sudo = if sudo().is_empty() { "" } else { SUDO_WITH_COMPLETION };
            // A completion request begins with `--`. The parser removes the first `--`, so the function adds one.
            println!("rctl() {{ {sudo}'{}' --name '{}' rctl -- \"$@\"; }}", program.display(), lab.place.name);
            Ok(())
        }
    }
}

/// A user who needed sudo for this command needs it for the next ones too.
fn sudo() -> &'static str {
    std::env::var_os("SUDO_USER").map_or("", |_| "sudo ")
}

fn up(lab: &Lab) -> Result<()> {
    lab.hosts.iter().try_for_each(|host| lab.check_not_suspended(host))?;
    lab.up(|what| println!("{what}"))?;
    status(lab)?;
    let last = lab.hosts.last().map_or("h1", |host| &host.name);
    let sudo = sudo();
    println!(
        "
Try:
  # the controllers: the leader and the voters
  {sudo}deploy/lab rctl cluster status
  # something to run: 6 web servers over all hosts
  deploy/hello/build /tmp/hello.tar && {sudo}deploy/lab rctl image load /tmp/hello.tar
  {sudo}deploy/lab rctl apply deploy/examples/spread.yaml; {sudo}deploy/lab rctl ps
  # power off a host and watch its tasks come back elsewhere
  {sudo}deploy/lab kill {last}; {sudo}deploy/lab rctl ps
  {sudo}deploy/lab start {last}
  # kill the first controller: containers keep running
  {sudo}deploy/lab kill h1 controller; {sudo}deploy/lab rctl cluster status; {sudo}deploy/lab start h1 controller
  # partition the network, then repair it
  {sudo}deploy/lab cut h2; {sudo}deploy/lab status; {sudo}deploy/lab heal
  # point this shell's rctl at the lab
  eval \"$({sudo}deploy/lab env)\"

Stop and remove everything: {sudo}deploy/lab down"
    );
    Ok(())
}

fn status(lab: &Lab) -> Result<()> {
    let cuts =
        lab.cuts().or_else(|error| if matches!(error, Error::NoLab(_)) { Ok(Vec::new()) } else { Err(error) })?;
    println!(
        "{:<5} {:<12} {:<10} {:<11} {:<9} {:<11} {:<6} NETWORK",
        "HOST", "ADDRESS", "POWER", "CONTROLLER", "AGENT", "PROCESSES", "CLOCK"
    );
    for host in &lab.hosts {
        let daemon = |daemon| Ok::<_, Error>(host.pid(daemon)?.map_or("-".to_owned(), |pid| pid.to_string()));
        let power = if host.is_on()? { "on" } else { "off" };
        let controller = if host.has_controller { daemon(Daemon::Controller)? } else { String::new() };
        println!(
            "{:<5} {:<12} {:<10} {:<11} {:<9} {:<11} {:<6} {}",
            host.name,
            host.address(),
            if lab.is_suspended(host)? { "suspended" } else { power },
            controller,
            daemon(Daemon::Agent)?,
            host.contained()?.len(),
            host.clock.offset()?.map_or("-".to_owned(), |offset| offset.to_string()),
            network(lab, host, &cuts)?
        );
    }
    Ok(())
}

fn network(lab: &Lab, host: &Host, cuts: &[Cut]) -> Result<String> {
    let mut words: Vec<String> = cuts
        .iter()
        .filter_map(|cut| match cut {
            Cut::FromAll(name) => (*name == host.name).then(|| "cut off".to_owned()),
            Cut::Between(a, b) if *a == host.name => Some(format!("cut off from {b}")),
            Cut::Between(a, b) if *b == host.name => Some(format!("cut off from {a}")),
            Cut::Between(..) => None,
        })
        .collect();
    if lab.is_slow(host)? {
        words.push("slow".to_owned());
    }
    Ok(words.join(", "))
}

fn slow(lab: &Lab, host: &Host, delay: Option<String>, rate: Option<String>, loss: Option<u8>) -> Result<()> {
    let mut slowness = Slowness { delay, rate, loss };
    if slowness.delay.is_none() && slowness.rate.is_none() && loss.is_none() {
        slowness = Slowness { delay: Some("100ms".to_owned()), rate: Some("10mbit".to_owned()), loss };
    }
    for note in lab.slow(host, &slowness)? {
        eprintln!("deploy/lab: {note}");
    }
    Ok(())
}

fn shell(lab: &Lab, name: &str, words: &[String]) -> Result<()> {
    let usual = [std::env::var("SHELL").unwrap_or_else(|_| "/bin/sh".to_owned())];
    let words = if words.is_empty() { &usual[..] } else { words };
    let (program, arguments) = words.split_first().expect("there is always a shell");
    let mut command = if name == "-" {
        let mut command = lab.operator()?.command(program);
        command.envs(lab.environment()).env("PATH", path_with(&lab.place.bin));
        lab.operator_clock().apply_to(&mut command)?;
        command
    } else {
        let host = lab.host(name)?;
        lab.check_not_suspended(host)?;
        eprintln_on_terminal(&format!("{} is {}; the lab's network is {OPERATOR}/24", host.name, host.address()));
        host.command(program)?
    };
    Err(replace_by(command.args(arguments)))
}

fn eprintln_on_terminal(text: &str) {
    if std::io::IsTerminal::is_terminal(&std::io::stderr()) {
        eprintln!("{text}");
    }
}

/// Replaces this process with the command. Returns only on failure.
fn replace_by(command: &mut Command) -> Error {
    let source = command.exec();
    Error::Start { command: command.get_program().to_string_lossy().into_owned(), source }
}
