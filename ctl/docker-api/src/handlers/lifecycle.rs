//! Starts, stops and removes containers. Each request returns when its effect can be seen.
//!
//! The controller responds to a start, stop or removal with a version, without waiting for the node. The handler then
//! waits for a snapshot of the cluster that has at least this version and shows the effect. An older snapshot could
//! show an earlier run of the container.

use std::time::Duration;

use http::StatusCode;
use roster_client::wait::Start;
use roster_model::{cause::Cause, spec::TaskSpec, task::TaskState};
use roster_proto::wire::{self, update_container_request::Change};
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::{containers::refuse_stopped, create::name_in_use};
use crate::{
    api::Api,
    error::{Error, Result},
    inventory::Snapshot,
    objects::{Container, State},
    parse::container,
    request::{self, Request},
    response::{self, JSON, Response},
    show::container::Shown,
};

/// How long a start may be blocked, for example by a port that a stopping container still has.
const BLOCKED_TIMEOUT: Duration = Duration::from_secs(15);

/// How long `kill` waits for the exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

fn refuse_replica(container: &Container, verb: &str) -> Result<()> {
    match container.is_plain() {
        true => Ok(()),
        false => Err(Error::conflict(format!(
            "cannot {verb} a container of the service {}: use `docker service`",
            container.service.id
        ))),
    }
}

pub(crate) async fn start(container: Container, request: Request) -> Result<Response> {
    match container.state() {
        State::Running | State::Restarting => return response::empty(StatusCode::NOT_MODIFIED),
        State::Paused => return Err(Error::conflict("cannot start a paused container, try unpause instead")),
        _ => refuse_replica(&container, "start")?,
    }
    let attended = request.api.sessions.attached(container.id()).is_some();
    let start = wire::StartRequest { targets: vec![container.target()], attended, restart: false, grace: None };
    run(&request.api, &container, start).await
}

pub(crate) async fn restart(container: Container, request: Request) -> Result<Response> {
    if !container.is_plain() {
        return replace(&request.api, &container).await;
    }
    let start = wire::StartRequest {
        targets: vec![container.target()],
        attended: false,
        restart: true,
        grace: grace(&request)?,
    };
    run(&request.api, &container, start).await
}

/// Starts the container, and waits until its program runs.
async fn run(api: &Api, container: &Container, start: wire::StartRequest) -> Result<Response> {
    let started = api.containers().start(start).await.map_err(|status| match status.code() {
        tonic::Code::FailedPrecondition => Error::internal(status.message()),
        _ => status.into(),
    })?;
    let version = started.into_inner().version;
    // The result of the start, or `None` while it is pending. A container that is already gone counts as started.
    let outcome = |snapshot: &Snapshot| {
        let Some(now) = snapshot.again(container).filter(|_| snapshot.version >= version) else {
            return (snapshot.version >= version).then_some(Ok(()));
        };
        let has_run = now.ran.as_ref().is_some_and(|run| run.task.spec_version == now.service.spec_version);
        match Start::new(&now.service, now.task()) {
            _ if has_run => Some(Ok(())),
            Start::Attempted(task) if task.status.state == TaskState::Running => Some(Ok(())),
            Start::Attempted(task) => Some(Err(not_started(task.status.cause.as_ref()))),
            Start::Cancelled => Some(Err(not_started(None))),
            Start::Pending(_) => None,
        }
    };
    // Why the container is not running yet. A pull is no such reason, because it may take any time.
    let blocker = |snapshot: &Snapshot| {
        let now = snapshot.again(container).filter(|_| snapshot.version >= version)?;
        let task = now.task().filter(|task| task.status.state < TaskState::Running || task.is_unknown())?;
        task.status.cause.clone().filter(|cause| !matches!(cause, Cause::Pulling { .. }))
    };
    let blocked = async {
        loop {
            api.inventory.until(blocker).await;
            sleep(BLOCKED_TIMEOUT).await;
            if let Some(cause) = blocker(&api.inventory.subscribe().borrow()) {
                return cause;
            }
        }
    };
    tokio::select! {
        outcome = api.inventory.until(outcome) => outcome?,
        // The client is told that the start has failed, so the container must not start later.
        cause = blocked => {
            api.containers().stop(wire::StopRequest { targets: vec![container.target()], grace: Some(0) }).await?;
            return Err(not_started(Some(&cause)));
        }
    }
    response::no_content()
}

