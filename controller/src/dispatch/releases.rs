//! Refuses the agents of incompatible releases.

use roster_model::{id::NodeId, release::Release};
use roster_proto::AGENT_PROTOCOL;
use tonic::Status;

use super::Dispatcher;
use crate::{
    cluster::ChangeError,
    nodes::{old_agents, sessions::Hello},
};

impl Dispatcher {
    /// Fails if the agent is incompatible, and records that for `rctl node ls`.
    pub(super) fn check_release(&self, Hello { node, description, protocol, .. }: &Hello) -> Result<(), Status> {
        let remedy = if *protocol > AGENT_PROTOCOL {
            "upgrade the controllers first"
        } else if *protocol < AGENT_PROTOCOL || description.agent_release() < Release::OLDEST_COMPATIBLE {
            "run `rctl cluster upgrade`, or install the package on its host"
        } else {
            return Ok(());
        };
        let refusal = format!(
            "the agent of node {node} runs release {:?}, which does not work with the controllers' {}: {remedy}",
            description.agent_version,
            env!("CARGO_PKG_VERSION"),
        );
        self.cluster.refusals().record(roster_tls::Role::Agent, node.as_str(), refusal.clone());
        Err(Status::failed_precondition(refusal))
    }

    pub(super) async fn keep_under_maintenance(&self, node: &NodeId) -> Result<(), ChangeError> {
        if let Some(command) = old_agents::extend_maintenance(&self.cluster.read(), node, self.cluster.now()) {
            self.cluster.change(command).await?;
        }
        Ok(())
    }

    /// Waits until the node is Ready, because a Down node without maintenance loses its replicas.
    pub(super) async fn end_maintenance_when_ready(&self, node: &NodeId) -> Result<(), ChangeError> {
        let is_ready = self.cluster.watch().wait_for(|state| state.node_is_ready(node)).await.is_ok();
        if is_ready && let Some(command) = old_agents::end_maintenance(&self.cluster.read(), node, self.cluster.now()) {
            self.cluster.change(command).await?;
        }
        Ok(())
    }
}
