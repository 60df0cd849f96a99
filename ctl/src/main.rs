//! `rctl`: parse, run, print the error, exit with the documented code.

use std::{os::fd::BorrowedFd, process::ExitCode, thread};

use nix::{
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::signal::{SigHandler, Signal, raise, signal},
};
use rctl::{
    cli::{self, Color, Command},
    commands, complete,
    nodes::local_daemons,
};
use roster_ctl_common::{screen, terminal};
use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;

fn main() -> ExitCode {
    // SAFETY: the handler makes only calls that are async-signal-safe.
    if let Err(error) = unsafe { signal(Signal::SIGPIPE, SigHandler::Handler(on_broken_pipe)) } {
        eprintln!("rctl: cannot start: {error}");
        return ExitCode::FAILURE;
    }
    complete::answer(cli::command);
    screen::detect();
    let cli = match cli::parse(std::env::args_os().collect()) {
        Ok(cli) => cli,
        Err(error) => {
            // clap would exit with 2, which `plan` reserves for "there are changes".
            let code = u8::from(error.use_stderr());
            // If the terminal is gone, the error cannot be reported anywhere.
            let _ = error.print();
            return ExitCode::from(code);
        }
    };

    match cli.color {
        Color::Auto => {}
        Color::Always => anstream::ColorChoice::Always.write_global(),
        Color::Never => anstream::ColorChoice::Never.write_global(),
    }
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("rctl: cannot start: {error}");
            return ExitCode::FAILURE;
        }
    };
    let options = cli.connection.clone().options();
    let shows_status = matches!(cli.command, Command::Ps(_) | Command::Why(_) | Command::Node(_) | Command::Cluster(_));
    let result = run_beside_tasks(&runtime, commands::run(cli));
    // A read of standard input may still block a thread; it must not hold up the exit.
    runtime.shutdown_background();
    match result {
        Ok(ending) => {
            if shows_status {
                anstream::eprint!("{}", local_daemons::warnings(&options));
            }
            ExitCode::from(ending.exit_code())
        }
        Err(error) => {
            anstream::eprint!("{}", screen::wrapped(&local_daemons::explain(&error, &options)));
            ExitCode::from(error.exit_code())
        }
    }
}

/// Runs the command on this thread, and the runtime's tasks on another. A slow reader of the output or a prompt blocks
/// the command, and a connection that answered no ping meanwhile would be closed.
fn run_beside_tasks<T>(runtime: &Runtime, command: impl Future<Output = T>) -> T {
    let finished = CancellationToken::new();
    thread::scope(|scope| {
        scope.spawn(|| runtime.block_on(finished.cancelled()));
        let _finish = finished.drop_guard_ref();
        runtime.handle().block_on(command)
    })
}

/// A closed stdout or stderr (`rctl ps | head -1`) terminates rctl quietly, like any other filter. A closed connection
/// to a controller does not: that write fails, and the call is retried.
extern "C" fn on_broken_pipe(_signal: std::ffi::c_int) {
    // SAFETY: rctl never closes its standard output and error.
    let streams = [1, 2].map(|number| unsafe { BorrowedFd::borrow_raw(number) });
    let mut streams = streams.map(|stream| PollFd::new(stream, PollFlags::POLLOUT));
    let looked = poll(&mut streams, PollTimeout::ZERO);
    // Linux reports a pipe without a reader as an error. macOS reports a hangup, and only if an event is requested.
    let closed = PollFlags::POLLERR | PollFlags::POLLHUP;
    let is_gone = |stream: &PollFd<'_>| stream.revents().is_some_and(|found| found.intersects(closed));
    if looked.is_ok() && streams.iter().any(is_gone) {
        terminal::restore();
        // SAFETY: only the default disposition is restored.
        let restored = unsafe { signal(Signal::SIGPIPE, SigHandler::SigDfl) };
        if restored.is_ok() {
            // Delivered once this handler returns, because it is blocked until then.
            let _ = raise(Signal::SIGPIPE);
        }
    }
}
