//! Waits for one plain container or one-off task.

use roster_client::{Client, all, lookup, now, reconnect::Reconnect};
use roster_model::{
    id::ServiceId,
    report::ServiceView,
    task::{Task, TaskState},
};
use roster_proto::{paging::Versions, wire};

use crate::{
    error::Error,
    render::{list, table::clean},
};

/// Watches the service from `version` on, until `found` returns a value for it and its tasks. `None`: it is gone.
pub(super) async fn until<T>(
    client: &mut Client,
    id: &ServiceId,
    version: u64,
    mut found: impl FnMut(&ServiceView, Vec<Task>) -> Option<T>,
) -> Result<Option<T>, Error> {
    let (mut reconnect, mut after) = (Reconnect::default(), version.saturating_sub(1));
    loop {
        let request = wire::WatchRequest { filter: Some(lookup::by_service(&id.to_string())), after };
        let mut stream = match client.watch(request).await {
            Err(status) if status.code() == tonic::Code::NotFound => return Ok(None),
            stream => Versions::new(stream?.into_inner()),
        };
        let broken = loop {
            let message = match stream.next().await {
                Ok(message) => message.ok_or(roster_client::Error::WatchClosed)?,
                Err(status) => break status,
            };
            reconnect.renew();
            after = message.version;
            let services: Vec<ServiceView> = all(message.services)?;
            let Some(view) = services.iter().find(|view| view.id == *id) else { return Ok(None) };
            if let Some(value) = found(view, all(message.tasks)?) {
                return Ok(Some(value));
            }
        };
        reconnect.broke(broken).await?;
    }
}

/// Waits until the task of the latest start runs or has terminated, and prints what it is waiting for. `None`: it was
/// stopped or removed before that.
pub(super) async fn started(client: &mut Client, id: &ServiceId, version: u64) -> Result<Option<Task>, Error> {
    let mut reported = String::new();
    let outcome = |view: &ServiceView, tasks: Vec<Task>| {
        let task = tasks.into_iter().find(|task| task.spec_version == view.spec_version);
        // Check this first: with --rm, a terminated task may already be being removed.
        if task.as_ref().is_some_and(|task| task.status.state >= TaskState::Running || task.attempt > 0) {
            return Some(task);
        }
        if view.removing || view.stopped {
            return Some(None);
        }
        let task = task?;
        let why = format!("{}: {}", task.status.state, list::cause(task.status.cause.as_ref()?, now()));
        if why != reported {
            anstream::eprintln!("{} is {}", task.name(), clean(&why));
            reported = why;
        }
        None
    };
    Ok(until(client, id, version, outcome).await?.flatten())
}

/// Waits until a stopped service or container has no running task, and returns its last tasks.
pub(super) async fn stopped(client: &mut Client, id: &ServiceId, version: u64) -> Result<Vec<Task>, Error> {
    let is_over = |view: &ServiceView, tasks: Vec<Task>| {
        let has_ended = tasks.iter().all(|task| task.status.state.is_terminal());
        (view.stopped && (view.converged || view.removing && has_ended)).then_some(tasks)
    };
    Ok(until(client, id, version, is_over).await?.unwrap_or_default())
}
