//! Forwards a client's archive to a node.

use std::{pin::pin, sync::Arc};

use bytes::Bytes;
use futures::{Stream, TryStreamExt};
use roster_model::id::NodeId;
use roster_proto::wire::{self, volume_answer::Answer, volume_request::Request};
use tonic::Status;

use crate::{
    nodes::broker::{Broker, Part},
    rpc::reply::not_cancelled,
    volumes::survey::request,
};

/// Maximum chunk size when forwarding an archive.
const CHUNK: usize = 256 * 1024;
/// A tar archive without entries.
pub(super) const EMPTY_ARCHIVE: &[u8] = &[0; 1024];

/// Returns the name of the old content, if the node has replaced any.
pub(super) async fn send(
    broker: &Arc<Broker>,
    node: &NodeId,
    order: Request,
    archive: impl Stream<Item = Result<Bytes, Status>>,
) -> Result<Option<String>, Status> {
    let (mut answer, upload) = broker.request_with_upload(node, request(order)).await?;
    let sent = async {
        let mut archive = pin!(archive);
        while let Some(mut data) = archive.try_next().await? {
            while !data.is_empty() {
                let piece: Bytes = data.split_to(data.len().min(CHUNK));
                // The node refused the data; its response gives the reason.
                if upload.send(piece).await.is_err() {
                    return Ok(());
                }
            }
        }
        not_cancelled().await;
        let _refused = upload.finish().await;
        Ok::<_, Status>(())
    };
    let answered = async {
        let mut old_content = None;
        while let Some(part) = answer.next().await {
            if let Part::Volume(wire::VolumeAnswer { answer: Some(Answer::OldContent(name)) }) = part? {
                old_content = Some(name);
            }
        }
        Ok(old_content)
    };
    // If the caller aborts, both futures are cancelled; dropping them notifies the agent.
    let ((), old_content) = futures::try_join!(sent, answered)?;
    Ok(old_content)
}
