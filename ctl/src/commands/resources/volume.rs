//! `volume ls|inspect|create|rm|prune|move|snapshot|revert|adopt|export|import`.

mod list;
pub(crate) mod moves;
pub(crate) mod revert;
mod stack_archive;

use std::collections::BTreeMap;

use bytes::Bytes;
use roster_client::{ConnectOptions, Volumes, all, now};
use roster_ctl_common::{
    error::{Error, Outcome},
    notice,
    output::write_out,
    upload::{open, pieces},
    volume_list::listed,
};
use roster_model::{
    collect::CollectBTree,
    id::VolumeName,
    report::{ServiceView, VolumeView},
    spec::FileSystem,
    target_name::TargetName,
};
use roster_proto::wire::{self, backup_data_request::Subject};
use roster_views::volume::VolumeDocument;

use crate::{
    cli::{
        Confirm, CreateVolume, ExportVolume, ImportVolume, MoveVolume, RemoveVolumes, RevertVolume, SnapshotVolume,
        Volume, Waiting,
    },
    commands::stacks::backup,
    console::{confirmation::confirm_prune, listing::print_shaped, output_file},
    project::ownership,
    render::volumes,
    volumes::{
        restore_progress,
        volume_removal::{note_remaining_snapshots, prunable_snapshots, remove, without_project_data},
        volume_revert,
    },
};

pub(crate) async fn run(args: Volume, connect_options: &ConnectOptions) -> Result<Outcome, Error> {
    if let Some(name) = volume_names(&args).iter().find(|name| matches!(TargetName::parse(name), TargetName::Stack(_)))
    {
        return Err(Error::Usage(format!("{name} is a whole stack: name a volume from `rctl volume ls`")));
    }
    let mut client = roster_client::volumes(connect_options).await?;
    match args {
        Volume::Ls(listing) => list::print(&listing, listed(&mut client, Vec::new(), false).await?)?,
        Volume::Inspect { name, output, shape } => {
            let found = listed(&mut client, vec![name.clone()], true).await?;
            let [volume] = &found[..] else {
                return Err(Error::NotFound(format!("there is no volume {name}: `rctl volume ls` lists them")));
            };
            let document = VolumeDocument::from(volume);
            if shape.format.is_some() {
                let value = serde_json::to_value(&document).expect("views are plain data");
                print_shaped(&shape, &[value])?;
            } else if let Some(text) = output.output.document(&document) {
                write_out(&text)?;
            } else {
                let all = listed(&mut client, Vec::new(), false).await?;
                write_out(&(volumes::details(volume, now()) + &volumes::snapshot_lines(&volume.name, &all, now())))?;
            }
        }
        Volume::Create(args) => create(args, &mut client).await?,
        Volume::Rm(RemoveVolumes { names, force }) => {
            remove(&mut client, names.clone(), force).await?;
            if force {
                volume_revert::note_completed_jobs(&mut client, connect_options, names).await?;
            }
        }
        Volume::Prune { all, sure } => {
            let sure = Confirm { yes: sure.force || connect_options.assume_yes };
            prune(&mut client, all, &sure, connect_options).await?
        }
        Volume::Export(args) => export(args, &mut client, connect_options).await?,
        Volume::Move(args) => return moves::run(args, &mut client, connect_options).await,
        Volume::Snapshot(args) => snapshot(args, &mut client).await?,
        Volume::Revert(args) => return revert::run(args, &mut client, connect_options).await,
        Volume::Adopt { names, node } => revert::adopt(&mut client, &names, &node).await?,
        Volume::Import(args) => {
            let replaced = Vec::from_iter(args.replace.then(|| args.name.clone()));
            let restore = import(args, &mut client).await?;
            volume_revert::note_completed_jobs(&mut client, connect_options, replaced).await?;
            if let Some(status) = restore {
                return restore_progress::await_services(&status, Waiting::default(), connect_options).await;
            }
        }
    }
    Ok(Outcome::Done)
}

