//! `restore`: replaces a stack's data with that of an archive, whether or not the stack is deployed.

mod archive;
mod plan;
mod survey;

use std::io::{self, IsTerminal};

use futures::{StreamExt, stream};
use roster_backup::{Error as ArchiveError, Item, Location, Manifest, MountPoint};
use roster_client::{ConnectOptions, Volumes, owners};
use roster_model::{report::ServiceView, units::Bytes};
use roster_proto::wire::{self, import_volume_request::Part};
use roster_util::{chunks, task::blocking};
use roster_views::time::ago;
use tokio::sync::mpsc;

use self::{
    archive::Archive,
    plan::{Destination, Step},
    survey::Survey,
};
use super::{
    backup::items, confirm, interrupt::Interrupt, now, ownership, start_stop, upload::CHUNK, volume::revert, write_out,
};
use crate::{
    cli::RestoreStack,
    error::{Error, Outcome},
    render::{notice, table::clean},
};

/// Chunks between the thread that reads and the connection.
const QUEUE: usize = 4;

pub(super) async fn run(args: RestoreStack, options: &ConnectOptions) -> Result<Outcome, Error> {
    // A pipe can be read only once, so this must not come after it.
    if args.archive.as_os_str() == "-" && !args.sure.yes && !args.dry_run && !io::stdin().is_terminal() {
        return Err(Error::Usage("cannot ask while standard input has the archive; add --yes to go ahead".to_owned()));
    }
    let (client, mut volumes) = (roster_client::control(options).await?, roster_client::volumes(options).await?);
    let path = args.archive.clone();
    let archive = blocking(move || Archive::check(&path)).await?;
    let (manifest, stack) = (&archive.manifest, archive.manifest.stack.clone());
    if let Some(other) = args.reading.project_name.as_ref().filter(|name| *name != stack.as_str()) {
        return Err(Error::Usage(format!("the archive is of stack {stack}, and cannot be restored as {other}")));
    }
    let survey = Survey::take(manifest, &args, (&client, &mut volumes), options).await?;
    let steps = plan(&archive, &survey, &args.excluded.exclude, &mut volumes).await?;
    write_out(&describe(&archive, &steps))?;
    warn_of_differences(manifest, &survey, &steps);
    warn_of_replaced_checkout(manifest, &steps);
    if args.dry_run || steps.is_empty() {
        return Ok(Outcome::Done);
    }
    let mut selected = owners::by_stack(stack.as_str());
    let names = Vec::from_iter(steps.iter().filter_map(|step| match &step.destination {
        Destination::Volume { name, .. } => Some(name.to_string()),
        Destination::HostPath(_) => None,
    }));
    selected.volumes.clone_from(&names);
    ownership::confirm_change(&client, selected).await?;
    let running = Vec::from_iter(survey.deployed.iter().filter(|view| !view.stopped).cloned());
    let downtime = if running.is_empty() { String::new() } else { format!(" All of stack {stack} stops meanwhile.") };
    confirm(&args.sure, &format!("This replaces any present data there, and keeps that as copies.{downtime}"))?;

    let restored = Interrupt::listen()?.or(stop_and_import(archive, &steps, &running, options)).await;
    if !matches!(restored, Some(Ok(()))) {
        let start = if running.is_empty() { String::new() } else { format!(", and then `rctl start {stack}/`") };
        notice::note(&format!("stack {stack} may have only a part of the archive's data; restore it again{start}"));
        return restored.map_or(Ok(Outcome::Detached), |result| result.map(|()| Outcome::Done));
    }
    revert::note_completed_jobs(&mut volumes, options, names).await?;
    if !running.is_empty() {
        let services = running.iter().map(|view| view.id.to_string()).collect();
        return start_stop::start_targets(services, args.waiting, options).await;
    }
    let next = match (survey.deployed.is_empty(), survey.mounts.specs.is_empty()) {
        (false, _) => format!("rctl start {stack}/"),
        (true, false) => "rctl apply".to_owned(),
        // The directory's name may give the Compose file another stack.
        (true, true) => format!("rctl apply -p {stack}"),
    };
    write_out(&format!("`{next}` starts stack {stack} with this data\n")).map(|()| Outcome::Done)
}

