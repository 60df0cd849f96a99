//! `run`: a new container from an image, or a one-off task with a service's spec and another command.
//!
//! Guarantees: the program starts only once rctl is attached, so no output is missed and no input is lost; if it does
//! not start, the reason is printed, even with `--detach`. Deliberately absent: reconnecting after a broken connection,
//! which is what `rctl attach` and `rctl logs` are for.

mod edited_sources;
mod file_settings;

use std::{collections::BTreeMap, time::Duration};

use roster_client::{Client, ConnectOptions, Containers, Transport, converge::Goal, lookup};
use roster_compose::command_words;
use roster_ctl_common::{
    error::{Error, Outcome},
    output::write_out,
};
use roster_ctl_project_files::notes::Notes;
use roster_model::{
    collect::CollectBTree,
    id::{ServiceId, ServiceName, Version},
    target_name::TargetName,
};
use roster_proto::{call, wire};

use super::create::create;
use crate::{
    cli::{Run, Settings, Waiting},
    containers::{
        environment::service_environment,
        live::{
            start::{Attachment, Ending, attend},
            streams::{self, Streams},
        },
        plain,
    },
    converge,
};

/// Timeout for removing the task. It has exited or is being stopped, and its record is deleted when its node confirms
/// that.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) async fn run(mut args: Run, options: &ConnectOptions) -> Result<Outcome, Error> {
    let mut streams = Streams { input: args.process.interactive || args.no_tty, tty: args.process.tty };
    if !args.detach {
        streams::must_be_at_terminal(streams.tty, streams.input)?;
    }
    let mut request = request(&args)?;
    let transport = roster_client::connected(options).await?;
    let mut client = roster_client::control_over(transport.clone());
    let sources = edited_sources::prepare(&mut args, &mut request, &mut client, options).await?.map(Into::into);
    let is_service = is_service(&client, &args.service).await?;
    if !args.detach {
        streams = streams.with_defaults(&args.service, async { is_service }).await;
    }
    let Streams { input, tty } = streams;
    (args.process.interactive, args.process.tty) = (input, tty);
    let request = wire::RunRequest { service: args.service.clone(), input, tty, sources, ..request };
    let attachment = (!args.detach).then(|| Attachment { input, tty, detach_keys: args.leaving.detach_keys.clone() });
    match is_service {
        false if args.replica.is_some() => {
            Err(Error::Usage(format!("--replica is only for a service, and there is no service {}", args.service)))
        }
        false => run_image(&args, attachment, transport).await,
        true if args.settings == Settings::default() => {
            let (notes, has_edits) = (Notes::new(&[args.service], &transport).await, request.sources.is_some());
            let run = notes.with_fetch(Box::pin(run_service(request, attachment, transport)));
            if has_edits { run.await } else { notes.with_difference(run).await }
        }
        true => Err(Error::Usage(format!(
            "{0} is a service, and some of these options are only for an image: change its Compose file, or write \
             {0}:latest to run the image",
            args.service
        ))),
    }
}

/// A near miss of a service's name is an error, so that a typo never pulls and runs a stranger's image.
async fn is_service(client: &Client, name: &str) -> Result<bool, Error> {
    if let TargetName::Stack(_) = TargetName::parse(name) {
        return Err(Error::Usage(format!("{name} is a whole stack: add one of its services, as in {name}SERVICE")));
    }
    if name.matches('/').count() > 1 || !name.split('/').all(|part| ServiceName::new(part).is_ok()) {
        return Ok(false);
    }
    let request = wire::ListServicesRequest { filter: Some(lookup::by_service(name)), containers: false };
    match roster_client::services(client, request).await {
        Ok(found) => Ok(found.services.iter().any(|service| service.container.is_none())),
        Err(status) if status.metadata().contains_key(call::SIMILAR_NAME) => {
            Err(Error::NotFound(format!("{}\nTo run the image of that name, write {name}:latest", status.message())))
        }
        Err(status) if status.code() == tonic::Code::NotFound => Ok(false),
        Err(status) => Err(status.into()),
    }
}

