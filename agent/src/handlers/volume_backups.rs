//! What a node does for a backup, beyond a snapshot and an export.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use futures::StreamExt;
use roster_agent_containers::linux::{HeldCopies, HostPath, LinuxRuntime};
use roster_agent_image::Archive;
use roster_proto::wire::{self, host_path_content::Kind, volume_answer::Answer};
use roster_util::task::{blocking, start_blocking};

use super::volume_messages::{Answers, identified_volume, output, volume_name, volume_names};
use crate::session::Failure;

/// Removes the copies when its request is cancelled.
struct Hold {
    runtime: Arc<LinuxRuntime>,
    copies: Option<HeldCopies>,
}

impl Hold {
    /// The removal also runs if the result is dropped.
    fn release(&mut self) -> Option<impl Future<Output = ()> + use<>> {
        drop(self.copies.take()?);
        let runtime = Arc::clone(&self.runtime);
        Some(start_blocking(move || runtime.remove_backup_copies()))
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        drop(self.release());
    }
}

pub(super) async fn hold_copies(
    runtime: &Arc<LinuxRuntime>,
    copies: wire::VolumeNames,
    mut upload: Archive,
    answers: Answers,
) -> Result<(), Failure> {
    let held = runtime.hold_backup_copies(&volume_names(copies.names)?);
    let mut hold = Hold { runtime: Arc::clone(runtime), copies: Some(held) };
    // If the leader has gone, this future is dropped.
    _ = answers.send(output(Answer::Progress(wire::SendProgress::default()))).await;
    if let Some(Err(error)) = upload.next().await {
        return Err(Failure::Unavailable(format!("the leader's request ended: {error}")));
    }
    if let Some(removal) = hold.release() {
        removal.await;
    }
    Ok(())
}

pub(super) async fn archive_volume(runtime: &LinuxRuntime, order: wire::ArchiveVolume) -> Result<(), Failure> {
    let (name, identity) = identified_volume(order.volume.unwrap_or_default())?;
    let copy = volume_name(order.copy)?;
    let moves = runtime.volume_moves();
    Ok(blocking(move || moves.archive_for_backup(&name, identity, &copy, order.bytes)).await?)
}

pub(super) async fn inspect_path(
    runtime: &Arc<LinuxRuntime>,
    wire::InspectHostPath { path, measure }: wire::InspectHostPath,
    answers: Answers,
) -> Result<(), Failure> {
    let runtime = Arc::clone(runtime);
    let content = blocking(move || {
        let (kind, resolved) = match runtime.resolve_host_path(Path::new(&path))? {
            HostPath::Missing => (Kind::Missing, None),
            HostPath::Directory(resolved) => (Kind::Directory, Some(resolved)),
            HostPath::File(resolved) => (Kind::File, Some(resolved)),
            HostPath::Special => (Kind::Special, None),
        };
        let resolved_path = resolved.as_ref().map(|path| path.display().to_string()).unwrap_or_default();
        let bytes = resolved.filter(|_| measure).map_or(Ok(0), |resolved| roster_sync::disk_usage(&resolved))?;
        Ok::<_, Failure>(wire::HostPathContent { kind: kind.into(), bytes, resolved_path })
    });
    // The leader may have gone.
    _ = answers.send(output(Answer::PathContent(content.await?))).await;
    Ok(())
}

/// The path after resolving symlinks, and whether it is a regular file.
pub(super) async fn copied_path(runtime: &Arc<LinuxRuntime>, path: String) -> Result<(PathBuf, bool), Failure> {
    let runtime = Arc::clone(runtime);
    blocking(move || match runtime.resolve_host_path(Path::new(&path))? {
        HostPath::Directory(resolved) => Ok((resolved, false)),
        HostPath::File(resolved) => Ok((resolved, true)),
        HostPath::Missing | HostPath::Special => Err(Failure::Unavailable(format!("{path} has vanished"))),
    })
    .await
}
