//! Streams an image as an archive to other nodes or to the caller.

use std::{io, sync::Arc};

use bytes::Bytes;
use roster_agent_image::ImageStore;
use roster_proto::wire;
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
    let sent = tokio::task::spawn_blocking(move || saving.write(io::BufWriter::with_capacity(PIECE, Outlet(pieces))));
    match sent.await.unwrap_or_else(|error| Err(io::Error::other(error))) {
        // A broken pipe means that the caller has disconnected.
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(Failure::Unavailable(format!("cannot send the image: {error}")))
        }
        _ => Ok(()),
    }
}

struct Outlet(mpsc::Sender<Bytes>);

impl io::Write for Outlet {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let sent = self.0.blocking_send(Bytes::copy_from_slice(data));
        sent.map(|()| data.len()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
