//! The network API.

use roster_controller_core::state::command::Command;
use roster_model::{id::NetworkName, spec::NetworkSpec};
use roster_proto::wire::{self, networks_server::Networks};
use tonic::{Request, Response, Status};

use super::Api;
use crate::{
    requests::validate,
    rpc::{
        forward::requester,
        pages::{self, Pages},
        reply::{self, Reply, ReplyStream, read},
        status::{invalid_id, malformed},
    },
};

#[tonic::async_trait]
impl Networks for Api {
    type ListStream = ReplyStream<wire::ListNetworksResponse>;

    async fn list(&self, request: Request<wire::ListNetworksRequest>) -> Reply<Self::ListStream> {
        let state = read(&self.cluster, &request).await?;
        let mut behind: Vec<String> = self.route_acks.behind().into_iter().map(Into::into).collect();
        Ok(reply::stream(&self.shutdown, async move |replies| {
            let version = state.version.0;
            let networks = state.networks.values().map(|network| state.network_info(network).into());
            // Send `behind` only with the first page, because the client merges the pages.
            let answers = Pages::of(networks).map(|networks| {
                let behind = std::mem::take(&mut behind);
                wire::ListNetworksResponse { networks, version, behind }
            });
            pages::send(answers, replies).await
        }))
    }

    async fn create(&self, request: Request<wire::CreateNetworkRequest>) -> Reply<wire::CreateNetworkResponse> {
        let requester = requester(&request)?;
        let wire::CreateNetworkRequest { name, spec } = request.into_inner();
        let name = NetworkName::new(name).map_err(invalid_id)?;
        let spec = NetworkSpec::try_from(spec.unwrap_or_default()).map_err(malformed)?;
        validate::network_allowed(&spec)
            .map_err(|problem| Status::invalid_argument(format!("network {name}: {problem}")))?;
        let changed = self.cluster.change_for(requester, Command::CreateNetwork { name, spec: spec.into() }).await?;
        Ok(Response::new(wire::CreateNetworkResponse { version: changed.version.0 }))
    }

    async fn remove(&self, request: Request<wire::RemoveNetworkRequest>) -> Reply<wire::RemoveNetworkResponse> {
        let requester = requester(&request)?;
        let name = NetworkName::new(request.into_inner().name).map_err(invalid_id)?;
        let changed = self.cluster.change_for(requester, Command::RemoveNetwork { name }).await?;
        Ok(Response::new(wire::RemoveNetworkResponse { version: changed.version.0 }))
    }
}
