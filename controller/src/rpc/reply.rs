//! The responses of all services, and the state from which they are read.

use std::sync::Arc;

use roster_controller_core::state::ClusterState;
use roster_proto::call;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};
use tracing::Instrument;

use super::status::{not_read, retry_safe};
use crate::cluster::Cluster;

/// Messages buffered per stream until the caller reads them.
const STREAM_QUEUE: usize = 4;

pub(crate) type Reply<T> = Result<Response<T>, Status>;
pub(crate) type ReplyStream<T> = ReceiverStream<Result<T, Status>>;

/// A stream that `body` fills until it returns, the caller disconnects or the controller stops. An error ends the
/// stream.
pub(crate) fn stream<T, F>(
    shutdown: &CancellationToken,
    body: impl FnOnce(mpsc::Sender<Result<T, Status>>) -> F,
) -> Response<ReplyStream<T>>
where
    T: Send + 'static,
    F: Future<Output = Result<(), Status>> + Send + 'static,
{
    let (replies, stream) = mpsc::channel(STREAM_QUEUE);
    let body = body(replies.clone());
    let shutdown = shutdown.clone();
    let respond = async move {
        let end = tokio::select! {
            biased;
            end = body => end,
            () = replies.closed() => Ok(()),
            () = shutdown.cancelled() => Err(retry_safe("the controller is stopping: try again")),
        };
        if let Err(status) = end {
            // If this fails, the caller has already disconnected.
            let _gone = replies.send(Err(status)).await;
        }
    };
    tokio::spawn(respond.in_current_span());
    Response::new(ReceiverStream::new(stream))
}

/// The state to serve a read from: linearizable, unless the caller accepts a stale read.
pub(crate) async fn read<T>(cluster: &Cluster, request: &Request<T>) -> Result<Arc<ClusterState>, Status> {
    if is_stale(request)? { Ok(cluster.read()) } else { cluster.read_linearizable().await.map_err(not_read) }
}

pub(crate) fn is_stale<T>(request: &Request<T>) -> Result<bool, Status> {
    match request.metadata().get(call::CONSISTENCY) {
        None => Ok(false),
        Some(value) if value.as_bytes() == call::STALE.as_bytes() => Ok(true),
        Some(_) => Err(Status::invalid_argument(format!(
            "{} is either {} or not given at all",
            call::CONSISTENCY,
            call::STALE
        ))),
    }
}

/// Await this before trusting the end of a caller's stream.
///
/// tonic reports a stream that its sender reset as a clean end. But a call whose stream was reset is dropped at its
/// next await point, which this function provides.
pub(crate) async fn not_cancelled() {
    tokio::task::yield_now().await;
}