fn not_started(cause: Option<&Cause>) -> Error {
    match cause {
        // The CLI derives its exit code from these words.
        Some(cause @ Cause::NotRun { code: 127, .. }) => Error::invalid(format!("{cause}: executable file not found")),
        Some(cause @ Cause::NotRun { .. }) => Error::invalid(format!("{cause}: permission denied")),
        Some(cause) => Error::internal(format!("cannot start the container: {cause}")),
        None => Error::conflict("the container was stopped before it started"),
    }
}

/// The parameter `t`, in microseconds.
fn grace(request: &Request) -> Result<Option<u64>> {
    Ok(request.query.number("t")?.map(|seconds| container::grace_period(seconds).as_secs() * 1_000_000))
}

pub(crate) async fn stop(container: Container, request: Request) -> Result<Response> {
    if !container.is_live() && !container.state().is_running() {
        return response::empty(StatusCode::NOT_MODIFIED);
    }
    if !container.is_plain() {
        return replace(&request.api, &container).await;
    }
    if request.query.get("signal").is_some() {
        return Err(Error::unsupported("a signal for one stop", "set the container's stop signal, or use kill"));
    }
    let stop = wire::StopRequest { targets: vec![container.target()], grace: grace(&request)? };
    let version = request.api.containers().stop(stop).await?.into_inner().version;
    exited(&request.api, &container, version).await;
    response::no_content()
}

/// As on Swarm, a service replaces a container that is stopped or removed.
async fn replace(api: &Api, container: &Container) -> Result<Response> {
    let version = api
        .containers()
        .restart(wire::RestartRequest { targets: vec![container.target()] })
        .await?
        .into_inner()
        .version;
    exited(api, container, version).await;
    response::no_content()
}

/// Waits until the task that the container had has terminated.
async fn exited(api: &Api, container: &Container, version: u64) {
    let is_over = |snapshot: &Snapshot| {
        let task = container.task().and_then(|task| snapshot.task(&task.id));
        (snapshot.version >= version.max(1) && task.is_none_or(|(_, run)| run.task.status.state.is_terminal()))
            .then_some(())
    };
    api.inventory.until(is_over).await;
}

pub(crate) async fn kill(container: Container, request: Request) -> Result<Response> {
    refuse_stopped(&container)?;
    let signal = request.query.get("signal").unwrap_or("KILL").to_owned();
    let is_fatal = ["KILL", "SIGKILL", "9"].iter().any(|name| name.eq_ignore_ascii_case(&signal));
    let killed = request.api.containers().kill(wire::KillRequest { targets: vec![container.target()], signal }).await?;
    if let Some(failure) = killed.into_inner().failures.pop() {
        return Err(Error::conflict(failure));
    }
    if is_fatal && timeout(KILL_TIMEOUT, exited(&request.api, &container, 0)).await.is_err() {
        return Err(Error::internal("the container was sent SIGKILL, but has not exited"));
    }
    response::no_content()
}

pub(crate) async fn set_paused(container: Container, paused: bool, request: Request) -> Result<Response> {
    refuse_stopped(&container)?;
    if paused == (container.state() == State::Paused) {
        return Err(Error::conflict(format!(
            "Container {} is {} paused",
            container.id(),
            if paused { "already" } else { "not" }
        )));
    }
    let changed = request
        .api
        .containers()
        .set_paused(wire::SetPausedRequest { targets: vec![container.target()], paused })
        .await?;
    changed.into_inner().failures.pop().map_or_else(response::no_content, |failure| Err(Error::internal(failure)))
}

pub(crate) async fn rename(container: Container, request: Request) -> Result<Response> {
    refuse_replica(&container, "rename")?;
    let name = request.query.require("name")?.trim_start_matches('/');
    let update =
        wire::UpdateContainerRequest { container: container.target(), change: Some(Change::Name(name.to_owned())) };
    match request.api.containers().update(update).await {
        Err(status) if status.code() == tonic::Code::AlreadyExists => Err(name_in_use(name, &status)),
        renamed => renamed.map_err(Error::from).and_then(|_| response::no_content()),
    }
}

pub(crate) async fn remove(container: Container, request: Request) -> Result<Response> {
    let force = request.query.flag("force");
    if request.query.flag("link") {
        return Err(Error::unsupported("removing a link", "create the container again without it"));
    }
    if container.state().is_running() && !force {
        let name = container.name();
        return Err(Error::conflict(format!(
            "cannot remove container \"/{name}\": container is running: stop the container before removing or force remove"
        )));
    }
    if !container.is_plain() {
        return match container.is_live() {
            true => replace(&request.api, &container).await,
            false => Err(Error::conflict("the exited containers of a service are removed automatically")),
        };
    }
    let remove =
        wire::RemoveContainerRequest { container: container.target(), force, volumes: request.query.flag("v") };
    let version = request.api.containers().remove(remove).await?.into_inner().version;
    exited(&request.api, &container, version).await;
    if request.query.flag("v") {
        remove_inherited_volumes(&request.api, &container).await?;
    }
    response::no_content()
}

