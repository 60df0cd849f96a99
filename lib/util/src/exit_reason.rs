//! The error with which a daemon last exited, saved for `rctl` on the same host.
//!
//! The file is below `/run` by default, so it can be written when the disk is full, and a reboot removes it.

use std::{
    fs,
    io::{self, Write},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    time::Duration,
};

use crate::atomic::{self, Durability};

/// The name in the agent's run directory, and the extension next to the controller's socket.
pub const FILE_NAME: &str = "exit-reason";

/// How long a daemon runs before it clears the previous reason, which must stay readable during a restart loop.
pub const CLEAR_AFTER: Duration = Duration::from_secs(5);

/// One daemon's file. Failures to update it go to standard error, because logging may not be set up yet.
#[derive(Clone, Debug)]
pub struct ExitReason(PathBuf);

impl ExitReason {
    pub fn for_controller(socket: &Path) -> Self {
        Self(socket.with_extension(FILE_NAME))
    }

    pub fn for_agent(run_dir: &Path) -> Self {
        Self(run_dir.join(FILE_NAME))
    }

    /// `None` also for a user who may not read the file.
    pub fn read(&self) -> Option<String> {
        fs::read_to_string(&self.0).ok()
    }

    pub fn write(&self, reason: &str) {
        let create = |directory: &Path| fs::DirBuilder::new().recursive(true).mode(0o700).create(directory);
        let created = self.0.parent().map_or(Ok(()), create);
        self.report(created.and_then(|()| atomic::write(&self.0, reason.as_bytes(), 0o600, Durability::ProcessCrash)));
    }

    pub fn clear(&self) {
        self.report(fs::remove_file(&self.0));
    }

    fn report(&self, result: io::Result<()>) {
        if let Some(error) = result.err().filter(|error| error.kind() != io::ErrorKind::NotFound) {
            // `eprintln!` would panic if standard error is a file on a full disk.
            _ = writeln!(io::stderr(), "cannot update {}: {error}", self.0.display());
        }
    }
}

/// The reason for an invalid environment variable, from the argument parser's message without its usage text.
pub fn invalid_setting(message: &str) -> String {
    let problem = message.split("\n\n").next().unwrap_or(message).trim_start_matches("error: ").trim_end();
    format!("{problem}; correct that variable in /etc/roster/roster.env, or wherever it is set")
}
