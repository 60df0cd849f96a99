//! Direct queries to another controller, for when there is no leader to ask.

use std::time::Duration;

use bytes::Bytes;
use roster_model::id::PeerId;
use roster_proto::{
    call,
    wire::{self, cluster_client::ClusterClient, raft_client::RaftClient},
};
use tonic::metadata::MetadataValue;

use super::Peers;
use crate::rpc::forward::ROOT;

/// A healthy controller responds immediately.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

impl Peers {
    /// The peer's view of the cluster status; `None` if it does not respond.
    pub(crate) async fn ask(&self, peer: PeerId) -> Option<wire::ClusterStatus> {
        let answer = async {
            let channel = self.connect(peer).await.ok()?;
            let mut request = tonic::Request::new(wire::ClusterStatusRequest {});
            request.metadata_mut().insert(call::FORWARDED_FOR, MetadataValue::from_static(ROOT));
            request.metadata_mut().insert(call::CONSISTENCY, MetadataValue::from_static(call::STALE));
            let answer = ClusterClient::new(channel).status(request).await;
            answer.inspect_err(|_| self.disconnect(peer)).ok().map(tonic::Response::into_inner)
        };
        tokio::time::timeout(RESPONSE_TIMEOUT, answer).await.ok().flatten()
    }

    /// Sends the peer the key in `brought`, if any, and returns its copy of the encryption key for secrets and configs.
    /// `None` if it has none or does not respond.
    pub(crate) async fn files_key(&self, peer: PeerId, id: &str, brought: Option<&[u8]>) -> Option<Bytes> {
        let answer = async {
            let channel = self.connect(peer).await.ok()?;
            let request = wire::FilesKeyRequest { id: id.to_owned(), key: brought.map(Bytes::copy_from_slice) };
            let answer = RaftClient::new(channel).files_key(request).await;
            answer.inspect_err(|_| self.disconnect(peer)).ok()?.into_inner().key
        };
        tokio::time::timeout(RESPONSE_TIMEOUT, answer).await.ok().flatten()
    }
}