async fn remove_inherited_volumes(api: &Api, container: &Container) -> Result<()> {
    for name in super::create::inherited_volumes(&container.service.spec) {
        match api.volumes().remove(wire::RemoveVolumesRequest { names: vec![name.to_owned()], force: false }).await {
            Ok(_) => {}
            // Another container uses it, or it is gone.
            Err(status) if matches!(status.code(), tonic::Code::FailedPrecondition | tonic::Code::NotFound) => {}
            Err(status) => return Err(status.into()),
        }
    }
    Ok(())
}

pub(crate) async fn prune(request: Request) -> Result<Response> {
    let filters = request.query.filters(&["label", "label!", "until"])?;
    let until = request::until(&filters)?;
    let is_unused = |container: &Container| {
        let is_stopped = container.is_plain() && container.service.stopped && !container.is_live();
        is_stopped && until.is_none_or(|until| container.created() < until)
    };
    let mut deleted = Vec::new();
    for container in request.containers().filter(is_unused).collect::<Vec<_>>() {
        if filters.has("label") || filters.has("label!") {
            let image = request.api.images.of(&container, request.caller.access).await;
            let labels = Shown { container: &container, image: &image, snapshot: &request.snapshot }.labels();
            // An image that cannot be read now may have the label that excludes its container.
            if !filters.labels(&labels) || image.id.is_empty() && filters.has("label!") {
                continue;
            }
        }
        let remove = wire::RemoveContainerRequest { container: container.target(), force: false, volumes: false };
        match request.api.containers().remove(remove).await {
            Ok(_) => deleted.push(container.id().to_owned()),
            // Someone has started or removed it meanwhile.
            Err(status) if matches!(status.code(), tonic::Code::FailedPrecondition | tonic::Code::NotFound) => {}
            Err(status) => return Err(status.into()),
        }
    }
    response::json(json!({"ContainersDeleted": deleted, "SpaceReclaimed": 0}))
}

/// Responds with the exit code once the request's `condition` is met. The headers are sent at once, because `docker
/// run` starts the container only after it has them.
pub(crate) fn wait(container: Container, request: Request) -> Result<Response> {
    let last_exit = |container: &Container| {
        container.task().filter(|task| task.status.state.is_terminal()).map(|task| task.id.clone())
    };
    let condition = request.query.get("condition").unwrap_or("not-running").to_owned();
    if !["not-running", "next-exit", "removed"].contains(&condition.as_str()) {
        return Err(Error::invalid(format!("invalid condition: {condition:?}")));
    }
    let (api, version) = (request.api, request.snapshot.version);
    response::written(JSON, async move |body| {
        let mut latest = container.clone();
        let is_met = |snapshot: &Snapshot| {
            let Some(now) = snapshot.again(&container).filter(|_| snapshot.version >= version) else {
                return (snapshot.version >= version).then_some(());
            };
            let has_restarted = now.ran.is_some()
                && container.ran.is_some()
                && container.is_live()
                && now.run.as_ref().map(|it| &it.task.id) != container.task().map(|it| &it.id);
            let is_met = match condition.as_str() {
                _ if now.is_removed() => true,
                "removed" => false,
                // As in Docker, an exit counts even if the restart policy applies to it.
                _ if has_restarted || last_exit(&now).is_some() && last_exit(&now) != last_exit(&container) => true,
                "next-exit" => false,
                _ => {
                    !now.state().is_running()
                        && (now.service.stopped || !now.is_plain() || now.task().is_some_and(|it| it.is_unknown()))
                }
            };
            latest = now;
            is_met.then_some(())
        };
        api.inventory.until(is_met).await;
        body.json(&json!({"StatusCode": latest.exit_code()})).await;
        Ok(())
    })
}

/// Waits until services that were removed have no containers left, so that their networks and files can be removed.
pub(super) async fn removed_services(api: &Api, is_user: impl Fn(&TaskSpec) -> bool) {
    const TIMEOUT: Duration = Duration::from_secs(60);
    let are_gone = |snapshot: &Snapshot| {
        let leaving = snapshot.services.values().filter(|it| it.view.removing && is_user(&it.view.spec.task));
        leaving.flat_map(|service| service.tasks.values()).all(|run| run.task.status.state.is_terminal()).then_some(())
    };
    // After the timeout, the controller's refusal names the service.
    _ = timeout(TIMEOUT, api.inventory.until(are_gone)).await;
}
