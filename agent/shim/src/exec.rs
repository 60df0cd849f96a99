//! `roster-shim exec`: runs one command in a running container, with its identity and limits, and with a timeout.
//!
//! The command gets a child cgroup of the container's, so that everything it started is killed when it exits or times
//! out. A reaper ensures that no zombies remain.

use std::{ffi::OsString, os::fd::OwnedFd, time::Duration};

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
    process::{PROGRAM, kill, report},
    record::BundleDir,
    report::ExecReport,
};

pub(crate) fn exec(
    bundle: &BundleDir,
    cgroup: &CgroupDirs,
    timeout: Duration,
    command: &[OsString],
) -> Result<(), StartError> {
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

    let name = format!("exec-{}", std::process::id());
    let group = cgroup.child(&name).step(|| "create a cgroup for the command".to_owned())?;
    let result = run(&group, &container, &spec, timeout);
    // Remove only the command's own directory: the others are the container's.
    let removed = own(&group).remove().step(|| "remove the command's cgroup".to_owned());
    let answer = result?;
    removed?;
    report(&answer);
    Ok(())
}

fn own(group: &CgroupDirs) -> CgroupDirs {
    CgroupDirs(group.0[..1].to_vec())
}

fn run(group: &CgroupDirs, container: &OwnedFd, spec: &Spec, timeout: Duration) -> Result<ExecReport, StartError> {
    let missing = || StartError::impossible("running a command in the container", "config.json has no process");
    let linux = spec.linux().as_ref();
    let commands = group.child(PROGRAM).step(|| "create a cgroup for the command".to_owned())?;
    // Standard output is the agent's pipe for the command's output. The container must not get the report pipe.
    let output = || {
        let output = std::os::fd::AsFd::as_fd(&std::io::stdout()).try_clone_to_owned();
        output.step(|| "connect standard output".to_owned())
    };
    let entry = Entry {
        container,
        namespaces: Namespaces::of(spec)?.flags(),
        cgroup_handles: commands.join_handles().step(|| "open the command's cgroup".to_owned())?,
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
        reaper: Some(group.join_handles().step(|| "open the reaper's cgroup".to_owned())?),
    };
    // SAFETY: the shim never starts a thread.
    let entered = unsafe { enter(entry) }?;
    let ended = sys::wait_readable(&entered.pidfd, timeout).step(|| "wait for the command".to_owned())?;
    if !ended {
        // Kill it directly, because it may not have joined its cgroup yet.
        kill(&entered.pidfd).step(|| "kill the command".to_owned())?;
    }
    own(&commands).kill().step(|| "kill what the command started".to_owned())?;
    let status = entered.wait().step(|| "wait for the command".to_owned())?;
    if !ended {
        return Ok(ExecReport::TimedOut);
    }
    await_exec(&entered.channel, drop)?;
    Ok(ExecReport::Exited(status.shell_code()))
}
