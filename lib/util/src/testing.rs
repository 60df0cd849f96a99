//! Support for the tests of other crates.

use std::{env, fs::File, io::Write, panic::Location, path::PathBuf};

/// Records that the calling test cannot check anything on this host, and why. The test must return afterwards.
///
/// The record is appended to the file that `ROSTER_SKIPS` names. `tests/run` lists these records, and in CI fails if
/// one is not in `tests/expected-skips`.
#[track_caller]
pub fn skip(reason: &str) {
    let caller = Location::caller();
    let record = format!("SKIPPED: {reason} ({}:{})\n", caller.file(), caller.line());
    match env::var_os("ROSTER_SKIPS") {
        Some(path) => {
            let file = File::options().append(true).create(true).open(path);
            file.and_then(|mut file| file.write_all(record.as_bytes())).expect("ROSTER_SKIPS names a writable file");
        }
        None => eprint!("{record}"),
    }
}

/// Whether one of the programs is not in `PATH`. If so, it records a [`skip`], and the test must return.
#[track_caller]
#[must_use]
pub fn skip_without(programs: &[&str]) -> bool {
    let Some(missing) = programs.iter().find(|program| find_program(program).is_none()) else { return false };
    skip(&format!("needs {missing}"));
    true
}

/// The BusyBox for the tests' containers. `tests/run` puts a static one first in `PATH` if the host's is not static.
pub fn busybox() -> PathBuf {
    find_program("busybox").expect("a static BusyBox is in PATH")
}

fn find_program(name: &str) -> Option<PathBuf> {
    env::split_paths(&env::var_os("PATH")?).map(|directory| directory.join(name)).find(|path| path.is_file())
}

/// Identifies this test process on the whole host. Tests put it into the names of their cgroups, and of what they create
/// outside the temporary directory.
///
/// It begins with `ROSTER_TEST_RUN`, by which `tests/isolate` finds what an interrupted run has left. The PID alone is
/// not unique there, because each run has its own PID namespace.
pub fn unique_id() -> String {
    format!("{}{}", env::var("ROSTER_TEST_RUN").unwrap_or_default(), std::process::id())
}
