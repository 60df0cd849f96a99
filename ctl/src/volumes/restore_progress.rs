//! Follows a restore or a rollback with data, which the leader completes or abandons whatever happens to rctl.

use std::time::Duration;

use roster_client::{ConnectOptions, Volumes, converge::Goal};
use roster_ctl_common::{
    error::{Error, Outcome},
    output::write_out,
    text::clean,
};
use roster_model::id::Version;
use roster_proto::wire::{self, volume_move::Phase};
use tokio::time::sleep;

use crate::{cli::Waiting, converge};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) async fn find(
    volumes: &mut Volumes,
    selects: impl Fn(&wire::RestoreStatus) -> bool,
) -> Result<Option<wire::RestoreStatus>, Error> {
    Ok(volumes.list_moves(wire::ListVolumeMovesRequest {}).await?.into_inner().restores.into_iter().find(selects))
}

/// Returns once the stack has the new data, and prints where the old data is.
pub(crate) async fn follow(volumes: &mut Volumes, stack: &str, id: u64) -> Result<wire::RestoreStatus, Error> {
    let mut printed = String::new();
    loop {
        let found = find(volumes, |status| status.id == id).await.map_err(|error| unknown_outcome(stack, &error))?;
        let status = found.ok_or_else(|| unknown_outcome(stack, &"it is no longer recorded"))?;
        let reason = clean(&status.reason);
        let line = match status.phase() {
            Phase::Done => return write_out(&restored(&status)).map(|()| status),
            Phase::Aborted => return Err(abandoned(stack, &reason)),
            _ if status.awaits_node => {
                let details = "The stack starts with the new data when that node has returned.".to_owned();
                return Err(Error::NotConverged { summary: format!("{reason}\n"), details });
            }
            _ if !reason.is_empty() => format!("waiting: {reason}"),
            Phase::Stopping | Phase::Switching if !status.services.is_empty() => {
                format!("stopping stack {stack} for the switch")
            }
            _ => printed.clone(),
        };
        if line != printed {
            anstream::eprintln!("{line}");
            printed = line;
        }
        sleep(POLL_INTERVAL).await;
    }
}

pub(crate) fn abandoned(stack: &str, reason: &dyn std::fmt::Display) -> Error {
    Error::Refused(format!("{reason}\nStack {stack} keeps all of its present data."))
}

pub(crate) fn unknown_outcome(stack: &str, reason: &dyn std::fmt::Display) -> Error {
    Error::Refused(format!("the outcome is unknown: {reason}\n{}", all_or_nothing(stack)))
}

/// For a user who stops waiting.
pub(crate) fn all_or_nothing(stack: &str) -> String {
    format!("Stack {stack} gets either all of the new data or none of it; `rctl events {stack}` shows which.")
}

fn restored(status: &wire::RestoreStatus) -> String {
    let mut text = String::new();
    for data in &status.data {
        let wire::DataLocation { volume, host_path, node } = data.location.clone().unwrap_or_default();
        let kept = data.kept.as_ref().map(|kept| format!("; what it replaced is kept as {kept}")).unwrap_or_default();
        text += &clean(&format!("restored {volume}{host_path} on {node}{kept}"));
        text.push('\n');
    }
    text
}

/// Waits for the services that the restore has started again.
pub(crate) async fn await_services(
    status: &wire::RestoreStatus,
    waiting: Waiting,
    options: &ConnectOptions,
) -> Result<Outcome, Error> {
    if status.services.is_empty() {
        return Ok(Outcome::Done);
    }
    if waiting.detach {
        converge::print_detached(Version(status.version));
        return Ok(Outcome::Done);
    }
    let services = status.services.iter().map(|name| name.parse()).collect::<Result<_, _>>();
    let services =
        services.map_err(|error| Error::Refused(format!("invalid response from the controller: {error}")))?;
    let goal = Goal::of_services(Version(status.version), services);
    converge::wait(&mut roster_client::control(options).await?, goal, waiting, false).await
}
