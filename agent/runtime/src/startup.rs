//! Replaces std's startup code around `main`, for the programs that start with every container.
//!
//! To print a message on stack overflow, which crashes either way, std reads and parses `/proc/self/maps`. That takes a
//! thirtieth of the time to create a container. The rest of std's startup is done here.

#[cfg(not(target_env = "gnu"))]
compile_error!("without its own main, std can read the program's arguments only with glibc");

use std::{
    ffi::c_int,
    io::{self, Write},
};

use nix::libc;

/// Call this from the C `main`, and return its result.
pub fn run(main: fn() -> u8) -> c_int {
    if !open_standard_streams() {
        // Standard error may be the closed one.
        let _ = writeln!(io::stderr(), "roster-runtime: cannot open /dev/null in place of a closed standard stream");
        return c_int::from(crate::cli::FAILED);
    }
    // Ignore SIGPIPE, so that a container is still removed when the reader of its output is gone.
    // SAFETY: no handler is installed.
    unsafe { libc::signal(libc::SIGPIPE, libc::SIG_IGN) };
    let code = main();
    // A failure here cannot be reported.
    let _ = io::stdout().flush();
    c_int::from(code)
}

/// Opens /dev/null for closed standard streams, so that a file opened later is not mistaken for one, here or in the
/// container.
fn open_standard_streams() -> bool {
    [libc::STDIN_FILENO, libc::STDOUT_FILENO, libc::STDERR_FILENO].into_iter().all(|stream| {
        // SAFETY: only queries a descriptor number, and opens a file without an owner; it gets the lowest free number,
        // the stream's.
        unsafe { libc::fcntl(stream, libc::F_GETFD) >= 0 || libc::open(c"/dev/null".as_ptr(), libc::O_RDWR) == stream }
    })
}
