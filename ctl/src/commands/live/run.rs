//! `run`: a one-off task with a service's spec and another command.
//!
//! Guarantees: the program starts only once rctl is attached, so no output is missed and no input is lost; if it does
//! not start, the reason is printed, even with `--detach`. Deliberately absent: reconnecting after a broken connection,
//! which is what `rctl attach` and `rctl logs` are for.

use std::{collections::BTreeMap, time::Duration};

use roster_client::{Client, ConnectOptions, Transport, all, converge::Goal, lookup, reconnect::Reconnect};
use roster_compose::command_words;
use roster_model::{
    cause::Cause,
    id::{ServiceId, ServiceName, TaskId, Version},
    report::ServiceView,
    task::{Task, TaskState},
};
use roster_proto::{
    call,
    paging::Versions,
    wire::{self, live_client::LiveClient, live_work::Work},
};
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::{
    exec,
    session::{Session, SessionResult},
};
use crate::{
    cli::{Run, Waiting},
    commands::{converge, now, write_out},
    error::{Error, Outcome},
    render::{list, table::clean},
    terminal,
};

/// Timeout for removing the task. It has exited or is being stopped, and its record is deleted when its node confirms
/// that.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(30);

pub(in crate::commands) async fn run(args: Run, options: &ConnectOptions) -> Result<Outcome, Error> {
    let request = request(&args)?;
    let (mut containers, mut control) = roster_client::containers(options).await?;
    let answer = containers.run(request).await.map_err(|status| refused(&args.service, status))?.into_inner();
    let id: ServiceId = answer
        .service
        .parse()
        .map_err(|error| Error::Refused(format!("invalid response from the controller: {error}")))?;
    let mut terminate =
        signal(SignalKind::terminate()).map_err(|error| Error::io("cannot listen for signals", error))?;
    let begun = tokio::select! {
        begun = begun(&mut control, &id, answer.version) => begun?,
        () = stop_signal(&mut terminate) => {
            forget(&mut control, &id).await?;
            anstream::eprintln!("Cancelled before it started.");
            return Ok(Outcome::Detached);
        }
    };
    if args.detach {
        return match begun {
            Begun::Ended(task) if task.status.started.is_none() => ended(&id, &task),
            Begun::Waits(_) | Begun::Ended(_) => write_out(&format!("{id}\n")).map(|()| Outcome::Done),
        };
    }
    let ending = match begun {
        Begun::Waits(task) => watch(&args, roster_client::live(options).await?, &id, &task).await,
        Begun::Ended(task) => ended(&id, &task).map(SessionResult::Ended),
    };
    // If rctl does not remove the task here, the controller removes it once it has exited.
    if args.rm && matches!(ending, Ok(SessionResult::Ended(_))) {
        forget(&mut control, &id).await?;
    }
    match ending? {
        SessionResult::Ended(ending) => Ok(ending),
        SessionResult::Detached(name) => {
            anstream::eprintln!("detached from {name}; {}", reattach_hint(&id));
            Ok(Outcome::Done)
        }
        SessionResult::Insisted(ending) => {
            anstream::eprintln!("{id} keeps running; {}", reattach_hint(&id));
            Ok(ending)
        }
    }
}

/// Waits for Ctrl-C, or for SIGTERM, such as from `timeout`.
async fn stop_signal(terminate: &mut Signal) {
    tokio::select! {
        _ = tokio::signal::ctrl_c() => {}
        _ = terminate.recv() => {}
    }
}

/// Docker users pass an image instead of a service; the error shows them how to run one.
fn refused(service: &str, status: tonic::Status) -> Error {
    let is_name = service.split('/').all(|part| ServiceName::new(part).is_ok());
    let is_missing = status.code() == tonic::Code::NotFound && !status.metadata().contains_key(call::SIMILAR_NAME);
    if is_name && !is_missing {
        return status.into();
    }
    let image = clean(service);
    let stem = service.rsplit('/').next().and_then(|last| last.split([':', '@']).next());
    let name = stem.filter(|stem| ServiceName::new(*stem).is_ok()).unwrap_or("app");
    Error::NotFound(format!(
        "there is no service {service:?}: `rctl run` takes a service from an applied file (`rctl services` lists them)\n\
         To run an image, write this to spec.yaml, then `rctl apply spec.yaml`:\n\n\
         services:\n  {name}:\n    image: {image}"
    ))
}

fn reattach_hint(id: &ServiceId) -> String {
    format!("`rctl attach {id}` connects to it again, `rctl rm {id}` stops it")
}

fn request(args: &Run) -> Result<wire::RunRequest, Error> {
    if !args.detach {
        exec::must_be_at_terminal(args.tty, args.interactive)?;
    }
    let pair = |variable: String| {
        let (name, value) = variable.split_once('=').unwrap_or((&variable, ""));
        (name.to_owned(), value.to_owned())
    };
    let env: BTreeMap<String, String> = exec::environment(&args.env)?.into_iter().map(pair).collect();
    let words = |values: Vec<String>| wire::StringList { values };
    Ok(wire::RunRequest {
        service: args.service.clone(),
        name: args.name.clone(),
        command: (!args.command.is_empty()).then(|| words(args.command.clone())),
        entrypoint: args.entrypoint.as_deref().map(command_words).transpose().map_err(Error::Usage)?.map(words),
        env,
        user: args.user.clone(),
        working_dir: args.workdir.clone(),
        tty: args.tty,
        input: args.interactive,
        attended: !args.detach,
        remove_when_ended: args.rm,
    })
}

enum Begun {
    /// The program is waiting for rctl to attach; or, with `--detach`, it is running.
    Waits(TaskId),
    Ended(Box<Task>),
}

