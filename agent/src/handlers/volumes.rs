//! Handles requests about this node's volumes, and checks which host paths exist.

use std::{
    ffi::OsStr,
    os::unix::ffi::{OsStrExt, OsStringExt},
    path::Path,
    sync::Arc,
    time::Duration,
};

use futures::StreamExt;
use roster_agent_containers::linux::{ImportMode, LinuxRuntime, Source};
use roster_agent_image::Archive;
use roster_project_files::identity;
use roster_proto::wire::{self, import_order::Mode, volume_answer::Answer, volume_request::Request};
use roster_util::{chunks, task::blocking};
use tokio::{runtime::Handle, sync::Semaphore};

use super::{
    HostHandlers,
    files::PART,
    project_files, volume_backups,
    volume_messages::{Answers, import_layout, output, volume_name, volume_names, wanted_volume},
    volume_moves, volume_restores, volume_snapshots,
};
use crate::session::Failure;

/// Number of volumes per part of a response.
const VOLUMES_PER_PART: usize = 1000;
/// The leader learns of the first write to an anonymous volume within this time.
const SCAN_INTERVAL: Duration = Duration::from_millis(100);

/// Limits concurrent path lookups. The leader checks paths periodically, and a hung file server must not consume one
/// thread after another.
static LOOKUPS: Semaphore = Semaphore::const_new(16);

pub(super) async fn answer(
    host: &HostHandlers,
    request: Request,
    archive: Archive,
    answers: Answers,
) -> Result<(), Failure> {
    let result = dispatch(host, request, archive, answers).await;
    host.runtime.volume_changes().send_replace(());
    result
}

async fn dispatch(host: &HostHandlers, request: Request, archive: Archive, answers: Answers) -> Result<(), Failure> {
    let runtime = &host.runtime;
    match request {
        Request::WatchWrites(order) => watch_writes(runtime, order, answers).await,
        Request::Receive(order) => volume_moves::receive(host, order, answers).await,
        Request::Send(order) => volume_moves::send(host, order, archive, answers).await,
        Request::Rename(order) => volume_moves::rename(host, order).await,
        Request::InspectContent(place) => volume_snapshots::inspect(runtime, place, answers).await,
        Request::LinkSnapshot(order) => volume_snapshots::link(runtime, order).await,
        Request::ArchiveVolume(order) => volume_backups::archive_volume(runtime, order).await,
        Request::InspectPath(order) => volume_backups::inspect_path(runtime, order, answers).await,
        Request::Restore(order) => volume_restores::execute(runtime.restores(), order, archive, answers).await,
        Request::HoldCopies(copies) => volume_backups::hold_copies(runtime, copies, archive, answers).await,
        Request::List(wire::VolumesHere { names, measure }) => {
            let found = runtime.volumes(volume_names(names)?, measure).await?;
            for volumes in found.chunks(VOLUMES_PER_PART) {
                let volumes = volumes.iter().cloned().map(Into::into).collect();
                // The caller may have disconnected.
                _ = answers.send(output(Answer::List(wire::NodeVolumes { volumes }))).await;
            }
            Ok(())
        }
        Request::Remove(wire::VolumeNames { names }) => {
            for name in volume_names(names)? {
                runtime.remove_volume(name).await?;
            }
            Ok(())
        }
        Request::Identify(wire::VolumeIdentities { volumes }) => {
            let mut first_error = Ok(());
            for (name, identity) in volumes {
                first_error = first_error.and(runtime.identify_volume(volume_name(name)?, identity.into()).await);
            }
            Ok(first_error?)
        }
        Request::Export(place) => {
            let out = chunks::writer(answers, PART, |data| output(Answer::Data(data)));
            Ok(runtime.export_volume(&wanted_volume(place)?, out).await?)
        }
        Request::Import(place) => {
            import(runtime, wire::ImportOrder { volume: Some(place), ..Default::default() }, archive, answers).await
        }
        Request::ImportOrder(order) => import(runtime, order, archive, answers).await,
        Request::ProjectFiles(request) => project_files::respond(host, request, answers).await,
        Request::CheckFiles(wire::CheckFilesRequest { volume, files }) => {
            let (volume, runtime) = (volume_name(volume)?, Arc::clone(runtime));
            let files =
                files.into_iter().map(|file| (OsStr::from_bytes(&file.path).into(), file.fingerprint)).collect();
            let conflicts = blocking(move || runtime.file_conflicts(&volume, files)).await?;
            let paths = conflicts.into_iter().map(|path| path.into_os_string().into_vec().into()).collect();
            // The caller may have disconnected.
            _ = answers.send(output(Answer::Conflicts(wire::FileConflicts { paths }))).await;
            Ok(())
        }
        Request::Missing(wire::PathList { paths }) => {
            let busy = |_| Failure::Unavailable("earlier path lookups are still waiting for a file system".to_owned());
            let (permit, runtime) = (LOOKUPS.try_acquire().map_err(busy)?, Arc::clone(runtime));
            let lists = blocking(move || {
                let _permit = permit;
                inspect(&runtime, paths)
            })
            .await;
            for list in lists {
                _ = answers.send(output(list)).await;
            }
            Ok(())
        }
    }
}

