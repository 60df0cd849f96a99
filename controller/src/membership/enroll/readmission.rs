//! Certificates for nodes that prove the key of an earlier one: automatically if that is outside its validity period,
//! or with a join token. `docs/security.md` explains the limits.

use std::time::Duration;

use roster_controller_core::state::{ClusterState, Grant, command::Command};
use roster_model::id::NodeId;
use roster_proto::{call, wire};
use roster_tls::{Certificate, ProofError, Role, ValidityError, fingerprint, verify_proof};
use tonic::{Status, metadata::MetadataValue};

use super::EnrollApi;
use crate::security::identity::{credentials, holder, sign};

const JOIN: &str =
    "run `rctl cluster join TOKEN --agent` on its host, with a token from `rctl token create --role agent`";

#[derive(Debug, thiserror::Error)]
enum Denied {
    #[error("{0}: {JOIN}")]
    Proof(#[from] ProofError),
    #[error("the certificate does not belong to this node; users get a new one with `rctl user add`")]
    OtherSubject,
    #[error("the node was removed from the cluster, or is not known to it: {JOIN}")]
    Removed { is_revoked: bool },
    #[error("the node's certificate is valid by the leader's clock, but not by its own: correct the wrong clock")]
    StillValid,
    #[error("the node's certificate {0}, and the setting renew-expired-for does not allow its renewal: {JOIN}")]
    BeyondLimit(ValidityError),
    #[error("the node's certificate {0} and is not its latest, as after reverting to a snapshot: {JOIN}")]
    Superseded(ValidityError),
    #[error(
        "the node's certificate {0}, but the node has a session: check whether another host has a copy of its disk"
    )]
    HasSession(ValidityError),
}

impl From<Denied> for Status {
    fn from(denied: Denied) -> Self {
        let mut status = Status::unauthenticated(denied.to_string());
        // A node that is only unknown, as after a restore, keeps its containers.
        if matches!(denied, Denied::Removed { is_revoked: true }) {
            status.metadata_mut().insert(call::REMOVED, MetadataValue::from_static("yes"));
        }
        status
    }
}

/// A node whose key signed the request.
struct ProvenNode<'a> {
    id: NodeId,
    certificate: Certificate,
    /// `None` if an earlier release deleted the record when it expired.
    grant: Option<&'a Grant>,
    request: &'a [u8],
}

impl<'a> ProvenNode<'a> {
    fn verify(state: &'a ClusterState, request: &'a wire::EnrollRequest) -> Result<Self, Denied> {
        let proof = request.proof.as_ref().ok_or(ProofError::Signature)?;
        let authorities = state.security.authorities.iter().map(|authority| authority.certificate.as_slice());
        let certificate = verify_proof(proof, &request.signing_request, authorities)?;
        let subject = &certificate.subject;
        let is_ours = state.security.cluster.as_ref().is_some_and(|cluster| cluster.as_str() == subject.cluster);
        if !is_ours || subject.role != Role::Agent || subject.name != request.name {
            return Err(Denied::OtherSubject);
        }
        let id = NodeId::new(request.name.as_str()).map_err(|_| Denied::OtherSubject)?;
        let grant = state.security.grants.get(&holder(Role::Agent, &request.name));
        Ok(Self { id, certificate, grant, request: &request.signing_request[..] })
    }

    fn is_removed(&self, state: &ClusterState) -> bool {
        let (holder, time) = (holder(Role::Agent, self.id.as_str()), self.certificate.logical_time);
        match self.grant {
            Some(_) => state.security.refuses(&holder, time, &self.certificate.serial),
            None => !state.nodes.contains_key(&self.id) || state.security.is_revoked(&holder, time),
        }
    }

    fn has_latest_certificate(&self) -> bool {
        self.grant.is_none_or(|grant| {
            let response_was_lost = grant.request == fingerprint(self.request);
            // The controllers were restored or reverted to a time before the node's last renewal.
            let record_is_older = grant.latest_time() < self.certificate.logical_time;
            grant.serial == self.certificate.serial || response_was_lost || record_is_older
        })
    }
}

impl EnrollApi {
    pub(super) async fn renew_invalid(&self, request: &wire::EnrollRequest) -> Result<wire::Credentials, Status> {
        let state = self.cluster.read();
        let node = ProvenNode::verify(&state, request)?;
        self.check_renewal(&state, &node).map_err(Status::from).inspect_err(|status| {
            self.cluster.refusals().record(Role::Agent, &request.name, status.message().to_owned())
        })?;
        self.readmit(&state, node, None).await
    }

    /// Readmits a member that has presented the secret of `token`. `None`: the caller has not shown that it is a member,
    /// so the rules for new nodes apply.
    pub(super) async fn rejoin(
        &self,
        state: &ClusterState,
        request: &wire::EnrollRequest,
        token: &str,
    ) -> Result<Option<wire::Credentials>, Status> {
        let node = match ProvenNode::verify(state, request) {
            Ok(node) if !node.is_removed(state) => node,
            _ => return Ok(None),
        };
        // The caller may be a clone, whose new certificate would supersede that of the connected host.
        if self.sessions.get(&node.id).is_some() {
            node.certificate.check_validity(self.cluster.now()).map_err(Denied::HasSession)?;
            let mut status = Status::already_exists(format!("node {} is already connected", node.id));
            status.metadata_mut().insert(call::CONNECTED, MetadataValue::from_static("1"));
            return Err(status);
        }
        self.readmit(state, node, Some(token.to_owned())).await.map(Some)
    }

    fn check_renewal(&self, state: &ClusterState, node: &ProvenNode<'_>) -> Result<(), Denied> {
        if node.is_removed(state) {
            let holder = holder(Role::Agent, node.id.as_str());
            return Err(Denied::Removed {
                is_revoked: state.security.is_revoked(&holder, node.certificate.logical_time),
            });
        }
        let now = self.cluster.now();
        let Err(problem) = node.certificate.check_validity(now) else { return Err(Denied::StillValid) };
        let outside = now.since(node.certificate.expires).max(node.certificate.valid_from.since(now));
        if self.sessions.get(&node.id).is_some() {
            Err(Denied::HasSession(problem))
        } else if outside >= Duration::from_micros(state.settings.renew_expired_for) {
            Err(Denied::BeyondLimit(problem))
        } else if node.has_latest_certificate() {
            Ok(())
        } else {
            Err(Denied::Superseded(problem))
        }
    }

    async fn readmit(
        &self,
        state: &ClusterState,
        node: ProvenNode<'_>,
        token: Option<String>,
    ) -> Result<wire::Credentials, Status> {
        let lifetime = Duration::from_micros(state.settings.certificate_lifetime);
        let mut signed = sign(state, node.request, Role::Agent, node.id.as_str(), lifetime)?;
        // The presented certificate may be unrecorded and dated in the future. It must count as superseded from now on.
        if node.certificate.logical_time > signed.grant.latest_time() {
            signed.grant.logical_time = Some(node.certificate.logical_time);
        }
        let replaces = node.grant.map(|grant| grant.serial.clone());
        self.cluster.change(Command::ReadmitNode { node: node.id, grant: signed.grant, replaces, token }).await?;
        self.cluster.refusals().clear(Role::Agent, &node.certificate.subject.name);
        Ok(credentials(&self.cluster.read(), signed.certificate, 0))
    }
}