fn volume_names(args: &Volume) -> &[String] {
    match args {
        Volume::Ls(_) | Volume::Prune { .. } => &[],
        Volume::Rm(RemoveVolumes { names, .. })
        | Volume::Revert(RevertVolume { names, .. })
        | Volume::Adopt { names, .. } => names,
        Volume::Inspect { name, .. }
        | Volume::Create(CreateVolume { name, .. })
        | Volume::Export(ExportVolume { name, .. })
        | Volume::Import(ImportVolume { name, .. })
        | Volume::Move(MoveVolume { name, .. })
        | Volume::Snapshot(SnapshotVolume { volume: name, .. }) => std::slice::from_ref(name),
    }
}

async fn prune(client: &mut Volumes, all: bool, sure: &Confirm, options: &ConnectOptions) -> Result<(), Error> {
    let listing = listed(client, Vec::new(), false).await?;
    let mut unused = listing.clone();
    unused.retain(|volume| {
        volume.is_prunable(all) || all && volume.services.is_empty() && volume.may_have_project_data()
    });
    let names =
        |volumes: &[VolumeView]| -> Vec<String> { volumes.iter().map(|volume| volume.name.to_string()).collect() };
    let with_snapshots = |volumes: &[VolumeView]| {
        let snapshots = if all { prunable_snapshots(&listing, volumes) } else { Vec::new() };
        [names(volumes), snapshots].concat()
    };
    let unused = without_project_data(client, unused).await?;
    let announced = with_snapshots(&unused);
    if announced.is_empty() {
        write_out("no unused volumes\n")?;
    } else {
        let selected = wire::StackOwnersRequest { volumes: announced.clone(), ..Default::default() };
        ownership::check_prune(&roster_client::control(options).await?, selected, sure.yes, options).await?;
        confirm_prune(sure, &format!("This removes {} with all data.", announced.join(", ")))?;
        // A container may have run while the question was open.
        let unused = without_project_data(client, unused).await?;
        remove(client, with_snapshots(&unused), false).await?;
    }
    if all {
        note_remaining_snapshots(&listing);
    }
    Ok(())
}

/// A volume that a running service can write to is exported from a temporary snapshot, or not at all.
async fn export(args: ExportVolume, client: &mut Volumes, options: &ConnectOptions) -> Result<(), Error> {
    let (ExportVolume { name, node, .. }, output) = (&args, output_file::output(args.output.clone())?);
    let request = wire::ExportVolumeRequest { name: name.clone(), node: node.clone() };
    let Some(writer) = running_writer(client, options, name).await? else {
        return output_file::save(client.export(request).await?.into_inner(), |piece| piece.data, output).await;
    };
    let snapshot = wire::BackupDataRequest { subject: Some(Subject::Volume(request)), ..Default::default() };
    let (_, stream) = backup::begin(client, snapshot).await.map_err(|error| {
        Error::Refused(format!(
            "{name} was not exported, because {writer} may be writing to it, and no snapshot could be taken: {error}\n\
             Run `rctl stop {writer}` first"
        ))
    })?;
    let data = |piece: wire::BackupDataResponse| match piece.part {
        Some(wire::backup_data_response::Part::Data(data)) => data,
        _ => Bytes::new(),
    };
    output_file::save(stream, data, output).await
}

/// The name of a service or plain container that may be writing to the volume.
async fn running_writer(client: &mut Volumes, options: &ConnectOptions, name: &str) -> Result<Option<String>, Error> {
    let Some(volume) = listed(client, vec![name.to_owned()], false).await?.pop() else { return Ok(None) };
    let control = roster_client::control(options).await?;
    let request = wire::ListServicesRequest { filter: None, containers: true };
    let services: Vec<ServiceView> = all(roster_client::services(&control, request).await?.services)?;
    let may_write = |view: &&ServiceView| {
        let is_writable = volume.name.is_of_replica()
            || view.spec.task.writable_volumes().any(|mounted| mounted.matches(&volume.name));
        // Until a service has converged, a task with another spec may be running.
        !view.converged || is_writable && view.wanted > view.finished
    };
    let mut users = services.iter().filter(|view| volume.services.contains(&view.id));
    Ok(users.find(may_write).map(|view| view.name().to_string()))
}

