//! `start`, `stop` and `restart`, for plain containers, services and stacks.

use std::collections::BTreeSet;

use roster_client::{Client, ConnectOptions, Containers, Transport, all, converge::Goal, lookup};
use roster_ctl_common::{
    error::{Error, Outcome},
    output::write_out,
    service_list,
};
use roster_ctl_project_files::notes::Notes;
use roster_model::{
    collect::CollectBTree,
    id::{ServiceId, StackName, Version},
    report::ServiceView,
};
use roster_proto::wire;

use crate::{
    cli::{Restart, Start, Stop, Waiting},
    console::failures::Failures,
    containers::{
        live::{
            start::{Attachment, Ending, attend},
            streams,
        },
        plain,
    },
    converge,
};

pub(crate) async fn start(args: Start, options: &ConnectOptions) -> Result<Outcome, Error> {
    if args.attach || args.interactive {
        return start_attached(args, &roster_client::connected(options).await?).await;
    }
    start_targets(args.targets, args.waiting, options).await
}

async fn start_targets(targets: Vec<String>, waiting: Waiting, options: &ConnectOptions) -> Result<Outcome, Error> {
    let transport = roster_client::connected(options).await?;
    let request = wire::StartRequest { targets, ..Default::default() };
    let started = Containers::new(transport.clone()).start(request).await?;
    wait_until_up(&transport, started.into_inner(), waiting).await
}

pub(crate) async fn restart(args: Restart, options: &ConnectOptions) -> Result<Outcome, Error> {
    let transport = roster_client::connected(options).await?;
    let notes = Notes::new(&args.targets, &transport).await;
    let restarted = Containers::new(transport.clone()).restart(wire::RestartRequest { targets: args.targets }).await?;
    notes.with_difference(Box::pin(wait_until_up(&transport, restarted.into_inner(), args.waiting))).await
}

async fn wait_until_up(
    transport: &Transport,
    change: wire::RestartResponse,
    waiting: Waiting,
) -> Result<Outcome, Error> {
    let version = Version(change.version);
    if waiting.detach {
        converge::print_detached(version);
        return Ok(Outcome::Done);
    }
    let mut client = roster_client::control_over(transport.clone());
    let parse = |name: &String| {
        name.parse().map_err(|error| Error::Refused(format!("invalid response from the controller: {error}")))
    };
    let mut services: BTreeSet<ServiceId> = change.services.iter().map(parse).try_collect_set()?;
    let mut failures = Failures::default();
    if services.iter().any(|id| id.stack == StackName::of_containers()) {
        for view in service_list::listed(&client, true).await? {
            let Some(container) = view.container.filter(|_| services.remove(&view.id)) else { continue };
            match failures.note(attend(transport, &view.id, container.name.as_str(), version.0, None).await) {
                Some(Ending::Started) => write_out(&format!("{}\n", container.name))?,
                Some(ending) => return Ok(ending.outcome()),
                None => {}
            }
        }
        // These were created with --rm, and have exited already.
        services.retain(|id| id.stack != StackName::of_containers());
    }
    if services.is_empty() {
        return failures.finish();
    }
    let outcome = converge::wait(&mut client, Goal::of_services(version, services), waiting, false).await;
    let outcome = failures.note(outcome);
    failures.finish().map(|done| outcome.unwrap_or(done))
}

async fn start_attached(args: Start, transport: &Transport) -> Result<Outcome, Error> {
    let [name] = &args.targets[..] else {
        return Err(Error::Usage("only one container can be started and attached to".to_owned()));
    };
    let (mut containers, mut client) =
        (Containers::new(transport.clone()), roster_client::control_over(transport.clone()));
    let ServiceView { id, spec, .. } = plain::find(&client, name).await?;
    let input = args.interactive && spec.task.stdin_open;
    streams::must_be_at_terminal(spec.task.tty, input)?;
    let targets = vec![id.to_string()];
    let request = wire::StartRequest { targets: targets.clone(), attended: true, ..Default::default() };
    let version = containers.start(request).await?.into_inner().version;
    let attachment = Attachment { input, tty: spec.task.tty, detach_keys: args.leaving.detach_keys };
    let ending = attend(transport, &id, name, version, Some(attachment)).await?;
    match ending {
        Ending::Cancelled => _ = containers.stop(wire::StopRequest { targets, grace: Some(0) }).await?,
        Ending::Exited(_) => plain::exited(&mut client, &id, version).await?,
        Ending::Started | Ending::Left(_) => {}
    }
    Ok(ending.outcome())
}

pub(crate) async fn stop(args: Stop, options: &ConnectOptions) -> Result<Outcome, Error> {
    let (containers, client) = roster_client::containers(options).await?;
    let mut views = Vec::new();
    for target in &args.targets {
        views.extend(selected(&client, target).await?);
    }
    let grace = args.time.map(|seconds| u64::from(seconds) * 1_000_000);
    // A closed standard output must not leave the remaining services running.
    let mut printed = Ok(());
    let print = |view: &ServiceView| {
        if printed.is_ok() {
            printed = write_out(&format!("{}\n", view.name()));
        }
    };
    if let Some(version) = roster_client::stop::in_order(containers, client.clone(), &views, grace, print).await? {
        converge::kills::warn(&client, version, |service| views.iter().any(|view| view.id == *service)).await;
    }
    printed.map(|()| Outcome::Done)
}

/// The container or service of this name, or the services of this stack.
async fn selected(client: &Client, target: &str) -> Result<Vec<ServiceView>, Error> {
    let list =
        |filter| roster_client::services(client, wire::ListServicesRequest { filter: Some(filter), containers: false });
    let (filter, found) = lookup::first_that_exists(lookup::readings(target), list).await?;
    let mut views: Vec<ServiceView> = all(found.services)?;
    if let Some(view) = views.iter().find(|view| filter.task.is_some() && view.container.is_none()) {
        return Err(Error::Usage(format!(
            "{target} is one replica: `rctl stop {0}` stops the whole service, `rctl restart {target}` replaces the replica",
            view.id
        )));
    }
    views.retain(|view| filter.stack.is_none() || view.one_off.is_none() && !view.removing);
    Ok(views)
}
