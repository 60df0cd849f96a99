//! Commits a container to an image: sends its writable layer as an archive for the nodes that are to store it.
//!
//! Guarantees: a container that is paused for the commit is resumed afterwards, even if the caller has disconnected.

use std::sync::Arc;

use roster_agent_containers::{Runtime, RuntimeError, linux::LinuxRuntime};
use roster_agent_image::{Image, ImageError, ImageStore, Staged, Wanted, layers::Layers};
use roster_model::id::TaskId;
use roster_proto::wire;
use roster_shim::clock;
use roster_util::error::Chain;
use roster_util::task::blocking;
use tokio::sync::mpsc;

use super::files::{WALKS, writer};
use crate::session::Failure;

pub(super) async fn commit(
    runtime: &Arc<LinuxRuntime>,
    images: &Arc<ImageStore>,
    asked: wire::CommitContainer,
    answers: mpsc::Sender<wire::ContainerAnswer>,
) -> Result<(), Failure> {
    let task = TaskId::new(asked.task.as_str()).map_err(|error| Failure::Invalid(error.to_string()))?;
    images.validate_name(&asked.image)?;
    let unusable = |error: RuntimeError| Failure::Unavailable(error.to_string());
    if let Some(other) = runtime.foreign(&task).map_err(unusable)? {
        let text = format!("another runtime ({other}) created the container, and only that runtime knows its changes");
        return Err(Failure::Precondition(text));
    }
    let layers = runtime.layers(&task).map_err(|error| Failure::NotFound(error.to_string()))?;
    // The first layer is the container's own, and the last holds Roster's mount points.
    let below = layers.get(1..layers.len().saturating_sub(1)).unwrap_or_default();
    let base = images.under(&asked.base, below).await?;
    let wanted = Wanted {
        name: asked.image,
        message: asked.message,
        author: asked.author,
        created: clock::now().to_string(),
        changes: asked.changes,
    };
    let (runtime, images, name) = (runtime.clone(), images.clone(), asked.task);
    let running = asked.running;
    // Spawn, so that this runs to completion even if the caller is cancelled.
    let staged = tokio::spawn(async move {
        let _permit = WALKS.acquire().await.map_err(|error| Failure::Unavailable(error.to_string()))?;
        let paused = !running && !runtime.is_frozen(&task);
        if paused {
            runtime.freeze(&task).await.map_err(unusable)?;
        }
        let staged = stage(images, base, wanted, layers).await;
        if paused {
            runtime.thaw(&task).await.map_err(unusable)?;
        }
        staged
    });
    let staged = staged
        .await
        .map_err(|error| Failure::Unavailable(format!("reading the container's files failed: {error}")))??;
    super::save::write_archive(move || staged.send(writer(name, answers))).await
}

async fn stage(
    images: Arc<ImageStore>,
    base: Image,
    wanted: Wanted,
    layers: Vec<std::path::PathBuf>,
) -> Result<Staged, Failure> {
    blocking(move || {
        let layers = Layers::open(&layers)
            .map_err(|error| Failure::Unavailable(format!("cannot open the container's files: {}", Chain(&error))))?;
        let staged: Result<Staged, ImageError> = images.stage(&base, &wanted, |out| layers.upper(out).map(drop));
        staged.map_err(Failure::from)
    })
    .await
}