async fn snapshot(
    SnapshotVolume { volume, label, max_pause }: SnapshotVolume,
    client: &mut Volumes,
) -> Result<(), Error> {
    let max_pause_ms = max_pause.map(|pause| u64::try_from(pause.as_millis()).unwrap_or(u64::MAX));
    let request = wire::SnapshotRequest { volume: volume.clone(), label, max_pause_ms, ..Default::default() };
    let taken = client.snapshot(request).await?.into_inner();
    anstream::eprintln!("{}", volumes::snapshot(&taken));
    match taken.snapshots.get(&volume) {
        Some(name) => write_out(&format!("{name}\n")),
        None => Err(Error::Refused(format!("the controller's response has no snapshot of {volume}"))),
    }
}

async fn create(args: CreateVolume, client: &mut Volumes) -> Result<(), Error> {
    let CreateVolume { name, options, labels } = args;
    let mut file_system = FileSystem::default();
    for (key, value) in &options {
        let field = match key.as_str() {
            "type" => &mut file_system.kind,
            "o" => &mut file_system.options,
            "device" => &mut file_system.device,
            _ => return Err(Error::Usage(format!("--opt {key}: the driver supports only type, o and device"))),
        };
        value.clone_into(field);
    }
    if !options.is_empty() && (file_system.kind.is_empty() || file_system.device.is_empty()) {
        return Err(Error::Usage("--opt: both type and device are needed, as in type=nfs and device=:/srv".to_owned()));
    }
    let file_system = (!options.is_empty()).then(|| file_system.into());
    let labels: BTreeMap<String, String> = labels.into_iter().collect_map();
    let spec = wire::VolumeSpec { file_system, labels, ..Default::default() };
    client.create(wire::CreateVolumeRequest { name: name.clone(), spec: Some(spec) }).await?;
    write_out(&format!("{name}\n"))
}

/// Returns the outcome of the restore that has replaced the volume's data, if any.
async fn import(args: ImportVolume, client: &mut Volumes) -> Result<Option<wire::RestoreStatus>, Error> {
    use wire::import_volume_request::Part;
    let ImportVolume { name, file, node, force, replace } = args;
    // Validate the name before opening the archive or waiting for stdin.
    VolumeName::new(name.as_str()).map_err(|error| Error::Usage(error.to_string()))?;
    let archive = stack_archive::refuse(open(&file).await?, &file).await?;
    let message = |part| wire::ImportVolumeRequest { part: Some(part) };
    let header = wire::ImportVolumeHeader { name: name.clone(), node, force, restore: None, restarts_users: true };
    let header = message(Part::Header(header));
    let (parts, failure) = pieces(archive, header, move |data| message(Part::Data(data)));
    let answer = match replace {
        true => client.replace(parts).await,
        false => client.import(parts).await,
    };
    // A read error matters more than the controller's complaint about the truncated archive.
    if let Ok(error) = failure.await {
        return Err(Error::io(format!("cannot read {}", file.display()), error));
    }
    let wire::ImportVolumeResponse { node, old_content, restore } = answer?.into_inner();
    if let Some(old) = &old_content {
        notice::note(&format!("`rctl volume revert {old}` undoes the import"));
    }
    write_out(&match old_content {
        Some(old) => {
            format!("replaced the files of {name} on {node}; only that node has the old ones, as volume {old}\n")
        }
        None => format!("imported the files into {name} on {node}\n"),
    })?;
    Ok(restore)
}
