//! Sends a snapshot in chunks over a separate connection, resuming at the offset that the peer already has.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use roster_controller_raft::{EncodedMachine, Message};
use roster_model::id::PeerId;
use roster_proto::wire::{self, raft_client::RaftClient};
use roster_util::error::chain;
use roster_util::task::blocking;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::{RESPONSE_TIMEOUT, Shared, Unreachable};

const PIECE_BYTES: usize = 256 << 10;
/// Chunks buffered for the network.
const PIECES_AHEAD: usize = 2;
/// The transfer is abandoned if the peer accepts no chunk for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout that allows the peer to verify, decode and persist the snapshot.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(120);
/// Attempts, each resuming the previous one, before the failure is reported to Raft.
const ATTEMPTS: usize = 20;
const RETRY_DELAY: Duration = Duration::from_millis(200);

#[derive(Debug, thiserror::Error)]
enum SendError {
    #[error(transparent)]
    Unreachable(#[from] Unreachable),
    #[error("{}", .0.message())]
    Refused(#[from] Status),
    #[error("the peer stopped accepting data")]
    Stalled,
}

/// Sends the snapshot, with retries, and reports the outcome to Raft.
pub(super) async fn send(shared: Arc<Shared>, message: Message, machine: Arc<EncodedMachine>) {
    let peer = PeerId(message.to);
    let stopping = shared.stopping.clone();
    let ok = stopping.run_until_cancelled(attempts(&shared, &message, machine)).await.unwrap_or(false);
    if let Some(store) = shared.store.get() {
        store.report_snapshot(peer, ok).await;
    }
}

async fn attempts(shared: &Shared, message: &Message, machine: Arc<EncodedMachine>) -> bool {
    let peer = PeerId(message.to);
    let encoded = blocking(move || {
        let bytes = machine.bytes();
        let crc = crc32fast::hash(&bytes);
        (bytes, crc)
    });
    let (bytes, crc) = encoded.await;
    let metadata = message.get_snapshot().get_metadata();
    let id = wire::SnapshotId {
        from: shared.me.id.0,
        index: metadata.index,
        term: metadata.term,
        length: bytes.len() as u64,
        crc,
    };
    for _ in 0..ATTEMPTS {
        match attempt(shared, peer, message, &id, &bytes).await {
            Ok(()) => {
                tracing::info!(%peer, index = id.index, bytes = id.length, "sent a snapshot");
                return true;
            }
            Err(error) => tracing::warn!(%peer, error = chain(&error), "a snapshot transfer was interrupted"),
        }
        if !shared.store.get().is_some_and(|store| store.leadership().borrow().is_self) {
            return false;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    false
}

async fn attempt(
    shared: &Shared,
    peer: PeerId,
    message: &Message,
    id: &wire::SnapshotId,
    bytes: &Bytes,
) -> Result<(), SendError> {
    let mut client = RaftClient::new(shared.dial_any(peer).await?);
    let mut request = tonic::Request::new(*id);
    request.set_timeout(RESPONSE_TIMEOUT);
    let from = client.snapshot_progress(request).await?.into_inner().offset.min(id.length);
    if from > 0 {
        tracing::info!(%peer, index = id.index, from, of = id.length, "resuming an interrupted snapshot transfer");
    }
    let (pieces, body) = mpsc::channel(PIECES_AHEAD);
    let message = roster_controller_raft::encode(message);
    let feed = async {
        let mut piece = wire::SnapshotPart { id: Some(*id), message: message.into(), offset: from, data: Bytes::new() };
        loop {
            let begin = usize::try_from(piece.offset).expect("within bytes that are in memory");
            let end = bytes.len().min(begin + PIECE_BYTES);
            piece.data = bytes.slice(begin..end);
            match pieces.send_timeout(piece, STALL_TIMEOUT).await {
                Ok(()) => {}
                Err(mpsc::error::SendTimeoutError::Timeout(_)) => return Err(SendError::Stalled),
                // The call has ended and returns the reason.
                Err(mpsc::error::SendTimeoutError::Closed(_)) => return Ok(()),
            }
            if end == bytes.len() {
                drop(pieces);
                return Ok(());
            }
            piece = wire::SnapshotPart { offset: end as u64, ..wire::SnapshotPart::default() };
        }
    };
    let call = async {
        let mut request = tonic::Request::new(ReceiverStream::new(body));
        request.set_timeout(INSTALL_TIMEOUT);
        Ok(client.snapshot(request).await.map(drop)?)
    };
    tokio::try_join!(feed, call).map(drop)
}
