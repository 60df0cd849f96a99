//! Begins the move of a volume, and shows its progress.
//!
//! A revert is a move too, in which a copy replaces the volume. It has `restored_copy` set.

use std::{
    io::{self, IsTerminal},
    time::Duration,
};

use roster_client::Volumes;
use roster_ctl_common::{
    error::{Error, Outcome},
    notice,
    output::write_out,
    style::BUSY,
    text::clean,
};
use roster_model::units::HumanDuration;
use roster_proto::wire::{self, volume_move::Phase};
use tokio::time::{Instant, sleep};

use crate::{cli::MoveLimits, render::volume_moves as render};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The interval between lines of progress if they cannot replace each other.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) fn request(name: String, limits: &MoveLimits) -> wire::MoveVolumeRequest {
    let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    wire::MoveVolumeRequest {
        name,
        max_stop_ms: limits.max_stop.map(millis),
        keep_old_ms: limits.keep_old.map(millis),
        bits_per_second: limits.rate,
        verify: limits.verify,
        ..Default::default()
    }
}

pub(crate) async fn begin(client: &mut Volumes, request: wire::MoveVolumeRequest) -> Result<wire::VolumeMove, Error> {
    let moved = client.r#move(request).await?.into_inner();
    for warning in &moved.warnings {
        anstream::eprintln!("{BUSY}warning:{BUSY:#} {}", clean(warning));
    }
    Ok(moved)
}

/// Waits until the move is done and, for at most `timeout`, until its replicas are up.
pub(crate) async fn follow(client: &mut Volumes, moved: wire::VolumeMove, timeout: Duration) -> Result<Outcome, Error> {
    anstream::eprintln!("{}", render::beginning(&moved));
    let name = moved.volumes.first().cloned().unwrap_or_default();
    let mut line = StatusLine::new();
    let ended = tokio::select! {
        ended = watch(client, moved.id, timeout, &mut line) => Some(ended),
        interrupt = tokio::signal::ctrl_c() => interrupt.map(|()| None).map_err(|error| Error::io("cannot listen for Ctrl-C", error))?,
    };
    line.clear();
    let Some(ended) = ended.transpose()? else {
        let operation = if moved.restored_copy.is_empty() { "move" } else { "revert" };
        anstream::eprintln!(
            "Stopped waiting. The {operation} continues; `rctl volume move --cancel {name}` cancels it."
        );
        return Ok(Outcome::Detached);
    };
    let volumes = ended.volumes.join(", ");
    if ended.phase() == Phase::Aborted && ended.creates_volumes {
        return Err(Error::Refused(format!("{volumes} was not restored: {}", clean(&ended.reason))));
    }
    if ended.phase() == Phase::Aborted {
        let outcome = if moved.restored_copy.is_empty() { "did not move" } else { "was not reverted" };
        return Err(Error::Refused(format!(
            "{volumes} {outcome}, and stays on {}: {}",
            ended.from,
            clean(&ended.reason)
        )));
    }
    if ended.blocked {
        let summary = format!("{volumes} has not moved after {}: {}\n", HumanDuration(timeout), clean(&ended.reason));
        let details = format!(
            "The move continues when it can. `rctl volume move --force {name}` does not wait, and `rctl volume move \
             --cancel {name}` cancels it."
        );
        return Err(Error::NotConverged { summary, details });
    }
    write_out(&render::done(&ended, &moved.restored_copy))?;
    if let (Some(copy), false) = (ended.old_copies.first(), moved.restored_copy.is_empty()) {
        notice::note(&format!("`rctl volume revert {copy}` undoes the revert"));
    }
    if ended.not_up.is_empty() {
        return Ok(Outcome::Done);
    }
    let summary = format!("not all replicas are up on {} after {}:\n", ended.to, HumanDuration(timeout));
    let replicas: String = ended.not_up.iter().map(|(replica, why)| format!("  {replica}: {}\n", clean(why))).collect();
    if !moved.restored_copy.is_empty() {
        return Err(Error::NotConverged {
            summary,
            details: format!("{replicas}`rctl volume inspect {name}` lists the other snapshots."),
        });
    }
    let copy = ended.old_copies.first().unwrap_or(&name);
    let details = format!(
        "{replicas}`rctl volume revert {copy}` returns to the snapshot on {0}; after a drain, run `rctl node activate {0}` first.",
        ended.from
    );
    Err(Error::NotConverged { summary, details })
}

/// Polls the move until it is aborted, or is done and its replicas are up. Copying may take any time: `timeout` applies
/// only while a disruption budget blocks the move, and to the wait for the replicas. Zero means no timeout.
async fn watch(
    client: &mut Volumes,
    id: u64,
    timeout: Duration,
    line: &mut StatusLine,
) -> Result<wire::VolumeMove, Error> {
    // The start of the transfer rate's measurement: a time, and the bytes sent by then. The count restarts when the
    // nodes reconnect, and the measurement restarts with it.
    let mut first: Option<(Instant, u64)> = None;
    let mut waiting_since: Option<Instant> = None;
    loop {
        let moves = client.list_moves(wire::ListVolumeMovesRequest {}).await?.into_inner().moves;
        let lost =
            || Error::NotFound("the move is no longer recorded: `rctl volume ls` shows where the data is".to_owned());
        let moved = moves.into_iter().find(|moved| moved.id == id).ok_or_else(lost)?;
        let is_done = moved.phase() == Phase::Done;
        waiting_since = (is_done || moved.blocked).then(|| waiting_since.unwrap_or_else(Instant::now));
        let is_late = !timeout.is_zero() && waiting_since.is_some_and(|since| since.elapsed() >= timeout);
        // As in an apply, the monitor period may extend past the timeout.
        let has_ended = if is_done && moved.not_up.is_empty() { !moved.settling } else { is_late };
        if moved.phase() == Phase::Aborted || has_ended {
            return Ok(moved);
        }
        first =
            first.filter(|(_, sent)| *sent <= moved.sent).or((moved.sent > 0).then(|| (Instant::now(), moved.sent)));
        let rate = first.and_then(|(at, sent)| {
            ((moved.sent - sent) * 1000).checked_div(u64::try_from(at.elapsed().as_millis()).ok()?)
        });
        line.show(&moved, &clean(&render::status(&moved, rate.filter(|rate| *rate > 0))));
        sleep(POLL_INTERVAL).await;
    }
}

/// One line on stderr that is redrawn on a terminal. Elsewhere it is printed when the phase changes, and at intervals.
struct StatusLine {
    is_terminal: bool,
    last: Option<((Phase, String), Instant)>,
}

impl StatusLine {
    fn new() -> Self {
        Self { is_terminal: io::stderr().is_terminal(), last: None }
    }

    fn show(&mut self, moved: &wire::VolumeMove, text: &str) {
        let step = (moved.phase(), moved.reason.clone());
        if self.is_terminal {
            // Line wrapping is off meanwhile, because only the cursor's line can be replaced.
            eprint!("\r\x1b[K\x1b[?7l{text}\x1b[?7h");
        } else if self
            .last
            .as_ref()
            .is_none_or(|(last, at)| *last != step || !moved.blocked && at.elapsed() >= LOG_INTERVAL)
        {
            anstream::eprintln!("{text}");
            self.last = Some((step, Instant::now()));
        }
    }

    fn clear(&self) {
        if self.is_terminal {
            eprint!("\r\x1b[K");
        }
    }
}
