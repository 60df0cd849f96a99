//! Waits for the start of a container or a one-off task, and attaches to its program before that runs.

use roster_client::{Client, Transport, detach_keys::DetachKeys, now, wait};
use roster_ctl_common::{
    error::{Error, Outcome},
    terminal,
    text::clean,
};
use roster_model::{
    cause::Cause,
    id::ServiceId,
    task::{Task, TaskState},
};
use roster_proto::wire::{self, live_client::LiveClient, live_work::Work};
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::session::{Session, SessionResult};
use crate::render::list;

pub(crate) struct Attachment {
    pub(crate) input: bool,
    pub(crate) tty: bool,
    pub(crate) detach_keys: DetachKeys,
}

#[derive(Clone, Copy)]
pub(crate) enum Ending {
    /// A signal came before the start, which the caller must undo.
    Cancelled,
    /// The program has started, and rctl was not to attach.
    Started,
    Exited(Outcome),
    /// rctl has detached, and the program keeps running.
    Left(Outcome),
}

impl Ending {
    pub(crate) fn outcome(self) -> Outcome {
        match self {
            Self::Cancelled => Outcome::Detached,
            Self::Started => Outcome::Done,
            Self::Exited(outcome) | Self::Left(outcome) => outcome,
        }
    }
}

/// `name`: what the user calls it. `version`: that of the start.
pub(crate) async fn attend(
    transport: &Transport,
    id: &ServiceId,
    name: &str,
    version: u64,
    attachment: Option<Attachment>,
) -> Result<Ending, Error> {
    let mut terminate =
        signal(SignalKind::terminate()).map_err(|error| Error::io("cannot listen for signals", error))?;
    let mut control = roster_client::control_over(transport.clone());
    let task = tokio::select! {
        task = started(&mut control, id, version) => task.map_err(|error| lost(name, &error))?,
        () = stop_signal(&mut terminate) => {
            anstream::eprintln!("Cancelled before it started.");
            return Ok(Ending::Cancelled);
        }
    };
    let task = task.ok_or_else(|| Error::Refused(format!("{name} was removed or stopped before it started")))?;
    let has_run = task.status.started.is_some() || task.attempt > 0;
    let Attachment { input, tty, detach_keys } = match attachment {
        None if has_run => return Ok(Ending::Started),
        Some(attachment) if task.status.state == TaskState::Running => attachment,
        _ => return not_started(name, &task).map(Ending::Exited),
    };
    let session = Session {
        target: task.id.to_string(),
        failed: false,
        work: Work::Attach(wire::Attach { input, terminal: Some(terminal::size()) }),
        input,
        terminal: Some(tty),
        signals: true,
        detach: Some(detach_keys),
        lasting: true,
        explains: false,
    };
    let stop = if task.container.is_some() { "stop" } else { "rm" };
    let hint = format!("`rctl attach {name}` connects to it again, `rctl {stop} {name}` stops it");
    Ok(match session.watch(LiveClient::new(transport.clone())).await.map_err(|error| lost(name, &error))? {
        SessionResult::Ended(outcome) => Ending::Exited(outcome),
        SessionResult::Detached(replica) => {
            anstream::eprintln!("detached from {replica}; {hint}");
            Ending::Left(Outcome::Done)
        }
        SessionResult::Interrupted(outcome) => {
            anstream::eprintln!("{name} keeps running; {hint}");
            Ending::Left(outcome)
        }
    })
}

/// Waits for Ctrl-C, or for SIGTERM, such as from `timeout`.
async fn stop_signal(terminate: &mut Signal) {
    tokio::select! {
        _ = tokio::signal::ctrl_c() => {}
        _ = terminate.recv() => {}
    }
}

fn lost(name: &str, why: &Error) -> Error {
    Error::Refused(format!(
        "{why}\n{name} may still run: `rctl ps` shows it, `rctl attach {name}` connects to it again, `rctl logs {name}` has its output"
    ))
}

/// Reports a task that terminated before its program could start.
fn not_started(name: &str, task: &Task) -> Result<Outcome, Error> {
    let cause = task.status.cause.as_ref();
    let words = cause.map_or_else(|| task.status.state.to_string(), |cause| list::cause(cause, now()));
    match cause {
        Some(Cause::NotRun { what, reason, code }) => {
            anstream::eprintln!("error: {}", clean(&format!("{what}: {reason}")));
            Ok(Outcome::Program(u8::try_from(*code).unwrap_or(u8::MAX)))
        }
        _ => Err(Error::Refused(format!("{name} did not start: {}", clean(&words)))),
    }
}

/// Waits for the start, and prints what it is waiting for.
async fn started(client: &mut Client, id: &ServiceId, version: u64) -> Result<Option<Task>, Error> {
    let mut reported = String::new();
    let report = |task: &Task| {
        let Some(cause) = &task.status.cause else { return };
        let why = format!("{}: {}", task.status.state, list::cause(cause, now()));
        if why != reported {
            anstream::eprintln!("{} is {}", task.name(), clean(&why));
            reported = why;
        }
    };
    Ok(wait::started(client, id, version, report).await?)
}
