//! Streams an image as an archive to other nodes or to the caller.

use std::{io, sync::Arc};

use bytes::Bytes;
use roster_agent_image::ImageStore;
use roster_proto::wire;
use roster_util::chunks;
use roster_util::task::blocking;
use tokio::sync::mpsc;

use crate::session::Failure;

/// Chunk size in bytes.
const PIECE: usize = 256 << 10;

pub(super) async fn send(
    images: &Arc<ImageStore>,
    save: wire::ImageSave,
    pieces: mpsc::Sender<Bytes>,
) -> Result<(), Failure> {
    let saving = images.saving(&save.reference, &save.base, &save.present, save.to_node).await?;
    write_archive(move || saving.write(chunks::writer(pieces, PIECE, |chunk| chunk))).await
}

/// Writes an image's archive to the caller, on a blocking thread.
pub(super) async fn write_archive(write: impl FnOnce() -> io::Result<()> + Send + 'static) -> Result<(), Failure> {
    match blocking(write).await {
        // A broken pipe means that the caller has disconnected.
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(Failure::Unavailable(format!("cannot send the image: {error}")))
        }
        _ => Ok(()),
    }
}
