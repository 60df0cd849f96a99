//! Joins a cluster with a token.
//!
//! The key is persisted before the cluster is asked to sign it, so that an interrupted call can be retried: the cluster
//! recognises the request and responds as before. Admission is recorded before anything is discarded; from then on the
//! join is completed whenever the controller starts.

use roster_proto::wire;
use roster_tls::{Role, Token};
use roster_util::task::blocking;

use super::{Local, LocalError, LocalRole};
use crate::host::data_dir::{DataDirError, Join, Step};

impl Local {
    pub(super) async fn join_cluster(self, request: wire::JoinRequest) -> Result<wire::JoinResponse, LocalError> {
        let not_listening = self.config.listen.is_none();
        let token: Token = request.token.parse()?;
        if token.role != Role::Controller {
            return Err(LocalError::AgentToken);
        }
        if let LocalRole::Member(_, peers) = &self.here
            && peers.me().cluster == token.cluster
            && !peers.is_removed()
        {
            self.try_addresses(token.addresses.clone())?;
            let (peer, address) = (peers.me().id.0, peers.own_address());
            return Ok(wire::JoinResponse {
                cluster: token.cluster.clone(),
                peer,
                address,
                was_member: true,
                not_listening,
            });
        }
        self.refuse_unless_blank("join").await?;
        let (name, address) = (self.name(&request.name)?, self.address(&request.address, &token.addresses).await?);
        let enroll = wire::EnrollRequest {
            name: name.to_string(),
            address: address.clone(),
            spare: request.spare,
            release: env!("CARGO_PKG_VERSION").to_owned(),
            protocol: *self.config.protocols.end(),
            oldest_protocol: *self.config.protocols.start(),
            ..wire::EnrollRequest::default()
        };
        let (joining, cluster, asked) = (self.home.joining(), token.cluster.clone(), name.to_string());
        let key = blocking(move || joining.key_to_join(&cluster, &asked)).await;
        let key = key.map_err(DataDirError::from)?;
        self.home.pass(Step::JoinKeyKept)?;
        let identity = roster_tls::enroll_with(key, &token, enroll).await.map_err(LocalError::Enroll)?;
        let peer = Join::peer(&identity).ok_or(LocalError::NoPeer)?;
        let (home, joined_as) = (self.home.clone(), address.clone());
        let cluster = identity.cluster.clone();
        blocking(move || home.begin_join(&identity, &joined_as)).await?;
        tracing::info!(cluster, %name, %peer, "joining a cluster");
        self.close_store().await;
        self.life.request_restart();
        Ok(wire::JoinResponse { cluster, peer: peer.0, address, was_member: false, not_listening })
    }
}
