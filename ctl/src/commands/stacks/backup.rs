//! `backup`: writes all data of a stack, as of one moment, to one archive.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, BufWriter, Write},
    path::{Path, PathBuf},
    time::Duration,
};

use bytes::Bytes;
use roster_backup::{Compression, Encoder, Error as ArchiveError, Image, Item, Location, Manifest, Writer};
use roster_client::{ConnectOptions, Volumes, now};
use roster_ctl_common::{
    error::{Error, Outcome},
    notice, service_list,
    text::clean,
    upload::CHUNK,
    volume_list,
};
use roster_model::{
    id::{StackName, VolumeName},
    report::ServiceView,
    spec::docker_api::Access,
    units::{self, HumanDuration},
};
use roster_proto::wire::{self, backup_data_request::Subject, backup_data_response::Part};
use roster_util::{chunks, task::start_blocking};
use tempfile::NamedTempFile;
use tokio::sync::mpsc;
use tonic::Streaming;

use crate::{
    cli::BackupStack,
    console::{interrupt::Interrupt, output_file},
    project::targets,
    volumes::backup_items,
};

/// Chunks between the connection and the thread that writes.
const QUEUE: usize = 8;

pub(crate) async fn run(args: BackupStack, options: &ConnectOptions) -> Result<Outcome, Error> {
    let path = output_file::output(args.output.clone().filter(|path| path != Path::new("-")))?;
    let stack = targets::stack_or_current(args.stack.as_deref())?;
    let stack = StackName::new(stack).map_err(|error| Error::Usage(error.to_string()))?;
    let mut interrupt = Interrupt::listen()?;
    match interrupt.or(back_up(&args, stack, path, options)).await {
        Some(result) => result.map(|()| Outcome::Done),
        None => {
            anstream::eprintln!("the backup was cancelled");
            Ok(Outcome::Detached)
        }
    }
}

