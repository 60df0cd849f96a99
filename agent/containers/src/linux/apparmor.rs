//! Loads the default AppArmor profile, which allows everything.
//!
//! When an unconfined process executes a program, the kernel attaches the host's profile for that path, even in a
//! container. A process that has this profile keeps it instead.

use std::{
    fs, io,
    process::Stdio,
    time::{Duration, Instant},
};

use roster_runtime::process::labels::DEFAULT_APPARMOR_PROFILE;
use roster_shim::external_runtime::PATH;
use tokio::{io::AsyncWriteExt, process::Command, sync::Mutex};

const OWN_LABEL: &str = "/proc/self/attr/apparmor/current";
const LOADED_PROFILES: &str = "/sys/kernel/security/apparmor/profiles";
const PARSER: &str = "apparmor_parser";
const PARSER_TIMEOUT: Duration = Duration::from_secs(20);
/// Time between attempts to load the profile, so that a failing parser does not slow down every start and healthcheck.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Every parser since version 3.0 has this ABI. The kernel does not mediate what was added after it, such as user
/// namespaces, message queues and io_uring, so those need no rules, which older parsers would reject.
const ABI: &str = "abi <abi/3.0>,";
/// Without these, files that are outside the container's root or already deleted would be inaccessible.
const FLAGS: &str = "attach_disconnected, mediate_deleted";
/// `file` includes `ix`: an executed program inherits the profile, which `no_new_privs` allows. A loaded profile is not
/// replaced, so a change here takes effect at a host's next boot.
const RULES: &str = "file, capability, network, unix, dbus, signal, ptrace, mount, umount, pivot_root, change_profile,";

#[derive(Debug, thiserror::Error)]
enum LoadError {
    #[error("cannot run {PARSER}: {0}; install the package apparmor")]
    Spawn(io::Error),
    #[error("cannot communicate with {PARSER}: {0}")]
    Io(#[from] io::Error),
    #[error("{PARSER} did not finish in {PARSER_TIMEOUT:?}")]
    Timeout,
    #[error("{PARSER} failed ({0}); it needs AppArmor 3.0 or newer, and securityfs on /sys/kernel/security")]
    Parser(String),
}

#[derive(Debug)]
pub(super) struct DefaultProfile {
    /// AppArmor is enabled and the agent is unconfined. The containers of a confined agent inherit its profile.
    is_needed: bool,
    /// When the last attempt to load the profile ended, if it failed.
    failed_at: Mutex<Option<Instant>>,
}

impl DefaultProfile {
    pub(super) fn new() -> Self {
        Self { is_needed: is_needed(), failed_at: Mutex::default() }
    }

    /// Loads the profile if it is needed and missing, and returns whether it can be used. Call this before each new
    /// process in a container, because `aa-remove-unknown` and `aa-teardown` unload it.
    pub(super) async fn ensure_loaded(&self) -> bool {
        if !self.is_needed {
            return false;
        }
        let mut failed_at = self.failed_at.lock().await;
        if !is_loaded() {
            if failed_at.is_some_and(|at| at.elapsed() < RETRY_INTERVAL) {
                return false;
            }
            if let Err(error) = tokio::time::timeout(PARSER_TIMEOUT, load()).await.unwrap_or(Err(LoadError::Timeout)) {
                if failed_at.replace(Instant::now()).is_none() {
                    tracing::warn!(
                        "cannot load the AppArmor profile {DEFAULT_APPARMOR_PROFILE}, so containers start without it \
                         and the host's profiles may restrict their programs: {error}"
                    );
                }
                return false;
            }
            tracing::info!("loaded the AppArmor profile {DEFAULT_APPARMOR_PROFILE}");
        }
        *failed_at = None;
        true
    }
}

/// Whether new containers get the default AppArmor profile.
pub fn has_default_apparmor() -> bool {
    is_needed() && is_loaded()
}

fn is_needed() -> bool {
    // Reading the label fails if AppArmor is disabled.
    fs::read_to_string(OWN_LABEL).is_ok_and(|label| label.contains("unconfined"))
}

/// An unreadable list counts as empty: the parser then reports the cause.
fn is_loaded() -> bool {
    let prefix = format!("{DEFAULT_APPARMOR_PROFILE} (");
    fs::read_to_string(LOADED_PROFILES).is_ok_and(|list| list.lines().any(|line| line.starts_with(&prefix)))
}

async fn load() -> Result<(), LoadError> {
    let mut command = Command::new(PARSER);
    command.args(["--replace", "--skip-cache"]).env_clear().env("PATH", PATH).current_dir("/").kill_on_drop(true);
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut parser = command.spawn().map_err(LoadError::Spawn)?;
    let profile = format!("{ABI}\nprofile {DEFAULT_APPARMOR_PROFILE} flags=({FLAGS}) {{\n{RULES}\n}}\n");
    let written = parser.stdin.take().expect("it is piped").write_all(profile.as_bytes()).await;
    // The parser's own error explains a failed write, so it is reported first.
    let output = parser.wait_with_output().await?;
    if !output.status.success() {
        let message = String::from_utf8_lossy(&output.stderr).trim().replace('\n', " ");
        return Err(LoadError::Parser(format!("{}: {message}", output.status)));
    }
    Ok(written?)
}

#[cfg(test)]
mod tests {
    use roster_model::spec::Rights;

    use super::*;

    #[test]
    fn specs_default_to_the_profile_that_is_loaded() {
        assert_eq!(Rights::default().apparmor_profile(true), Some(DEFAULT_APPARMOR_PROFILE));
    }
}
