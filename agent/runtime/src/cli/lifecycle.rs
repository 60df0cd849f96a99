//! Lifecycle commands for an existing container.

use std::{
    borrow::Cow,
    io::Write,
    path::Path,
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use clap::{Args, ValueEnum};
use nix::{errno::Errno, libc};
use oci_spec::runtime::{ContainerState, LinuxNamespaceType, Spec};
use serde::Serialize;

use super::{Context, Doing, Error, Outcome, cgroup_path, print, systemd::NotifyProxy, warn};
use crate::{
    cgroup::CgroupDirs,
    channel::await_exec,
    container::{self, stage_of},
    hooks::{self, HookEnv},
    namespaces::Namespaces,
    signal,
    store::{Container, Record, Status, StoreError},
    sys,
};

/// Timeout for freezing: a process in a slow syscall is frozen only after it returns.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the `create` or `run` process that owns a container may take to remove it after it is killed.
const OWNER_CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between checks for that removal.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Timeout for a killed or partially created container's process to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
pub(super) struct Id {
    /// The container
    #[arg(value_name = "ID")]
    pub(super) id: String,
}

#[derive(Debug, Args)]
pub(super) struct Kill {
    /// The container
    #[arg(value_name = "ID")]
    id: String,
    /// A signal's name or number; 0 only tests whether the container runs
    #[arg(value_name = "SIGNAL", default_value = "SIGTERM")]
    signal: String,
    /// Signal every process of the container; SIGKILL always goes to all
    #[arg(short, long)]
    all: bool,
}

#[derive(Debug, Args)]
pub(super) struct Delete {
    /// The container
    #[arg(value_name = "ID")]
    id: String,
    /// Kill the container first if it is running; succeed if it does not exist
    #[arg(short, long)]
    force: bool,
}

#[derive(Debug, Args)]
pub(super) struct Ps {
    /// The container
    #[arg(value_name = "ID")]
    id: String,
    /// Output format
    #[arg(short, long, value_name = "FORMAT", default_value = "table")]
    format: Format,
    /// Arguments for the host's ps
    #[arg(value_name = "PS-ARGUMENTS", trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<String>,
}

#[derive(Debug, Args)]
pub(super) struct List {
    /// Output format
    #[arg(short, long, value_name = "FORMAT", default_value = "table")]
    format: Format,
    /// Print only container IDs
    #[arg(short, long)]
    quiet: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Format {
    Table,
    Json,
}

/// The OCI state, plus the fields that other runtimes add.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct StateOutput {
    oci_version: String,
    id: String,
    /// 0: there is no process.
    pid: u32,
    status: &'static str,
    bundle: String,
    rootfs: String,
    created: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    annotations: Option<std::collections::BTreeMap<String, String>>,
    owner: &'static str,
}

pub(super) fn state(context: &Context, id: &str) -> Outcome {
    print(&shown(context, &context.store.find(id)?)?)
}

fn shown(context: &Context, container: &Container) -> Result<StateOutput, Error> {
    let record = container.record()?;
    let status = context.status(container, record.as_ref())?;
    let spec = container.spec()?;
    let text = |path: &Path| path.display().to_string();
    let alive = record.as_ref().filter(|_| status != Status::Stopped);
    Ok(StateOutput {
        oci_version: spec.version().clone(),
        id: container.id.clone(),
        pid: alive.map_or(0, |record| record.init.pid),
        status: status.word(),
        bundle: record.as_ref().map_or_else(String::new, |record| text(&record.bundle)),
        rootfs: record.as_ref().map_or_else(String::new, |record| text(&record.rootfs)),
        created: record.as_ref().map_or_else(String::new, |record| record.created.clone()),
        annotations: spec.annotations().clone().map(|all| all.into_iter().collect()),
        owner: "root",
    })
}

pub(super) fn list(context: &Context, list: &List) -> Outcome {
    let all = context.store.list()?;
    let mut out = std::io::stdout();
    let failed = || "write to standard output".to_owned();
    if list.quiet {
        all.iter().try_for_each(|container| writeln!(out, "{}", container.id)).doing(failed)?;
        return Ok(0);
    }
    let shown = |container| match shown(context, container) {
        // Removed since it was listed, or not fully created yet.
        Err(Error::Store(StoreError::NotFound(_))) => None,
        shown => Some(shown),
    };
    let shown = all.iter().filter_map(shown).collect::<Result<Vec<_>, _>>()?;
    if list.format == Format::Json {
        return print(&shown);
    }
    let width = shown.iter().map(|one| one.id.len()).max().unwrap_or(0).max(2);
    writeln!(out, "{:width$}  {:>7}  {:8}  {:30}  BUNDLE", "ID", "PID", "STATUS", "CREATED").doing(failed)?;
    for one in shown {
        writeln!(out, "{:width$}  {:>7}  {:8}  {:30}  {}", one.id, one.pid, one.status, one.created, one.bundle)
            .doing(failed)?;
    }
    Ok(0)
}

pub(super) fn start(context: &Context, id: &str) -> Outcome {
    let (container, record) = context.found(id, "start", &[Status::Created])?;
    let gone = || Error::Refused(format!("cannot start container {id}: its first process is gone"));
    let notices = NotifyProxy::listen(&container)?;
    let channel = container.connect_to_init()?.ok_or_else(gone)?;
    // No other `start` may connect from now on: the process accepts only one connection.
    container.started()?;
    await_exec(&channel, |words| warn(&words))?;
    after_start(&container, &record, &container.spec()?);
    if let Some((notices, init)) = notices.zip(record.init()?) {
        notices.await_ready(&init, record.init.pid)?;
    }
    Ok(0)
}

/// Runs the poststart hooks. They are too late to stop the container, so failures are only warnings, per the OCI spec.
pub(super) fn after_start(container: &Container, record: &Record, spec: &Spec) {
    warn_of_hooks(container, record, spec, "poststart", ContainerState::Running);
}

fn warn_of_hooks(container: &Container, record: &Record, spec: &Spec, stage: &str, status: ContainerState) {
    let all = stage_of(spec, stage);
    if all.is_empty() {
        return;
    }
    let pid = if status == ContainerState::Stopped { 0 } else { record.init.pid };
    let state = container::state(spec, &container.id, &record.bundle, status, pid);
    let around = HookEnv { directory: Some(&record.bundle), env: None };
    for error in hooks::run_all(all, stage, &state, around) {
        warn(&error.to_string());
    }
}

pub(super) fn kill(context: &Context, kill: &Kill) -> Outcome {
    let number = if kill.signal == "0" { Some(0) } else { signal::parse(&kill.signal) };
    let number = number.ok_or_else(|| {
        Error::Refused(format!("{:?} is not a signal: use a form such as SIGTERM, TERM or 15", kill.signal))
    })?;
    let doing = || format!("send signal {number} to container {}", kill.id);
    let container = context.store.find(&kill.id)?;
    if kill.all {
        // Also works after init has exited: in a shared pid namespace the other processes keep running.
        let Some(record) = container.record()? else { return Ok(0) };
        signal_all(&context.hierarchies.dirs(&record.cgroup)?, number).doing(doing)?;
        return Ok(0);
    }
    // Killing a pid namespace's init kills all its processes; without a new namespace they would be left behind.
    if number == libc::SIGKILL
        && !Namespaces::of(&container.spec()?)?.is_new(LinuxNamespaceType::Pid)
        && let Some(record) = container.record()?
    {
        let dirs = context.hierarchies.dirs(&record.cgroup)?;
        if !dirs.processes().doing(doing)?.is_empty() {
            dirs.kill().doing(doing)?;
            return Ok(0);
        }
    }
    let (_, record) = context.found(&kill.id, "kill", &[Status::Created, Status::Running, Status::Paused])?;
    let gone = || Error::Refused(format!("cannot kill container {}: container not running", kill.id));
    let init = record.init()?.ok_or_else(gone)?;
    sys::pidfd_send_signal(init, number).doing(doing)?;
    // A paused container's processes do not die until they are thawed.
    if number == libc::SIGKILL && context.hierarchies.is_frozen(&record.cgroup)? {
        context.hierarchies.thaw(&record.cgroup)?;
    }
    Ok(0)
}

fn signal_all(dirs: &CgroupDirs, number: i32) -> std::io::Result<()> {
    for pid in dirs.processes()? {
        // SAFETY: plain integers.
        match Errno::result(unsafe { libc::kill(pid, number) }) {
            // The process has exited meanwhile.
            Ok(_) | Err(Errno::ESRCH) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

pub(super) fn delete(context: &Context, delete: &Delete) -> Outcome {
    let container = match context.store.find(&delete.id) {
        Err(StoreError::NotFound(_)) if delete.force => return Ok(0),
        found => found?,
    };
    let deadline = Instant::now() + OWNER_CLEANUP_TIMEOUT;
    loop {
        // Check the lock first: without an owning process, the record cannot change after it is read.
        let attended = container.is_locked_by_other()? && Instant::now() < deadline;
        let record = container.record()?;
        if record.is_none() && !container.dir.exists() {
            // The owning process has removed it.
            return Ok(0);
        }
        let status = context.status(&container, record.as_ref())?;
        if status != Status::Stopped && !delete.force {
            return Err(Error::Refused(format!(
                "cannot delete container {} that is not stopped: it is {} (--force kills it first)",
                delete.id,
                status.word()
            )));
        }
        if !attended {
            if let Some(record) = record.as_ref().filter(|_| status != Status::Stopped) {
                kill_and_wait(context, record).doing(|| format!("kill container {}", delete.id))?;
            }
            remove(context, &container, record.as_ref().map(|record| (record, None)))?;
            return Ok(0);
        }
        if let Some(record) = record.filter(|_| status != Status::Stopped) {
            end(context, &record).doing(|| format!("kill container {}", delete.id))?;
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Kills the init process, which may not have joined its cgroup yet, and all processes in the cgroup.
fn end(context: &Context, record: &Record) -> Result<(), std::io::Error> {
    let dirs = context.hierarchies.dirs(&record.cgroup).map_err(std::io::Error::other)?;
    match record.init.pidfd()?.map_or(Ok(()), |init| sys::pidfd_send_signal(init, libc::SIGKILL)) {
        Err(error) if error.raw_os_error() != Some(libc::ESRCH) => Err(error),
        _ => dirs.kill(),
    }
}

/// Like `end`, but also waits for init: if it was moved out of the cgroup, removing the cgroup does not wait for it.
fn kill_and_wait(context: &Context, record: &Record) -> Result<(), std::io::Error> {
    let init = record.init.pidfd()?;
    end(context, record)?;
    match init.map_or(Ok(true), |init| sys::wait_readable(&init, EXIT_TIMEOUT))? {
        true => Ok(()),
        false => Err(std::io::Error::new(std::io::ErrorKind::TimedOut, "its first process did not exit in time")),
    }
}

/// Kills the container's remaining processes and removes all its state. Continues after errors and returns them all.
/// Reads the spec if the caller passes none.
pub(super) fn remove(
    context: &Context,
    container: &Container,
    record: Option<(&Record, Option<&Spec>)>,
) -> Result<(), Error> {
    let mut errors = Vec::new();
    if let Some((record, spec)) = record {
        errors.extend(context.hierarchies.release(&record.cgroup).err().map(|error| error.to_string()));
        let emptied = match context.hierarchies.dirs(&record.cgroup) {
            Ok(dirs) => dirs.remove().map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        errors.extend(emptied.err());
        // poststop hooks run after the processes are gone and before the state is removed.
        match spec.map_or_else(|| container.spec().map(Cow::Owned), |spec| Ok(Cow::Borrowed(spec))) {
            Ok(spec) => warn_of_hooks(container, record, &spec, "poststop", ContainerState::Stopped),
            Err(error) => errors.push(error.to_string()),
        }
    } else if let Ok(spec) = container.spec() {
        // An unreadable config was still being written, and cgroups are created only after that.
        let removed = cgroup_path(&spec, &container.id).and_then(|cgroup| remove_partial(context, &cgroup));
        errors.extend(removed.err().map(|error| error.to_string()));
    }
    if errors.is_empty() {
        errors.extend(container.remove().err().map(|error| error.to_string()));
    }
    match errors.is_empty() {
        true => Ok(()),
        false => Err(Error::Several(format!("cannot delete container {}: {}", container.id, errors.join("; ")))),
    }
}

/// Cleans up after a `create` that was killed before it wrote the record. The cgroup may belong to another container
/// and contain its processes.
fn remove_partial(context: &Context, cgroup: &Path) -> Result<(), Error> {
    let dirs = context.hierarchies.dirs(cgroup)?;
    let doing = || format!("remove the cgroup {}", cgroup.display());
    for pid in dirs.processes().doing(doing)? {
        // An init process exits immediately when it finds its parent gone.
        let ended = u32::try_from(pid).is_ok_and(|pid| match sys::pidfd_open(pid) {
            Ok(process) => sys::wait_readable(&process, EXIT_TIMEOUT).unwrap_or(false),
            Err(_) => true,
        });
        if !ended {
            return Err(Error::Refused(format!(
                "the cgroup {} has process {pid} in it: stop it first",
                cgroup.display()
            )));
        }
    }
    let released = context.hierarchies.release(cgroup);
    dirs.remove().doing(doing)?;
    Ok(released?)
}

pub(super) fn pause(context: &Context, id: &str) -> Outcome {
    let (_, record) = context.found(id, "pause", &[Status::Created, Status::Running])?;
    context.hierarchies.freeze(&record.cgroup, FREEZE_TIMEOUT)?;
    Ok(0)
}

pub(super) fn resume(context: &Context, id: &str) -> Outcome {
    let (_, record) = context.found(id, "resume", &[Status::Paused])?;
    context.hierarchies.thaw(&record.cgroup)?;
    Ok(0)
}

pub(super) fn ps(context: &Context, ps: &Ps) -> Outcome {
    let any = [Status::Created, Status::Running, Status::Paused, Status::Stopped];
    let (_, record) = context.found(&ps.id, "inspect", &any)?;
    let doing = || format!("list the processes of container {}", ps.id);
    let pids = context.hierarchies.dirs(&record.cgroup)?.processes().doing(doing)?;
    if ps.format == Format::Json {
        return print(&pids);
    }
    let arguments = if ps.arguments.is_empty() { vec!["-ef".to_owned()] } else { ps.arguments.clone() };
    let output = Command::new("ps").args(&arguments).stderr(Stdio::inherit()).output();
    let output = output.doing(|| "run the host's ps".to_owned())?;
    if !output.status.success() {
        return Err(Error::Refused(format!("ps {} failed: {}", arguments.join(" "), output.status)));
    }
    let text = String::from_utf8_lossy(&output.stdout);
    let of_container = rows_of(&text, &pids).ok_or_else(|| {
        Error::Refused(format!("ps {} shows no PID column, which is needed to filter its output", arguments.join(" ")))
    })?;
    std::io::stdout().write_all(of_container.as_bytes()).doing(|| "write to standard output".to_owned())?;
    Ok(0)
}

/// The header line, and the rows of these processes.
fn rows_of(table: &str, pids: &[i32]) -> Option<String> {
    let mut lines = table.lines();
    let heading = lines.next()?;
    let column = heading.split_whitespace().position(|word| word == "PID")?;
    let is_one = |line: &&str| {
        let pid = line.split_whitespace().nth(column).and_then(|word| word.parse().ok());
        pid.is_some_and(|pid: i32| pids.contains(&pid))
    };
    let rows = std::iter::once(heading).chain(lines.filter(is_one));
    Some(rows.map(|line| format!("{line}\n")).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_containers_processes_are_shown() {
        let table = "UID PID PPID CMD\nroot 1 0 init\nroot 12 1 sh\nroot 112 1 sleep 12\n";
        assert_eq!(rows_of(table, &[12]).as_deref(), Some("UID PID PPID CMD\nroot 12 1 sh\n"));
        assert_eq!(rows_of("USER CMD\nroot sh\n", &[12]), None);
    }
}
