//! The shim: one small process per container, which creates it, owns its output and exit status, and outlives the
//! agent. This crate also defines what the two share: [`Call`], [`record`], [`log_format`] and the singleton [`lease`].
//!
//! ```text
//! agent ── roster-shim run ── container's process 1
//!             │ stderr: one StartReport, then closed
//!             ├ logs/TASK/0.log         the container's output
//!             ├ tasks/TASK/attach.sock  for attached clients
//!             ├ tasks/TASK/squeeze.sock for fault injection
//!             ├ tasks/TASK/running.json once the image's program is executing
//!             └ tasks/TASK/exit.json    once it has exited
//! ```
//!
//! The container's process reads the bundle after the fork, so that the long-lived shim has neither the bundle nor a
//! parser in its memory. It runs as root with one thread, without an async runtime.
//!
//! Guarantees: the container dies with its shim, because its process 1 has SIGKILL as its parent-death signal. Even
//! without an agent, a singleton stops when its lease expires (`fencing`), and a [`throttle`] fault expires on time.
//! Deliberately absent: restarting.

pub mod api_socket;
pub mod attach;
mod call;
pub mod clock;
mod create;
mod exec;
mod exit;
mod external_container;
pub mod external_runtime;
mod fencing;
mod hold;
pub mod journal;
mod kept;
pub mod lease;
mod live;
mod log_file;
pub mod log_format;
mod out_of_memory;
mod process;
mod process_limit;
mod program_group;
pub mod record;
pub mod report;
mod run;
mod shared_namespaces;
pub mod throttle;

use roster_runtime::cgroup::CgroupDirs;

pub use self::{
    call::Call,
    exit::{ATTACH_TIMEOUT, Ended, Exit},
    fencing::LeaseTerms,
    log_file::LogFile,
    shared_namespaces::Partner,
};
use self::{
    create::CreateArgs,
    process::report,
    record::BundleDir,
    report::{ExecReport, StartReport},
};

/// The whole `main` of `roster-shim`. Returns the exit code.
pub fn main() -> u8 {
    let Some(call) = Call::parse(std::env::args_os().skip(1)) else {
        eprintln!("roster-shim is started by roster-agent to create containers; do not run it manually");
        return 2;
    };
    let result = match call {
        Call::Run {
            bundle,
            logs,
            log_limits,
            journal,
            cgroup,
            address,
            stdin,
            host_pid,
            partner,
            foreign,
            attended,
            lease,
        } => {
            let (bundle, cgroup) = (BundleDir(bundle), CgroupDirs(cgroup));
            let (bundle, logs, journal, cgroup) = (&bundle, &*logs, journal.as_deref(), &cgroup);
            let making =
                CreateArgs { bundle, logs, log_limits, journal, cgroup, stdin, host_pid, partner, foreign, attended };
            run::run(&making, address, lease).inspect_err(|error| {
                report(&StartReport::Failed(error.clone()));
            })
        }
        Call::Exec { bundle, cgroup, timeout, command } => {
            exec::exec(&BundleDir(bundle), &CgroupDirs(cgroup), timeout, &command).inspect_err(|error| {
                report(&ExecReport::Failed(error.clone()));
            })
        }
        Call::Live { bundle, cgroup, group } => live::live(&BundleDir(bundle), &CgroupDirs(cgroup), &group),
        Call::Kept { bundle, cgroup } => kept::kept(&BundleDir(bundle), &CgroupDirs(cgroup)),
    };
    u8::from(result.is_err())
}
