//! The controller's process: arguments, log, signals, exit code. Everything else is in the library.

use std::{
    io::Write,
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
    process::ExitCode,
};

use clap::{Arg, CommandFactory, Parser};
use nix::sys::{
    prctl,
    resource::{Resource, getrlimit, setrlimit},
};
use roster_controller::{
    Listeners, RunError,
    host::{config::Config, listen::ListenError, telemetry},
    run,
};
use roster_util::{
    error,
    exit_reason::{self, ExitReason},
    predecessor::await_release,
};
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Debug, thiserror::Error)]
enum Fatal {
    #[error(transparent)]
    Telemetry(#[from] telemetry::TelemetryError),
    #[error("cannot start the runtime")]
    Runtime(#[source] std::io::Error),
    #[error("cannot raise the open file limit")]
    Files(#[source] nix::errno::Errno),
    #[error("cannot turn core dumps off")]
    Cores(#[source] nix::Error),
    #[error("cannot turn huge pages off")]
    HugePages(#[source] nix::errno::Errno),
    #[error("cannot wait for signals")]
    Signals(#[source] std::io::Error),
    #[error(transparent)]
    Run(#[from] RunError),
}

fn main() -> ExitCode {
    let config = Config::try_parse().inspect_err(record_invalid_setting).unwrap_or_else(|error| error.exit());
    let socket = config.socket.clone();
    match start(config) {
        Ok(()) => {
            ExitReason::for_controller(&socket).clear();
            ExitCode::SUCCESS
        }
        Err(error) => {
            let reason = error::chain(&error);
            record_exit(&socket, &reason);
            // `eprintln!` would panic if the log is on a full disk.
            _ = writeln!(std::io::stderr(), "roster-controller: {reason}");
            ExitCode::FAILURE
        }
    }
}

/// Records the error only if the environment caused it. A user who mistypes a flag sees the error directly.
fn record_invalid_setting(error: &clap::Error) {
    let without_variable = |arg: Arg| if arg.get_id().as_str() == "socket" { arg } else { arg.env(None::<&str>) };
    if let Ok(matches) = Config::command().mut_args(without_variable).try_get_matches()
        && let Some(socket) = matches.get_one::<PathBuf>("socket")
    {
        record_exit(socket, &exit_reason::invalid_setting(&error.to_string()));
    }
}

/// Records nothing while another controller serves the socket, because the error is not that controller's.
fn record_exit(socket: &Path, reason: &str) {
    if socket.is_absolute() && UnixStream::connect(socket).is_err() {
        ExitReason::for_controller(socket).write(reason);
    }
}

fn start(config: Config) -> Result<(), Fatal> {
    telemetry::init(&config.log)?;
    // The allocator requests huge pages, which makes 60 MB resident where 5 MB are used.
    prctl::set_thp_disable(true).map_err(Fatal::HugePages)?;
    // A core dump would contain the key to all secrets.
    prctl::set_dumpable(false).map_err(Fatal::Cores)?;
    raise_file_limit().map_err(Fatal::Files)?;
    // Single-threaded, because handing a request to another thread costs more than handling it. Slow work has its own
    // threads: flushes, planning, encoding the state.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(Fatal::Runtime)?;
    let shutdown = CancellationToken::new();
    runtime.block_on(async { cancel_on_signal(shutdown.clone()) }).map_err(Fatal::Signals)?;
    let listeners = await_release(|| runtime.block_on(Listeners::bind(&config)), ListenError::is_in_use);
    let listeners = listeners.map_err(RunError::from)?;
    runtime.block_on(async {
        let previous_exit = ExitReason::for_controller(&config.socket);
        tokio::spawn(async move {
            tokio::time::sleep(exit_reason::CLEAR_AFTER).await;
            previous_exit.clear();
        });
        Ok(run(Config { orders_certificates: true, ..config }, listeners, shutdown).await?)
    })
}

/// Each connection takes a file descriptor, and the usual limit covers only a tenth of the allowed connections.
fn raise_file_limit() -> nix::Result<()> {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard)
}

fn cancel_on_signal(shutdown: CancellationToken) -> std::io::Result<()> {
    let mut term = signal(SignalKind::terminate())?;
    let mut int = signal(SignalKind::interrupt())?;
    tokio::spawn(async move {
        let name = tokio::select! {
            _ = term.recv() => "SIGTERM",
            _ = int.recv() => "SIGINT",
        };
        tracing::info!(signal = name, "stopping");
        shutdown.cancel();
    });
    Ok(())
}
