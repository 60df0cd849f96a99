//! The service that other controllers call: the receiving end of their streams.

use std::{path::PathBuf, sync::Arc};

use bytes::Bytes;
use roster_controller_core::{
    protocol::{protocol_mismatch, speaks},
    state::ClusterState,
};
use roster_controller_raft::Store;
use roster_model::id::PeerId;
use roster_proto::wire::{self, raft_server::Raft};
use roster_util::task::blocking;
use tonic::{Request, Response, Status, Streaming};

use super::{Announced, Peers, RESPONSE_TIMEOUT, Shared, incoming::Partial};
use crate::{
    host::{examine::examine, key::KeyFiles},
    rpc::status::not_stepped,
};

/// The gRPC service.
#[derive(Clone, Debug)]
pub struct RaftService {
    peers: Peers,
    keys: KeyFiles,
    data_dir: PathBuf,
}

impl RaftService {
    pub(super) fn new(peers: Peers, keys: KeyFiles, data_dir: PathBuf) -> Self {
        Self { peers, keys, data_dir }
    }

    fn shared(&self) -> &Arc<Shared> {
        &self.peers.0
    }

    fn store(&self) -> Result<&Store<ClusterState>, Status> {
        self.shared().store.get().ok_or_else(|| Status::unavailable("the controller is starting: try again"))
    }

    /// The peer's name if it is known, otherwise its id.
    fn named(&self, peer: PeerId) -> String {
        let state = self.shared().store.get().map(Store::read);
        let known = state.as_ref().and_then(|state| state.controllers.get(&peer));
        known.map_or_else(|| peer.to_string(), |known| known.name.to_string())
    }

    /// Checks the hello's protocol version, cluster, recipient and sender.
    fn admit(&self, hello: &wire::RaftHello) -> Result<PeerId, Status> {
        let me = &self.shared().me;
        let refuse = |why: String| Err(Status::failed_precondition(why));
        let protocols = self.shared().protocols();
        if !speaks(&protocols, hello.protocol, hello.oldest_protocol) {
            let who = format!("controller {}", self.named(PeerId(hello.from)));
            return refuse(protocol_mismatch(&protocols, &who, &hello.release, hello.protocol, hello.oldest_protocol));
        }
        if hello.cluster != me.cluster {
            return refuse(format!("this controller belongs to cluster {}, not to {}", me.cluster, hello.cluster));
        }
        if hello.to != me.id.0 {
            return refuse(format!("this is controller {}, not {}", me.id, PeerId(hello.to)));
        }
        if hello.from == 0 || hello.from == hello.to {
            return Err(Status::invalid_argument(format!(
                "{} is not the id of another controller",
                PeerId(hello.from)
            )));
        }
        Ok(PeerId(hello.from))
    }
}

#[tonic::async_trait]
impl Raft for RaftService {
    async fn messages(
        &self,
        request: Request<Streaming<wire::RaftMessages>>,
    ) -> Result<Response<wire::RaftMessagesAck>, Status> {
        let mut frames = request.into_inner();
        let first = tokio::time::timeout(RESPONSE_TIMEOUT, frames.message()).await;
        let first = first.map_err(|_| Status::deadline_exceeded("timed out waiting for the hello"))??;
        let hello = first.and_then(|frame| frame.hello);
        let hello = hello.ok_or_else(|| Status::invalid_argument("the stream must begin with a hello"))?;
        let peer = self.admit(&hello)?;
        let store = self.store()?;
        let book = &self.shared().book;
        book.announce(peer, Announced { address: hello.address, release: hello.release, protocol: hello.protocol });
        tracing::debug!(%peer, "a controller connected");
        let receive = async {
            while let Some(frame) = frames.message().await? {
                book.heard(peer);
                if !frame.whereabouts.is_empty() {
                    self.shared().hear(peer, frame.whereabouts);
                }
                for message in frame.messages {
                    store.step(&message).await.map_err(not_stepped)?;
                }
            }
            Ok(Response::new(wire::RaftMessagesAck {}))
        };
        tokio::select! {
            ended = receive => ended,
            () = self.shared().stopping.cancelled() => Err(Status::unavailable("the controller is stopping")),
        }
    }

    async fn snapshot_progress(
        &self,
        request: Request<wire::SnapshotId>,
    ) -> Result<Response<wire::SnapshotProgressResponse>, Status> {
        let offset = self.shared().incoming.progress(request.get_ref())?;
        Ok(Response::new(wire::SnapshotProgressResponse { offset }))
    }

    async fn snapshot(
        &self,
        request: Request<Streaming<wire::SnapshotPart>>,
    ) -> Result<Response<wire::SnapshotAck>, Status> {
        let shared = self.shared();
        let Ok(_one) = shared.incoming.busy.try_lock() else {
            return Err(Status::aborted("another snapshot is being received: try again"));
        };
        let mut parts = request.into_inner();
        let mut part = parts.message().await?.ok_or_else(|| Status::invalid_argument("the stream is empty"))?;
        let id = part.id.take().ok_or_else(|| Status::invalid_argument("the stream must begin with an id"))?;
        let message = std::mem::take(&mut part.message);
        let opener = Arc::clone(shared);
        let mut partial = blocking(move || opener.incoming.open(&id)).await?;
        let mut next = Some(part);
        while let Some(part) = next {
            partial = append(partial, part.offset, part.data).await?;
            next = parts.message().await?;
        }
        if !partial.is_whole() {
            return Err(Status::aborted("the snapshot is incomplete: resume where it was interrupted"));
        }
        let data = blocking(move || partial.finish()).await?;
        self.store()?.receive_snapshot(&message, data).await.map_err(not_stepped)?;
        tracing::info!(index = id.index, bytes = id.length, "received a snapshot");
        Ok(Response::new(wire::SnapshotAck {}))
    }

    async fn examine(&self, _: Request<wire::ExamineRequest>) -> Result<Response<wire::HostState>, Status> {
        examine(self.data_dir.clone()).await.map(Response::new)
    }

    async fn files_key(
        &self,
        request: Request<wire::FilesKeyRequest>,
    ) -> Result<Response<wire::FilesKeyResponse>, Status> {
        let wire::FilesKeyRequest { id, key } = request.into_inner();
        let key = self.keys.exchange(&id, key.as_deref()).await?;
        Ok(Response::new(wire::FilesKeyResponse { key: key.map(|key| Bytes::copy_from_slice(key.bytes())) }))
    }
}

async fn append(mut partial: Partial, offset: u64, data: Bytes) -> Result<Partial, Status> {
    blocking(move || partial.append(offset, &data).map(|()| partial)).await.map_err(Status::from)
}