async fn run_image(args: &Run, attachment: Option<Attachment>, transport: Transport) -> Result<Outcome, Error> {
    let container = create(&transport, &args.service, &args.process, &args.settings).await?;
    let (id, mut containers) = (container.id.service(), Containers::new(transport.clone()));
    let start =
        wire::StartRequest { targets: vec![id.to_string()], attended: attachment.is_some(), ..Default::default() };
    let version = match containers.start(start).await {
        Ok(started) => started.into_inner().version,
        // It has no data yet, and would keep its name from the corrected command.
        Err(refusal) if refusal.code() == tonic::Code::FailedPrecondition => {
            plain::remove(&transport, &id, true, true).await?;
            return Err(refusal.into());
        }
        Err(status) => return Err(status.into()),
    };
    let ending = attend(&transport, &id, container.name.as_str(), version, attachment).await?;
    match ending {
        Ending::Cancelled => plain::remove(&transport, &id, true, true).await?,
        Ending::Started => write_out(&format!("{}\n", container.id))?,
        // The next command must find it stopped, or its name free.
        Ending::Exited(_) => plain::exited(&mut roster_client::control_over(transport), &id, version).await?,
        Ending::Left(_) => {}
    }
    Ok(ending.outcome())
}

async fn run_service(
    request: wire::RunRequest,
    attachment: Option<Attachment>,
    transport: Transport,
) -> Result<Outcome, Error> {
    let rm = request.remove_when_ended && attachment.is_some();
    let answer = Containers::new(transport.clone()).run(request).await?.into_inner();
    let id: ServiceId = answer
        .service
        .parse()
        .map_err(|error| Error::Refused(format!("invalid response from the controller: {error}")))?;
    let ending = attend(&transport, &id, &answer.service, answer.version, attachment).await?;
    // If rctl does not remove the task here, the controller removes it once it has exited.
    if matches!(ending, Ending::Cancelled) || rm && matches!(ending, Ending::Exited(_)) {
        forget(&mut roster_client::control_over(transport), &id).await?;
    }
    if matches!(ending, Ending::Started) {
        write_out(&format!("{id}\n"))?;
    }
    Ok(ending.outcome())
}

fn request(args: &Run) -> Result<wire::RunRequest, Error> {
    let process = &args.process;
    let pair = |variable: String| {
        let (name, value) = variable.split_once('=').unwrap_or((&variable, ""));
        (name.to_owned(), value.to_owned())
    };
    let env: BTreeMap<String, String> = service_environment(&process.env)?.into_iter().map(pair).collect_map();
    let words = |values: Vec<String>| wire::StringList { values };
    Ok(wire::RunRequest {
        service: args.service.clone(),
        name: process.name.clone(),
        command: (!process.command.is_empty()).then(|| words(process.command.clone())),
        entrypoint: process.entrypoint.as_deref().map(command_words).transpose().map_err(Error::Usage)?.map(words),
        env,
        user: process.user.clone(),
        working_dir: process.workdir.clone(),
        tty: process.tty,
        input: process.interactive,
        attended: !args.detach,
        remove_when_ended: process.rm,
        replica: args.replica,
        sources: None,
    })
}

/// Removes the task and waits until it is gone. Succeeds if it is already gone.
async fn forget(client: &mut Client, id: &ServiceId) -> Result<(), Error> {
    let version = match client.remove_service(wire::RemoveServiceRequest { service: id.to_string() }).await {
        Ok(answer) => answer.into_inner().version,
        Err(status) if status.code() == tonic::Code::NotFound => return Ok(()),
        Err(status) => return Err(status.into()),
    };
    let goal = Goal::of_removal(Version(version), [id.clone()].into_iter().collect_set());
    let waiting = Waiting { timeout: Some(REMOVE_TIMEOUT), ..Waiting::default() };
    converge::wait(client, goal, waiting, true).await.map(drop)
}