async fn watch_writes(runtime: &LinuxRuntime, order: wire::WatchWrites, answers: Answers) -> Result<(), Failure> {
    let directories = volume_names(order.project_directories)?;
    let (mut scanner, mut reported) =
        (runtime.write_scanner(order.prefixes).with_project_directories(directories), None);
    let mut changes = runtime.volume_changes().subscribe();
    loop {
        let scanned;
        (scanned, scanner) = blocking(move || (scanner.scan(), scanner)).await;
        let volumes = scanned?;
        let are_all_written = volumes.values().all(|is_written| *is_written);
        if reported.as_ref() != Some(&volumes) {
            reported = Some(volumes.clone());
            // If the leader has gone, this future is dropped.
            _ = answers.send(output(Answer::Written(wire::WrittenVolumes { volumes }))).await;
        }
        tokio::time::sleep(SCAN_INTERVAL).await;
        if are_all_written {
            changes.changed().await.expect("the runtime holds the sender");
        }
    }
}

async fn import(
    runtime: &LinuxRuntime,
    order: wire::ImportOrder,
    mut archive: Archive,
    answers: Answers,
) -> Result<(), Failure> {
    let layout = import_layout(order.layout());
    let mode = match order.mode() {
        Mode::Add => ImportMode::Add { mounted_by: order.mounted_by },
        Mode::Force => ImportMode::Force,
        Mode::Replace => ImportMode::Replace,
    };
    let (volume, handle) = (wanted_volume(order.volume.unwrap_or_default())?, Handle::current());
    let incoming = chunks::reader(move || handle.block_on(archive.next()).transpose());
    let old_content = runtime.import_volume(&volume, mode, layout, incoming).await?;
    if let Some(name) = old_content {
        // The caller may have disconnected.
        _ = answers.send(output(Answer::OldContent(name))).await;
    }
    Ok(())
}

fn inspect(runtime: &LinuxRuntime, paths: Vec<String>) -> [Answer; 6] {
    let found: Vec<_> = paths.into_iter().map(|path| (runtime.inspect_source(Path::new(&path)), path)).collect();
    let those = |wanted: fn(Option<Source>) -> bool| wire::PathList {
        paths: found.iter().filter(|(source, _)| wanted(*source)).map(|(_, path)| path.clone()).collect(),
    };
    let identities = found.iter().filter_map(|(source, path)| {
        Some((path.clone(), identity::read(Path::new(path), source.as_ref()?.is_on_file_server)?))
    });
    [
        Answer::Missing(those(|source| source.is_none())),
        Answer::Identities(wire::FileIdentities { paths: identities.collect() }),
        Answer::Empty(those(|source| source.is_some_and(|source| source.is_empty))),
        Answer::Created(those(|source| source.is_some_and(|source| source.is_created))),
        Answer::ParentsOfCreated(those(|source| source.is_some_and(|source| source.is_parent_of_created))),
        Answer::MountedWritable(those(|source| {
            source.is_some_and(|source| source.was_mounted_writable && !source.is_empty)
        })),
    ]
}