/// Fails, and names them all, if items that are not excluded cannot be restored.
async fn plan(
    archive: &Archive,
    survey: &Survey,
    patterns: &[String],
    volumes: &mut Volumes,
) -> Result<Vec<Step>, Error> {
    let manifest = &archive.manifest;
    let excluded = items::excluded(&manifest.stack, &manifest.items, patterns)?;
    let (mut steps, mut obstacles) = (Vec::new(), Vec::new());
    for (index, item) in manifest.items.iter().enumerate().filter(|(index, _)| !excluded.contains(index)) {
        let is_file = archive.are_files[index];
        match survey.mounts.destination(item, is_file) {
            Ok(destination) => steps.push(Step { index, destination, is_file, node: item.node.clone() }),
            Err(obstacle) => obstacles.push((item, obstacle.to_string())),
        }
    }
    let steps = match survey.nodes(manifest, &steps, volumes).await?.assign(manifest, steps) {
        Ok(steps) => steps,
        Err((index, obstacle)) => {
            let group = manifest.items.iter().filter(|item| item.group == manifest.items[index].group);
            obstacles.extend(group.map(|item| (item, obstacle.to_string())));
            Vec::new()
        }
    };
    for (position, step) in steps.iter().enumerate() {
        let item = &manifest.items[step.index];
        let is_same_place = |other: &&Step| other.destination == step.destination && other.node == step.node;
        let obstacle = match steps[..position].iter().find(is_same_place) {
            Some(other) => Some(format!("{} also goes to {}", manifest.items[other.index], step.destination)),
            None => survey.obstacle(item, step),
        };
        obstacles.extend(obstacle.map(|obstacle| (item, obstacle)));
    }
    if obstacles.is_empty() { Ok(steps) } else { Err(refusal(&obstacles)) }
}

fn refusal(obstacles: &[(&Item, String)]) -> Error {
    let (mut lines, mut flags) = (String::new(), Vec::new());
    for (item, obstacle) in obstacles {
        lines += &format!("\n  {}: {}", items::title(item), clean(obstacle));
        flags.push(format!("--exclude {item}"));
    }
    let flags = flags.join(" ");
    Error::Refused(format!(
        "nothing was changed, because some data cannot be restored:{lines}\nTo restore the rest, add {flags}"
    ))
}

fn describe(Archive { name, manifest, .. }: &Archive, steps: &[Step]) -> String {
    let age = ago(now(), manifest.created);
    let mut text = format!("{name} is intact. Its data of stack {} is {age} old:\n", manifest.stack);
    for Step { index, destination, node, .. } in steps {
        let item = &manifest.items[*index];
        let other = if destination.location() == item.location { String::new() } else { format!("{destination} on ") };
        text += &format!("    {}: {} to {other}{node}\n", items::title(item), Bytes(item.bytes));
    }
    text
}

/// Names the stack's data that the restore leaves as it is, and restored volumes that the stack would not see.
fn warn_of_differences(manifest: &Manifest, survey: &Survey, steps: &[Step]) {
    for (_, present) in survey.present.iter().filter(|(listed, _)| !listed.is_unwritten) {
        let replaces = |step: &Step| {
            let is_same_node = !present.is_per_node || step.node == present.node;
            match (&step.destination, &present.location) {
                (Destination::HostPath(outer), Location::HostPath(path)) => is_same_node && path.starts_with(outer),
                (destination, location) => is_same_node && destination.location() == *location,
            }
        };
        if !steps.iter().any(replaces) {
            notice::warn(&format!("{} is not restored, and keeps its present data", items::title(present)));
        }
    }
    for step in steps.iter().filter(|_| !survey.mounts.specs.is_empty()) {
        let mut mounted = survey.mounts.specs.values().flat_map(|spec| spec.task.volumes());
        // An apply finds a stored directory by its name.
        let is_found_later = |source: &Option<String>| source.is_some() && survey.deployed.is_empty();
        let Destination::Volume { name, project_source } = &step.destination else { continue };
        // The target is unknown for a `VOLUME` of the image.
        let may_be_mounted = |mount: &MountPoint| match (survey.mounts.specs.get(&mount.service), &mount.target) {
            (Some(spec), Some(target)) => spec.task.mounts.iter().any(|present| present.target() == target),
            (spec, _) => spec.is_some(),
        };
        let is_mounted = match name.is_of_replica() {
            true => manifest.items[step.index].mounts.iter().any(may_be_mounted),
            false => is_found_later(project_source) || mounted.any(|it| it.matches(name)),
        };
        if !is_mounted {
            notice::warn(&format!("no service of the stack mounts volume {name} now"));
        }
    }
}

