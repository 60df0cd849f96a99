//! What the node of a volume does for a snapshot, beyond sending it as in a move.

use std::time::Duration;

use roster_agent_containers::linux::{LinuxRuntime, PauseError, PausedData, SnapshotPause};
use roster_model::id::Version;
use roster_proto::wire::{self, volume_answer::Answer};
use roster_sync::{Pass, Sender, SyncError};
use roster_util::task::blocking;

use super::volume_messages::{Answers, identified_volume, output, volume_name};
use crate::session::Failure;

pub(super) async fn inspect(runtime: &LinuxRuntime, place: wire::VolumePlace, answers: Answers) -> Result<(), Failure> {
    let (moves, (name, identity)) = (runtime.volume_moves(), identified_volume(place)?);
    let find = move || Ok::<_, Failure>((moves.source(&name, identity)?, moves.last_snapshot(&name)?.0));
    let (data, last_snapshot) = blocking(find).await?;
    let measured = data.clone();
    let (bytes, fingerprint) = tokio::try_join!(
        blocking(move || roster_sync::disk_usage(&measured)),
        blocking(move || roster_sync::fingerprint(&data)),
    )?;
    // The leader may have gone.
    _ = answers.send(output(Answer::Content(wire::VolumeContent { bytes, fingerprint, last_snapshot }))).await;
    Ok(())
}

pub(super) async fn link(runtime: &LinuxRuntime, order: wire::LinkSnapshot) -> Result<(), Failure> {
    let (original, identity) = identified_volume(order.original.unwrap_or_default())?;
    let copy = volume_name(order.copy)?;
    let moves = runtime.volume_moves();
    Ok(blocking(move || moves.link_snapshot(&original, identity, &copy, Version(order.epoch))).await?)
}

/// The step that a chunk of the leader's request names. Any other chunk requests a pass.
pub(super) fn pause_step(chunk: &[u8]) -> Option<wire::PauseStep> {
    wire::PauseStep::from_str_name(str::from_utf8(chunk).ok()?)
}

/// Begins or continues a pause, up to this step. Blocks.
pub(super) fn advance_pause(
    runtime: &LinuxRuntime,
    data: &PausedData,
    order: wire::SnapshotOrder,
    pause: Option<SnapshotPause>,
    step: wire::PauseStep,
) -> Result<SnapshotPause, PauseError> {
    let pause = match pause {
        Some(pause) => pause,
        None => runtime.prepare_pause(data.clone(), Duration::from_millis(order.max_pause_ms))?,
    };
    if step == wire::PauseStep::Prepare { Ok(pause) } else { pause.freeze() }
}

/// Runs the final pass, and returns the pause without ending it. Blocks.
pub(super) fn copy_without_thawing(sender: &mut Sender, pause: SnapshotPause) -> Result<SnapshotPause, Failure> {
    match sender.pass(Pass::Final { verify: false }) {
        Ok(_) => Ok(pause),
        // The pause's error comes first, because a pass also fails when a writer runs again too early.
        Err(error) => Err(pause.end().map_or_else(Failure::from, |_| error.into())),
    }
}

/// Runs the final pass while the writers are frozen, and returns for how long they were. Blocks.
pub(super) fn final_pass(
    runtime: &LinuxRuntime,
    sender: &mut Sender,
    data: &PausedData,
    order: wire::SnapshotOrder,
    pause: Option<SnapshotPause>,
) -> Result<Duration, Failure> {
    let mut pause = Some(advance_pause(runtime, data, order, pause, wire::PauseStep::Freeze)?);
    let mut paused = Ok(Duration::ZERO);
    let mut thaw = || {
        if let Some(result) = pause.take().map(SnapshotPause::end) {
            paused = result;
        }
        // This error keeps the receiver from marking its copies as complete.
        if paused.is_ok() { Ok(()) } else { Err(SyncError::Cancelled) }
    };
    let passed = sender.pass_with(Pass::Final { verify: false }, &mut thaw).and(thaw());
    // The pause's error comes first, because a pass also fails when a writer runs again too early.
    let paused = paused?;
    passed?;
    for name in data.volumes.iter().filter(|_| order.epoch != 0) {
        runtime.volume_moves().record_snapshot(name, Version(order.epoch))?;
    }
    Ok(paused)
}

impl From<PauseError> for Failure {
    fn from(error: PauseError) -> Self {
        match error {
            PauseError::TooLong(_) => Self::PauseTooLong(error.to_string()),
            PauseError::Fault(_) => Self::Precondition(error.to_string()),
            _ => Self::Unavailable(error.to_string()),
        }
    }
}
