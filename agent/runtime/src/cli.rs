//! The OCI runtime command line, as called by containerd, dockerd and users.
//!
//! Each call is one single-threaded process. An error is reported once: on standard error for users, and as a line in
//! the log file for programs.

// The doc comments of arguments are `--help` text, not Markdown.
#![allow(rustdoc::broken_intra_doc_links, rustdoc::bare_urls)]

mod create;
mod events;
mod exec;
mod features;
mod foreground;
mod lifecycle;
mod log;
mod sealed_exe;
mod send_fd;
mod spec;
mod subgroups;
mod systemd;
mod update;

use std::{
    ffi::OsString,
    io::{self, Write},
    path::{Path, PathBuf},
};

use clap::{Args, Parser, Subcommand, error::ErrorKind};
use oci_spec::runtime::Spec;

use self::log::{Format, warn};
use crate::{
    cgroup::{Hierarchies, OWN_PARENT},
    config::NEWEST,
    error::StartError,
    store::{Container, Record, Status, Store, StoreError},
};

/// Creates and runs containers from OCI bundles.
///
/// A bundle is a directory with config.json and a root file system (https://github.com/opencontainers/runtime-spec).
#[derive(Debug, Parser)]
#[command(name = "roster-runtime", disable_version_flag = true, max_term_width = 100, after_help = EXAMPLES)]
struct Cli {
    #[command(flatten)]
    global: Global,
    /// Print the versions of the program and of the specification
    #[arg(short = 'v', long)]
    version: bool,
    #[command(subcommand)]
    command: Option<Command>,
}

const EXAMPLES: &str = "\
Examples:
  roster-runtime spec                     write a config.json to start from
  roster-runtime run web                  run the bundle in this directory as the container web
  roster-runtime exec -t web sh           a shell in it
  dockerd --add-runtime roster=/usr/bin/roster-runtime --exec-opt native.cgroupdriver=cgroupfs
  docker run --runtime roster ...";

#[derive(Debug, Args)]
struct Global {
    /// Directory for container state, on tmpfs
    #[arg(long, value_name = "DIR", default_value = "/run/roster-runtime")]
    root: PathBuf,
    /// Also write errors to this file
    #[arg(long, value_name = "FILE")]
    log: Option<PathBuf>,
    /// Format of the log file
    #[arg(long, value_name = "FORMAT", default_value = "text")]
    log_format: Format,
    /// Accepted for compatibility with other runtimes: there is no debug output
    #[arg(long, hide = true)]
    debug: bool,
    /// Not supported: cgroups are created directly, not through systemd
    #[arg(long)]
    systemd_cgroup: bool,
    /// Accepted for compatibility with other runtimes; `true` is rejected
    #[arg(long, value_name = "WHETHER", hide = true, default_value = "auto")]
    rootless: String,
    /// Accepted for compatibility with other runtimes: checkpoint and restore are not supported
    #[arg(long, value_name = "FILE", hide = true)]
    criu: Option<PathBuf>,
}

// Define only the called subcommand's arguments: defining all takes time, and more memory than creating a container.
#[derive(Debug, Subcommand)]
#[command(defer = true)]
enum Command {
    /// Create a container, with its init process waiting to be started
    Create(create::Create),
    /// Start a created container
    Start(lifecycle::Id),
    /// Create and start a container, and wait until it exits
    Run(create::Run),
    /// Print a container's state as JSON
    State(lifecycle::Id),
    /// Send a signal to a container's init process
    Kill(lifecycle::Kill),
    /// Remove a stopped container
    Delete(lifecycle::Delete),
    /// Run an additional program in a container
    ///
    /// Exits with the program's exit code, or with 255 when the program could not be run.
    Exec(exec::Exec),
    /// Show a container's processes
    Ps(lifecycle::Ps),
    /// Pause a container's processes
    Pause(lifecycle::Id),
    /// Resume a paused container
    Resume(lifecycle::Id),
    /// Change a container's limits
    Update(update::Update),
    /// List containers
    List(lifecycle::List),
    /// Print a container's resource usage periodically
    Events(events::Events),
    /// Print what this runtime supports as JSON
    Features,
    /// Write a config.json to start from
    Spec(spec::Write),
}

/// Any error of a command; it is reported once.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Start(#[from] StartError),
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The command is invalid for its arguments or for the container's state.
    #[error("{0}")]
    Refused(String),
    #[error("cannot {doing}: {source}")]
    Io { doing: String, source: io::Error },
    /// The combined errors of several steps that were all attempted.
    #[error("{0}")]
    Several(String),
}

/// Adds the failed operation to an [`io::Error`].
trait Doing<T> {
    fn doing(self, doing: impl FnOnce() -> String) -> Result<T, Error>;
}

impl<T, E: Into<io::Error>> Doing<T> for Result<T, E> {
    fn doing(self, doing: impl FnOnce() -> String) -> Result<T, Error> {
        self.map_err(|error| Error::Io { doing: doing(), source: error.into() })
    }
}

/// State shared by all commands.
struct Context {
    store: Store,
    hierarchies: Hierarchies,
}

impl Context {
    fn status(&self, container: &Container, record: Option<&Record>) -> Result<Status, Error> {
        Ok(container.status(record, &self.hierarchies)?)
    }

