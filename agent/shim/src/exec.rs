//! `roster-shim exec`: runs one command in a running container, with its identity and limits, and with a timeout.
//!
//! The command gets a child cgroup of the container's, so that everything it started is killed when it exits, times
//! out, or is cancelled. The agent cancels it by closing the report pipe, which also happens when the agent stops.

use std::{
    ffi::OsString,
    io,
    os::fd::{AsFd, OwnedFd},
    time::Duration,
};

use nix::{
    errno::Errno,
    poll::{PollFd, PollFlags, PollTimeout, poll},
};
use oci_spec::runtime::Spec;
use roster_runtime::{
    cgroup::CgroupDirs,
    channel::await_exec,
    container::Stdio,
    enter::{Entry, enter},
    error::{StartError, Step},
    namespaces::Namespaces,
    sys,
};

use crate::{
    external_container,
    process::{detach_from_agent, report},
    program_group::ProgramGroup,
    record::BundleDir,
    report::ExecReport,
};

pub(crate) fn exec(
    bundle: &BundleDir,
    cgroup: &CgroupDirs,
    timeout: Duration,
    command: &[OsString],
) -> Result<(), StartError> {
    detach_from_agent()?;
    if let Some(runtime) = bundle.foreign().step(|| "read which runtime created the container".to_owned())? {
        report(&external_container::exec(&runtime, bundle, timeout, command)?);
        return Ok(());
    }
    let gone = || StartError::impossible("running a command in the container", "it is not running");
    let running = bundle.running().step(|| "read the container's record".to_owned())?.ok_or_else(gone)?;
    let container = running.init.pidfd().step(|| "open the container's first process".to_owned())?.ok_or_else(gone)?;
    let mut spec = bundle.spec()?;
    if let Some(process) = spec.process_mut() {
        process.set_terminal(Some(false));
        process.set_args(Some(command.iter().map(|arg| arg.to_string_lossy().into_owned()).collect()));
    }

    let group = ProgramGroup::create(cgroup, &format!("exec-{}", std::process::id()))?;
    let result = run(&group, &container, &spec, timeout);
    let removed = group.cgroup().remove().step(|| "remove the command's cgroup".to_owned());
    let answer = result?;
    removed?;
    report(&answer);
    Ok(())
}

fn run(group: &ProgramGroup, container: &OwnedFd, spec: &Spec, timeout: Duration) -> Result<ExecReport, StartError> {
    let missing = || StartError::impossible("running a command in the container", "config.json has no process");
    let linux = spec.linux().as_ref();
    // Standard output is the agent's pipe for the command's output. The container must not get the report pipe.
    let output = || {
        let output = io::stdout().as_fd().try_clone_to_owned();
        output.step(|| "connect standard output".to_owned())
    };
    let entry = Entry {
        container,
        namespaces: Namespaces::of(spec)?.flags(),
        cgroup_handles: group.program_handles()?,
        stdio: Stdio::Given {
            input: sys::open_null().step(|| "open /dev/null".to_owned())?.into(),
            out: output()?,
            err: output()?,
        },
        process: spec.process().as_ref().ok_or_else(missing)?,
        seccomp: linux.and_then(|linux| linux.seccomp().as_ref()),
        personality: linux.and_then(|linux| linux.personality().clone()),
        dies_with_maker: true,
        preserved: 0,
        toolbox: None,
        reaper: Some(group.reaper_handles()?),
    };
    // SAFETY: the shim never starts a thread.
    let entered = unsafe { enter(entry) }?;
    let has_exited = wait_for_exit(&entered.pidfd, timeout);
    let status = group.kill(&entered)?;
    if !has_exited.step(|| "wait for the command".to_owned())? {
        return Ok(ExecReport::TimedOut);
    }
    await_exec(&entered.channel, drop)?;
    Ok(ExecReport::Exited(status.shell_code()))
}

/// Returns false if the command is still running at the timeout, or when the agent closes the report pipe.
fn wait_for_exit(command: &OwnedFd, timeout: Duration) -> io::Result<bool> {
    let timeout = PollTimeout::try_from(timeout).unwrap_or(PollTimeout::MAX);
    let report_pipe = io::stderr();
    // A pipe without a reader reports POLLERR, which need not be requested.
    let mut polled =
        [PollFd::new(command.as_fd(), PollFlags::POLLIN), PollFd::new(report_pipe.as_fd(), PollFlags::empty())];
    loop {
        match poll(&mut polled, timeout) {
            Ok(_) => return Ok(polled[0].any() == Some(true)),
            Err(Errno::EINTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}
