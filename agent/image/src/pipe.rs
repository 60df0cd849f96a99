//! Carries bytes from async code to a blocking reader, with bounded memory.
//!
//! If the sender is dropped without signalling the end, the reader gets an error, so that a truncated archive cannot
//! look complete.

use std::{io::Read, pin::pin};

use bytes::Bytes;
use futures::{Stream, StreamExt};
use roster_util::chunks;
use tokio::sync::mpsc;

use super::error::ImageError;

/// Number of buffered chunks. Their size depends on the source: 64 KiB for an upload.
const CHUNKS: usize = 4;

/// `Ok(None)` marks the end.
#[derive(Debug)]
pub(super) struct PipeWriter(mpsc::Sender<Result<Option<Bytes>, ImageError>>);

pub(super) fn pipe() -> (PipeWriter, impl Read) {
    let (sender, mut receiver) = mpsc::channel(CHUNKS);
    let next = move || Ok(receiver.blocking_recv().unwrap_or(Err(ImageError::Interrupted { source: None }))?);
    (PipeWriter(sender), chunks::reader(next))
}

impl PipeWriter {
    /// Sends a whole stream. Returns early if the reader is dropped, which reports its own error.
    pub(super) async fn send(self, stream: impl Stream<Item = Result<Bytes, ImageError>>) {
        let mut stream = pin!(stream);
        loop {
            let next = tokio::select! {
                next = stream.next() => next,
                () = self.0.closed() => return,
            };
            let is_last = !matches!(next, Some(Ok(_)));
            if self.0.send(next.transpose()).await.is_err() || is_last {
                return;
            }
        }
    }
}