    /// Returns the container and its record if it is in one of these states.
    fn found(&self, id: &str, verb: &str, fitting: &[Status]) -> Result<(Container, Record), Error> {
        let container = self.store.find(id)?;
        let record = container.record()?;
        let status = self.status(&container, record.as_ref())?;
        match record {
            Some(record) if fitting.contains(&status) => Ok((container, record)),
            // containerd recognizes an exited container by this text.
            _ if status == Status::Stopped => {
                Err(Error::Refused(format!("cannot {verb} container {id}: container not running")))
            }
            _ => Err(Error::Refused(format!("cannot {verb} container {id}: it is {}", status.word()))),
        }
    }
}

/// The result of a command: its exit code, which is the program's own if it ran one.
type Outcome = Result<u8, Error>;

/// Exit code for any error, as in runc.
pub const FAILED: u8 = 1;
/// Exit code for an `exec` error, as in runc: many programs exit with 1 themselves.
const NOT_EXECUTED: u8 = 255;

/// Returns the exit code.
pub fn main() -> u8 {
    let protected = sealed_exe::protect(std::env::args_os());
    let cli = match parse(std::env::args_os()) {
        Ok(cli) => cli,
        Err(error) => {
            // A failure to print cannot be reported.
            let _ = error.print();
            return if error.use_stderr() { FAILED } else { 0 };
        }
    };
    if cli.version {
        print!("{}", version());
        return 0;
    }
    log::write_to(cli.global.log.clone(), cli.global.log_format);
    let failed = if matches!(cli.command, Some(Command::Exec(_))) { NOT_EXECUTED } else { FAILED };
    match protected.map_err(Error::from).and_then(|()| dispatch(cli)) {
        Ok(code) => code,
        Err(error) => {
            log::error(&error.to_string());
            failed
        }
    }
}

fn parse(args: impl IntoIterator<Item = OsString>) -> Result<Cli, clap::Error> {
    let cli = Cli::try_parse_from(args)?;
    if cli.command.is_none() && !cli.version {
        let mut command = <Cli as clap::CommandFactory>::command();
        return Err(command.error(ErrorKind::MissingSubcommand, "a command is needed: see --help"));
    }
    Ok(cli)
}

/// The version text, in the format that dockerd parses.
fn version() -> String {
    format!("roster-runtime version {}\nspec: {}\n", env!("CARGO_PKG_VERSION"), NEWEST)
}

fn dispatch(cli: Cli) -> Outcome {
    let Some(command) = cli.command else { return Ok(0) };
    if cli.global.systemd_cgroup {
        return Err(Error::Refused(
            "--systemd-cgroup: the systemd cgroup driver is not supported: use the driver \"cgroupfs\" \
             (dockerd: --exec-opt native.cgroupdriver=cgroupfs)"
                .to_owned(),
        ));
    }
    if !matches!(cli.global.rootless.as_str(), "auto" | "false") {
        return Err(Error::Refused("--rootless: this runtime needs root".to_owned()));
    }
    match &command {
        Command::Features => return features::print(),
        Command::Spec(write) => return spec::write(write),
        _ => {}
    }
    let root = absolute(&cli.global.root)?;
    let context = Context { store: Store::new(root), hierarchies: Hierarchies::open()? };
    match command {
        Command::Create(create) => create::create(&context, create),
        Command::Start(id) => lifecycle::start(&context, &id.id),
        Command::Run(run) => create::run(&context, run),
        Command::State(id) => lifecycle::state(&context, &id.id),
        Command::Kill(kill) => lifecycle::kill(&context, &kill),
        Command::Delete(delete) => lifecycle::delete(&context, &delete),
        Command::Exec(exec) => exec::exec(&context, exec),
        Command::Ps(ps) => lifecycle::ps(&context, &ps),
        Command::Pause(id) => lifecycle::pause(&context, &id.id),
        Command::Resume(id) => lifecycle::resume(&context, &id.id),
        Command::Update(update) => update::update(&context, &update),
        Command::List(list) => lifecycle::list(&context, &list),
        Command::Events(events) => events::events(&context, &events),
        Command::Features | Command::Spec(_) => unreachable!("done above"),
    }
}

fn absolute(path: &Path) -> Result<PathBuf, Error> {
    std::path::absolute(path).doing(|| format!("find {}", path.display()))
}

fn print(value: &impl serde::Serialize) -> Outcome {
    let mut text = serde_json::to_vec_pretty(value).map_err(io::Error::from).doing(|| "write JSON".to_owned())?;
    text.push(b'\n');
    io::stdout().write_all(&text).doing(|| "write to standard output".to_owned())?;
    Ok(0)
}

/// The container's cgroup path, relative to the root of each hierarchy.
pub(crate) fn cgroup_path(spec: &Spec, id: &str) -> Result<PathBuf, Error> {
    let path = spec.linux().as_ref().and_then(|linux| linux.cgroups_path().clone());
    let Some(path) = path.filter(|path| !path.as_os_str().is_empty()) else {
        return Ok(Path::new(OWN_PARENT).join(id));
    };
    if path.components().any(|part| part == std::path::Component::ParentDir) {
        return Err(Error::Refused(format!("linux.cgroupsPath: {} must not contain `..`", path.display())));
    }
    if path.is_relative() && path.to_string_lossy().matches(':').count() == 2 {
        return Err(Error::Refused(format!(
            "linux.cgroupsPath: {} needs the systemd cgroup driver, which is not supported: use a path",
            path.display()
        )));
    }
    Ok(if path.is_absolute() { path } else { Path::new(OWN_PARENT).join(path) })
}
