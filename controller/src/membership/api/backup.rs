//! Online backup of the whole state at one version. A caller that accepts a stale read gets this controller's local
//! state, which is all that can be saved once quorum is lost.

use roster_proto::wire;
use roster_util::error::chain;
use roster_util::task::blocking;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::{ClusterApi, Reply, ReplyStream};
use crate::{
    membership::local::write_backup,
    rpc::reply::{is_stale, read},
};

const PIECE_BYTES: usize = 256 << 10;
/// Chunks buffered until the caller reads them.
const PIECES_AHEAD: usize = 4;

impl ClusterApi {
    pub(super) async fn back_up(&self, request: Request<wire::BackupRequest>) -> Reply<ReplyStream<wire::Piece>> {
        let is_stale = is_stale(&request)?;
        let (state, now) = (read(&self.cluster, &request).await?, self.cluster.now());
        let key = match self.vault.copy(&state).await {
            Ok(key) => key,
            // If too few controllers are left, a backup without secrets is better than no backup.
            Err(error) if is_stale => {
                tracing::error!(error = chain(&error), "the backup has no key to its secrets and configs");
                None
            }
            Err(error) => return Err(error.into()),
        };
        let mut rest = blocking(move || write_backup(&state, now, key.as_ref())).await;
        let (pieces, stream) = mpsc::channel(PIECES_AHEAD);
        let shutdown = self.shutdown.clone();
        tokio::spawn(async move {
            while !rest.is_empty() {
                let data = rest.split_to(rest.len().min(PIECE_BYTES));
                let piece = if shutdown.is_cancelled() {
                    Err(Status::unavailable("the controller is stopping: try again"))
                } else {
                    Ok(wire::Piece { data })
                };
                let over = piece.is_err();
                if pieces.send(piece).await.is_err() || over {
                    break;
                }
            }
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}