async fn back_up(
    args: &BackupStack,
    stack: StackName,
    path: Option<PathBuf>,
    options: &ConnectOptions,
) -> Result<(), Error> {
    let shown = path.as_ref().map_or("standard output".to_owned(), |path| path.display().to_string());
    let failed = |error| Error::io(format!("cannot write {shown}"), error);
    let partial = path.as_deref().map(partial_file).transpose().map_err(failed)?;
    let mut volumes = roster_client::volumes(options).await?;
    let mut services = service_list::listed(&roster_client::control(options).await?, false).await?;
    services.retain(|view| view.id.stack == stack && view.one_off.is_none());
    let mut present = backup_items::list_by_node(&mut volumes, &stack).await?;
    if services.is_empty() {
        present.extend(backup_items::left_by_removal(&mut volumes, &stack).await?);
        if present.is_empty() {
            return Err(Error::NotFound(format!("there is no stack {stack}: `rctl services` lists them")));
        }
        notice::warn(&format!("stack {stack} is not deployed, so its bind mounts are unknown and not in the backup"));
    }
    let request = wire::BackupDataRequest {
        subject: Some(Subject::Stack(stack.to_string())),
        excluded: excluded_locations(&stack, &present, &args.excluded.exclude)?,
        max_pause_ms: args.max_pause.map(|pause| u64::try_from(pause.as_millis()).unwrap_or(u64::MAX)),
    };
    let (contents, stream) = begin(&mut volumes, request).await?;
    let items = contents.items.iter().map(backup_items::parse).collect::<Result<Vec<_>, _>>()?;
    if items.is_empty() {
        notice::warn(&format!("stack {stack} has no data to back up, so the archive is empty"));
    }
    warn_of_container_volumes(&mut volumes, &services, &items).await?;
    if let Some(path) = &path {
        warn_of_output_inside(path, &items);
        if path.extension().is_some_and(|extension| extension == "xz" || extension == "bz2") {
            notice::warn(&format!("{shown} is not compressed: for that, name it FILE.tar.gz or FILE.tar.zst"));
        }
    }
    if !args.quiet {
        for (item, copied) in items.iter().zip(&contents.items) {
            let others = copied.shared_with.join(", ");
            let sharing = if others.is_empty() { others } else { format!(", shared with {others}") };
            anstream::eprintln!(
                "{}: {} from {}{sharing}",
                backup_items::title(item),
                units::Bytes(item.bytes),
                item.node
            );
        }
    }
    let images =
        BTreeMap::from_iter(services.iter().map(|view| (view.id.name.clone(), Image::new(&view.spec.task.image))));
    let placements = BTreeMap::from_iter(services.into_iter().map(|view| (view.id.name, view.spec.placement)));
    let manifest =
        Manifest { format: Manifest::FORMAT, stack: stack.clone(), created: now(), items, placements, images };
    let output: Box<dyn Write + Send> = match &partial {
        Some(partial) => Box::new(partial.as_file().try_clone().map_err(failed)?),
        None => Box::new(io::stdout()),
    };
    let output =
        Encoder::new(output, path.as_deref().map_or(Compression::None, Compression::for_file)).map_err(failed)?;
    let (chunks, queue) = mpsc::channel(QUEUE);
    let written = start_blocking(move || write_archive(output, manifest, queue));
    // The writer stops if the stream fails, so the stream's error comes first.
    let forwarded = forward(stream, chunks).await;
    match (forwarded, written.await) {
        (Err(error), _) => return Err(error),
        (_, Err(ArchiveError::Write(error))) => return Err(failed(error)),
        (_, Err(error)) => return Err(Error::Refused(format!("cannot use the data that the cluster sent: {error}"))),
        (Ok(()), Ok(())) => {}
    }
    if let Some((partial, path)) = partial.zip(path) {
        complete(partial, &path).map_err(failed)?;
    }
    if !args.quiet {
        let paused = HumanDuration(Duration::from_millis(contents.paused_ms));
        anstream::eprintln!("saved stack {stack} to {shown}; its writers were frozen for {paused}");
    }
    Ok(())
}

/// A service with `x-docker-api: operate` may start plain containers, as JupyterHub does. Their volumes belong to no
/// stack and no user, and nothing records which service has created them.
async fn warn_of_container_volumes(
    client: &mut Volumes,
    services: &[ServiceView],
    items: &[Item],
) -> Result<(), Error> {
    let can_operate = |view: &&ServiceView| view.spec.docker_api().is_some_and(|grant| grant.access == Access::Operate);
    let Some(operator) = services.iter().find(can_operate) else { return Ok(()) };
    let is_saved = |name: &VolumeName| items.iter().any(|item| item.location == Location::Volume(name.clone()));
    let mut volumes = volume_list::listed(client, Vec::new(), false).await?;
    volumes.retain(|volume| {
        let has_no_owner = volume.is_recorded() && volume.stack.is_none() && volume.creator.is_none();
        has_no_owner && !volume.nodes.is_empty() && !is_saved(&volume.name)
    });
    if !volumes.is_empty() {
        notice::warn(&format!(
            "the backup lacks these volumes of no stack, which containers that {} has started may use: {}; \
             `rctl volume export NAME` saves one",
            operator.id,
            Vec::from_iter(volumes.iter().map(|volume| volume.name.as_str())).join(", ")
        ));
    }
    Ok(())
}

