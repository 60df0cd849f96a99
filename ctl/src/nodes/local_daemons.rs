//! What this host's daemons report through files, for when no controller can report it.

use std::{
    env, fs,
    path::{Path, PathBuf},
};

use roster_client::{
    ConnectOptions, Endpoint,
    Error::{ContextUnreachable, NoneReachable, Unreachable},
};
use roster_ctl_common::{error::Error, text};
use roster_proto::{AGENT_NOTICE_FILE, AGENT_REFUSAL_FILE, AGENT_RUN_DIRECTORY};
use roster_util::exit_reason::ExitReason;

use crate::render;

const LOST_CONTROLLERS: &str = "If the hosts of all controllers are lost, `rctl cluster restore --help` shows how to get the stacks and their data back.";

/// The text of a command's error, with the local daemons' problems if they may have caused it.
pub fn explain(error: &Error, options: &ConnectOptions) -> String {
    let text = render::error(error);
    if !matches!(
        error,
        Error::Connection(_)
            | Error::Refused(_)
            | Error::Unavailable(_)
            | Error::NotConverged { .. }
            | Error::Unconfirmed(_)
            | Error::Missed(_)
    ) {
        return format!("{text}\n");
    }
    let text = match (error, controller_exit(options)) {
        (Error::Connection(Unreachable { endpoint, .. }), Some((local, reason))) if *endpoint == local.to_string() => {
            describe("error", "controller", &reason) + agent_warning().as_str()
        }
        (Error::Connection(Unreachable { .. } | NoneReachable(_) | ContextUnreachable { .. }), _) => {
            format!("{text}\n{LOST_CONTROLLERS}\n{}", warnings(options))
        }
        _ => format!("{text}\n{}", warnings(options)),
    };
    text + [AGENT_NOTICE_FILE, AGENT_REFUSAL_FILE]
        .map(|name| fs::read_to_string(agent_run_dir().join(name)).unwrap_or_default())
        .concat()
        .as_str()
}

/// A warning for each local daemon whose last run ended with an error.
pub fn warnings(options: &ConnectOptions) -> String {
    let controller = controller_exit(options).map(|(_, reason)| describe("warning", "controller", &reason));
    controller.unwrap_or_default() + agent_warning().as_str()
}

fn controller_exit(options: &ConnectOptions) -> Option<(Endpoint, String)> {
    let endpoint = options.local_target().ok()?.endpoints.into_iter().next()?;
    let Endpoint::Unix(socket) = &endpoint else { return None };
    let reason = ExitReason::for_controller(Path::new(socket)).read()?;
    Some((endpoint, reason))
}

fn agent_warning() -> String {
    let reason = ExitReason::for_agent(&agent_run_dir()).read();
    reason.map(|reason| describe("warning", "agent", &reason)).unwrap_or_default()
}

fn agent_run_dir() -> PathBuf {
    env::var_os("ROSTER_RUN_DIR").map_or_else(|| AGENT_RUN_DIRECTORY.into(), PathBuf::from)
}

fn describe(level: &str, daemon: &str, reason: &str) -> String {
    let problem = text::problem(&format!("{level}: this host's {daemon} last exited with an error: {reason}"));
    format!("{problem}\nOnce that is fixed: `systemctl restart roster-{daemon}`\n")
}