/// With `.:/app`, the user's sources and Compose file are data of the stack.
fn warn_of_replaced_checkout(manifest: &Manifest, steps: &[Step]) {
    let Ok(current) = std::env::current_dir() else { return };
    for step in steps {
        if let Destination::HostPath(path) = &step.destination
            && current.starts_with(path)
        {
            notice::warn(&format!(
                "{} is your project's directory, so its sources and its Compose file return to that time too; \
                 `--exclude {}` leaves it as it is",
                path.display(),
                manifest.items[step.index]
            ));
        }
    }
}

/// The whole stack stops first, so that none of its services sees data from two moments.
async fn stop_and_import(
    mut archive: Archive,
    steps: &[Step],
    running: &[ServiceView],
    options: &ConnectOptions,
) -> Result<(), Error> {
    let (containers, client) = roster_client::containers(options).await?;
    let report = |view: &ServiceView| anstream::eprintln!("stopped {}", view.id);
    roster_client::stop::in_order(containers, client, running, None, report).await?;
    let mut volumes = roster_client::volumes(options).await?;
    for step in steps {
        let header = Part::Header(header(&archive.manifest, step));
        let (sender, mut receiver) = mpsc::channel(QUEUE);
        let parts = stream::iter([header]).chain(stream::poll_fn(move |context| receiver.poll_recv(context)));
        let import = volumes.replace(parts.map(|part| wire::ImportVolumeRequest { part: Some(part) }));
        let own = step.clone();
        let send = blocking(move || (archive.send(&own, chunks::writer(sender, CHUNK, Part::Data)), archive));
        let (sent, imported);
        ((sent, archive), imported) = tokio::join!(send, import);
        let Step { destination, node, .. } = step;
        let kept = match (sent, imported) {
            // If the node stops reading, its response gives the reason.
            (Ok(()) | Err(ArchiveError::Write(_)), Err(status)) => {
                return Err(Error::Refused(format!("cannot restore {destination}: {}", Error::from(status))));
            }
            (Err(error), _) => return Err(Error::Refused(format!("cannot read {} again: {error}", archive.name))),
            (Ok(()), Ok(response)) => response.into_inner().old_content,
        };
        let kept = kept.map(|kept| format!("; what it replaced is kept as {}", clean(&kept))).unwrap_or_default();
        write_out(&format!("restored {destination} on {node}{kept}\n"))?;
    }
    Ok(())
}

fn header(manifest: &Manifest, step: &Step) -> wire::ImportVolumeHeader {
    let is_per_node = manifest.items[step.index].is_per_node;
    let mut options = wire::RestoreOptions { stack: manifest.stack.to_string(), is_per_node, ..Default::default() };
    let mut header = wire::ImportVolumeHeader { node: Some(step.node.to_string()), ..Default::default() };
    match step.destination.clone() {
        Destination::Volume { name, project_source } => {
            (header.name, options.project_source) = (name.into(), project_source);
        }
        Destination::HostPath(path) => {
            (options.host_path, options.is_file) = (Some(path.display().to_string()), step.is_file);
        }
    }
    wire::ImportVolumeHeader { restore: Some(options), ..header }
}