/// Waits until the container is created or the task has terminated, and prints what it is waiting for.
async fn begun(client: &mut Client, id: &ServiceId, version: u64) -> Result<Begun, Error> {
    let mut max_wait = Reconnect::default();
    let (mut last, mut reported) = (version.saturating_sub(1), String::new());
    let mut stream = open(client, id, last).await?;
    loop {
        let message = match stream.next().await {
            Ok(Some(message)) => message,
            Ok(None) => return Err(lost(id, "the controller closed the connection")),
            Err(status) => {
                max_wait.broke(status).await.map_err(|error| lost(id, &error.to_string()))?;
                stream = open(client, id, last).await?;
                continue;
            }
        };
        max_wait.renew();
        last = message.version;
        let services: Vec<ServiceView> = all(message.services)?;
        let tasks: Vec<Task> = all(message.tasks)?;
        let task = tasks.into_iter().find(|task| task.service == *id);
        // Check this first: with --rm, a terminated task may already be being removed.
        if let Some(task) = task.as_ref().filter(|task| task.status.state.is_terminal()) {
            return Ok(Begun::Ended(Box::new(task.clone())));
        }
        if services.iter().all(|view| view.id != *id || view.removing) {
            return Err(Error::Refused(format!("{id} was removed before it started")));
        }
        let Some(task) = task else { continue };
        match task.status.state {
            TaskState::Running => return Ok(Begun::Waits(task.id)),
            state => {
                let why = task.status.cause.as_ref().map(|cause| format!("{state}: {}", list::cause(cause, now())));
                if let Some(why) = why.filter(|why| *why != reported) {
                    anstream::eprintln!("{} is {}", task.name(), clean(&why));
                    reported = why;
                }
            }
        }
    }
}

async fn open(client: &mut Client, id: &ServiceId, after: u64) -> Result<Versions, Error> {
    let request = wire::WatchRequest { filter: Some(lookup::by_service(&id.to_string())), after };
    Ok(Versions::new(client.watch(request).await?.into_inner()))
}

async fn watch(
    args: &Run,
    client: LiveClient<Transport>,
    id: &ServiceId,
    task: &TaskId,
) -> Result<SessionResult, Error> {
    let work = Work::Attach(wire::Attach { input: args.interactive, terminal: Some(terminal::size()) });
    let session = Session {
        target: task.to_string(),
        failed: false,
        work,
        input: args.interactive,
        terminal: Some(args.tty),
        signals: true,
        detach: Some(args.leaving.detach_keys.clone()),
        lasting: true,
        explains: false,
    };
    session.watch(client).await.map_err(|error| lost(id, &error.to_string()))
}

fn lost(id: &ServiceId, why: &str) -> Error {
    Error::Refused(format!(
        "{why}\n{id} may still run: `rctl ps` shows it, `rctl attach {id}` connects to it again, `rctl logs {id}` has its output"
    ))
}

/// Reports a task that terminated before its program could start.
fn ended(id: &ServiceId, task: &Task) -> Result<Outcome, Error> {
    let cause = task.status.cause.as_ref();
    let words = cause.map_or_else(|| task.status.state.to_string(), |cause| list::cause(cause, now()));
    match cause {
        Some(Cause::NotRun { what, reason, code }) => {
            anstream::eprintln!("error: {}", clean(&format!("{what}: {reason}")));
            Ok(Outcome::Program(u8::try_from(*code).unwrap_or(u8::MAX)))
        }
        _ => Err(Error::Refused(format!("{id} did not start: {}", clean(&words)))),
    }
}

/// Removes the task and waits until it is gone. Succeeds if it is already gone.
async fn forget(client: &mut Client, id: &ServiceId) -> Result<(), Error> {
    let version = match client.remove_service(wire::RemoveServiceRequest { service: id.to_string() }).await {
        Ok(answer) => answer.into_inner().version,
        Err(status) if status.code() == tonic::Code::NotFound => return Ok(()),
        Err(status) => return Err(status.into()),
    };
    let goal =
        Goal { version: Version(version), services: Default::default(), gone: [id.clone()].into_iter().collect() };
    let waiting = Waiting { detach: false, timeout: REMOVE_TIMEOUT, settle: None };
    converge::wait(client, goal, waiting, true).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_is_answered_with_a_file_that_runs_it() {
        let missing = || tonic::Status::not_found("there is no service \"nginx\"; `rctl services` lists what there is");
        insta::assert_snapshot!(refused("nginx", missing()), @r#"
        there is no service "nginx": `rctl run` takes a service from an applied file (`rctl services` lists them)
        To run an image, write this to spec.yaml, then `rctl apply spec.yaml`:

        services:
          nginx:
            image: nginx
        "#);
        let malformed = || tonic::Status::invalid_argument("service name \"nginx:1.25\" is not allowed");
        for (given, file) in [
            ("nginx:1.25", "services:\n  nginx:\n    image: nginx:1.25"),
            ("ghcr.io/team/shop@sha256:12", "services:\n  shop:\n    image: ghcr.io/team/shop@sha256:12"),
            ("Shop", "services:\n  app:\n    image: Shop"),
        ] {
            let output = refused(given, malformed()).to_string();
            assert!(output.ends_with(file), "{output}");
        }
        let near = "there is no service \"wbe\": did you mean \"web\"?";
        let mut suggests = tonic::Status::not_found(near);
        suggests.metadata_mut().insert(call::SIMILAR_NAME, 1.into());
        assert_eq!(refused("wbe", suggests).to_string(), near);
        assert_eq!(refused("web", tonic::Status::invalid_argument("field env")).to_string(), "field env");
    }
}
