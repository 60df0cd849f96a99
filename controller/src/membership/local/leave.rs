//! Leaves a cluster: asks the others to remove this controller, then wipes its data. A controller that was already
//! removed detects that and is wiped too.

use std::time::Duration;

use roster_proto::{
    call,
    wire::{self, cluster_client::ClusterClient},
};
use roster_util::error::chain;
use roster_util::task::blocking;
use tonic::{Code, metadata::MetadataValue};

use super::{CALL_TIMEOUT, Local, LocalError, LocalRole};
use crate::{cluster::Cluster, host::data_dir::Step, peers::Peers, rpc::forward::ROOT};

/// Attempts, to ride out leader changes.
const TRIES: usize = 20;
const RETRY_DELAY: Duration = Duration::from_millis(250);

impl Local {
    pub(super) async fn leave_cluster(self, force: bool) -> Result<wire::LeaveResponse, LocalError> {
        let LocalRole::Member(cluster, peers) = &self.here else { return Err(LocalError::NoMember) };
        let still_counted = match request_removal(cluster, peers).await {
            Ok(()) => false,
            Err(error) if force => {
                tracing::warn!(error = chain(&error), "leaving although the cluster still lists this controller");
                // No controller remains to remove the last voter.
                !matches!(error, LocalError::LastVoter)
            }
            Err(error) => return Err(error),
        };
        self.home.pass(Step::LeaveTold)?;
        self.close_store().await;
        let home = self.home.clone();
        let emptied = blocking(move || home.empty()).await;
        // Restart even after a failure, because the store is closed.
        self.life.request_restart();
        emptied?;
        tracing::info!("left the cluster");
        Ok(wire::LeaveResponse { still_counted })
    }
}

/// Asks the others to remove this controller from the cluster.
async fn request_removal(cluster: &Cluster, peers: &Peers) -> Result<(), LocalError> {
    let me = peers.me().id;
    let status = cluster.raft_status();
    if status.voters == [me] {
        return Err(LocalError::LastVoter);
    }
    let mut why = "no leader is known".to_owned();
    for _ in 0..TRIES {
        let status = cluster.raft_status();
        // It may already have been removed, by an interrupted call or by the others. They may also have continued
        // without every controller that this one still reaches, or even follows.
        let is_member = status.voters.is_empty() || status.voters.contains(&me) || status.learners.contains(&me);
        if !is_member || peers.is_removed() {
            return Ok(());
        }
        match status.leader {
            Some(leader) if leader == me => {
                // The removal must be done under another leader.
                if let Some(next) = status.successor()
                    && let Err(error) = cluster.transfer_leadership(next).await
                {
                    why = chain(&error);
                }
            }
            Some(leader) => match ask(peers, leader, me).await {
                Ok(()) => return Ok(()),
                Err(words) => why = words,
            },
            // Any of the others tells a removed controller that it was removed.
            None => {
                let state = cluster.read();
                for other in state.controllers.keys().filter(|other| **other != me) {
                    if ask(peers, *other, me).await.is_ok() {
                        return Ok(());
                    }
                }
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    Err(LocalError::NotTold(why))
}

async fn ask(peers: &Peers, leader: roster_model::id::PeerId, me: roster_model::id::PeerId) -> Result<(), String> {
    let channel = peers.connect(leader).await.map_err(|error| chain(&error))?;
    let mut request = tonic::Request::new(wire::ControllerRequest { controller: me.to_string() });
    request.set_timeout(CALL_TIMEOUT);
    request.metadata_mut().insert(call::FORWARDED_FOR, MetadataValue::from_static(ROOT));
    match ClusterClient::new(channel).remove_controller(request).await {
        Ok(_) => Ok(()),
        Err(status) if status.code() == Code::NotFound => Ok(()),
        Err(status) => {
            peers.learn(&status);
            peers.disconnect(leader);
            Err(status.message().to_owned())
        }
    }
}
