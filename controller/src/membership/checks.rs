//! The controller's part in `rctl cluster check`: it asks the daemons, and leaves the diagnosis to the client.

use std::{
    path::PathBuf,
    sync::Arc,
    time::{Duration, SystemTime},
};

use futures::future::{join, join_all};
use roster_model::{
    collect::CollectBTree,
    id::{NodeId, PeerId},
    time::Timestamp,
};
use roster_proto::wire::{self, checks_server::Checks, examination, raft_client::RaftClient, request};
use tonic::{Request, Response, Status};

use crate::{
    cluster::Cluster,
    host::examine::examine,
    nodes::broker::{Broker, Part},
    peers::Peers,
    rpc::{reply::Reply, status::invalid_id},
};

/// A daemon that hangs must not hold up the report about the others.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The gRPC service.
#[derive(Clone, Debug)]
pub(crate) struct ChecksApi {
    pub(crate) cluster: Cluster,
    pub(crate) broker: Arc<Broker>,
    /// `None`: no cluster was ever initialised on this controller.
    pub(crate) peers: Option<Peers>,
    pub(crate) data_dir: PathBuf,
}

#[tonic::async_trait]
impl Checks for ChecksApi {
    async fn examine(&self, _: Request<wire::ExamineRequest>) -> Reply<wire::ExamineResponse> {
        let state = self.cluster.read();
        let mut controllers: Vec<_> = state.controllers.values().map(|it| (it.name.to_string(), it.id)).collect();
        if controllers.is_empty() {
            let host = nix::unistd::gethostname().map_err(|error| Status::internal(error.to_string()))?;
            controllers.push((NodeId::of_host(&host.to_string_lossy()).to_string(), self.cluster.me()));
        }
        let controllers = controllers.into_iter().map(async |(name, id)| (name, timed(self.controller(id)).await));
        let nodes: Vec<NodeId> = state.nodes.keys().filter(|node| state.node_is_ready(node)).cloned().collect();
        let nodes = nodes.into_iter().map(async |node| (node.to_string(), timed(self.node(&node)).await));
        let (controllers, nodes) = join(join_all(controllers), join_all(nodes)).await;
        let (controllers, nodes) = (controllers.into_iter().collect_map(), nodes.into_iter().collect_map());
        Ok(Response::new(wire::ExamineResponse { controllers, nodes }))
    }

    async fn make_probe_image(&self, request: Request<wire::ProbeImageRequest>) -> Reply<wire::ProbeImageResponse> {
        let wire::ProbeImageRequest { node, name } = request.into_inner();
        self.make_image(node, request::Request::ProbeImage(name)).await
    }

    async fn make_generator_image(&self, request: Request<wire::ProbeImageRequest>) -> Reply<wire::ProbeImageResponse> {
        let wire::ProbeImageRequest { node, name } = request.into_inner();
        self.make_image(node, request::Request::GeneratorImage(name)).await
    }
}

impl ChecksApi {
    async fn make_image(&self, node: String, request: request::Request) -> Reply<wire::ProbeImageResponse> {
        let node = NodeId::new(node).map_err(invalid_id)?;
        let image = self.broker.request(&node, request).await?.images().await?.pop();
        let image = image.ok_or_else(|| Status::internal(format!("node {node} reported no image")))?;
        Ok(Response::new(wire::ProbeImageResponse { id: image.id }))
    }

    async fn controller(&self, id: PeerId) -> Result<wire::HostState, Status> {
        let Some(peers) = self.peers.as_ref().filter(|_| id != self.cluster.me()) else {
            return examine(self.data_dir.clone()).await;
        };
        let channel = peers.connect(id).await.map_err(|error| Status::unavailable(error.to_string()))?;
        match RaftClient::new(channel).examine(wire::ExamineRequest {}).await {
            Ok(response) => Ok(response.into_inner()),
            Err(status) => {
                peers.disconnect(id);
                Err(status)
            }
        }
    }

    async fn node(&self, node: &NodeId) -> Result<wire::HostState, Status> {
        let mut answer = self.broker.request(node, request::Request::Examine(wire::ExamineRequest {})).await?;
        match answer.next().await.transpose()? {
            Some(Part::Host(state)) => Ok(state),
            _ => Err(Status::internal("the agent sent an unexpected response")),
        }
    }
}

async fn timed(request: impl Future<Output = Result<wire::HostState, Status>>) -> wire::Examination {
    let now = || Timestamp::from(SystemTime::now()).0;
    let sent = now();
    let result = match tokio::time::timeout(RESPONSE_TIMEOUT, request).await {
        Ok(Ok(state)) => examination::Result::State(state),
        Ok(Err(status)) => examination::Result::Failure(status.message().to_owned()),
        Err(_) => examination::Result::Failure(format!("no response within {} s", RESPONSE_TIMEOUT.as_secs())),
    };
    wire::Examination { result: Some(result), sent, received: now() }
}