/// Fails if data that is not excluded cannot be copied.
fn excluded_locations(
    stack: &StackName,
    present: &[wire::DataItem],
    patterns: &[String],
) -> Result<Vec<wire::DataLocation>, Error> {
    let parsed = present.iter().map(backup_items::parse).collect::<Result<Vec<_>, _>>()?;
    let excluded = backup_items::excluded(stack, &parsed, patterns)?;
    let (mut obstacles, mut flags) = (String::new(), Vec::new());
    for (index, (found, item)) in present.iter().zip(&parsed).enumerate() {
        if let Some(obstacle) = found.obstacle.as_ref().filter(|_| !found.is_unwritten && !excluded.contains(&index)) {
            obstacles += &format!("\n  {}: {}", backup_items::title(item), clean(obstacle));
            flags.push(format!("--exclude {item}"));
        }
    }
    if !flags.is_empty() {
        return Err(Error::Refused(format!(
            "no backup was made, because it would lack some data of stack {stack}:{obstacles}\n\
             To save the rest, add {}",
            flags.join(" ")
        )));
    }
    Ok(excluded.into_iter().filter_map(|index| present[index].location.clone()).collect())
}

/// Returns once the nodes have copied the data. The stream continues with the items' archives.
pub(crate) async fn begin(
    volumes: &mut Volumes,
    request: wire::BackupDataRequest,
) -> Result<(wire::DataItems, Streaming<wire::BackupDataResponse>), Error> {
    let mut stream = volumes.backup_data(request).await?.into_inner();
    match stream.message().await?.and_then(|first| first.part) {
        Some(Part::Contents(contents)) => Ok((contents, stream)),
        _ => Err(Error::Refused("the controller's response does not list the data".to_owned())),
    }
}

/// Sends `None` at the end of each item, and once more if the stream has ended without an error.
async fn forward(
    mut stream: Streaming<wire::BackupDataResponse>,
    chunks: mpsc::Sender<Option<Bytes>>,
) -> Result<(), Error> {
    while let Some(message) = stream.message().await? {
        let chunk = match message.part {
            Some(Part::Data(data)) => Some(data),
            Some(Part::EndOfItem(_)) => None,
            Some(Part::Contents(_)) | None => continue,
        };
        if chunks.send(chunk).await.is_err() {
            // The writer reports why it has stopped.
            return Ok(());
        }
    }
    _ = chunks.send(None).await;
    Ok(())
}

fn write_archive(
    output: Encoder<impl Write>,
    manifest: Manifest,
    mut queue: mpsc::Receiver<Option<Bytes>>,
) -> Result<(), ArchiveError> {
    let count = manifest.items.len();
    let mut writer = Writer::new(BufWriter::with_capacity(CHUNK, output), manifest)?;
    for _ in 0..count {
        writer.add_item(chunks::reader(|| chunks::receive(&mut queue)))?;
    }
    if chunks::receive(&mut queue).map_err(ArchiveError::Read)?.is_some() {
        return Err(ArchiveError::Damaged("it has more items than it lists".to_owned()));
    }
    let output = writer.finish()?.into_inner().map_err(|error| ArchiveError::Write(error.into_error()))?;
    output.finish().map(drop).map_err(ArchiveError::Write)
}

/// A file beside `path` that only its owner can read, and that is deleted unless it is completed.
fn partial_file(path: &Path) -> io::Result<NamedTempFile> {
    let mut prefix = path.file_name().ok_or(io::ErrorKind::InvalidFilename)?.to_owned();
    prefix.push(".");
    tempfile::Builder::new().prefix(&prefix).suffix(".part").tempfile_in(directory(path))
}

/// The data must be on the disk before it replaces an earlier backup.
fn complete(partial: NamedTempFile, path: &Path) -> io::Result<()> {
    partial.as_file().sync_all()?;
    partial.persist(path)?;
    File::open(directory(path))?.sync_all()
}

fn directory(path: &Path) -> &Path {
    path.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."))
}

fn warn_of_output_inside(path: &Path, items: &[Item]) {
    let Ok(directory) = directory(path).canonicalize() else { return };
    let contains = |item: &&Item| matches!(&item.location, Location::HostPath(source) if directory.starts_with(source));
    if let Some(item) = items.iter().find(contains) {
        notice::warn(&format!(
            "{} is inside the bind mount {item}, so later backups may contain it; write it to another directory",
            path.display()
        ));
    }
}
