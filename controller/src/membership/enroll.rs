//! Enrolment (a new member gets its first certificate) and certificate renewal. The leader handles both; other
//! controllers forward the call.
//!
//! Guarantees: an admitted caller has presented the secret of a valid token, and gets a certificate for the token's
//! role under a name that no other member holds. If the response is lost, a retry with the same signing request
//! succeeds and does not consume another use of the token. Without a token, only [`readmission`] issues a
//! certificate to an anonymous caller.

mod readmission;

use std::{
    ops::RangeInclusive,
    sync::Arc,
    time::{Duration, SystemTime},
};

use roster_controller_core::{
    protocol::{protocol_mismatch, speaks},
    state::{
        CertificateHolder, ClusterState, Grant, Secret, TokenRole,
        command::{Command, CommandError},
    },
};
use roster_model::{
    id::{ControllerName, NodeId, PeerId},
    time::Timestamp,
};
use roster_proto::wire::{self, enroll_server::Enroll};
use roster_tls::{Role, Token};
use tonic::{Request, Response, Status};

use crate::{
    cluster::Cluster,
    nodes::sessions::Sessions,
    rpc::{
        forward::Origin,
        reply::Reply,
        status::{awaits_revocations, invalid_id, refused},
    },
    security::{
        auth::{Caller, is_root_here},
        identity::{credentials, holder, sign},
    },
};

/// Default lifetime of a user's certificate.
pub(crate) const USER_LIFETIME: Duration = Duration::from_secs(365 * 24 * 3600);

/// Shortens a certificate's lifetime to what remains of the user's access.
pub(crate) fn limit_lifetime(
    lifetime: Duration,
    user: &str,
    access_ends: Option<Timestamp>,
) -> Result<Duration, Status> {
    let now = Timestamp::from(SystemTime::now());
    match access_ends {
        None => Ok(lifetime),
        Some(end) if end > now => Ok(lifetime.min(end.since(now))),
        Some(end) => Err(Status::failed_precondition(format!(
            "the end of {user}'s access, {end}, is in the past: set a later one with `rctl user add --until`"
        ))),
    }
}

/// The gRPC service.
#[derive(Clone, Debug)]
pub(crate) struct EnrollApi {
    pub(crate) cluster: Cluster,
    pub(crate) sessions: Arc<Sessions>,
    /// Supported versions of the controller protocol.
    pub(crate) protocols: RangeInclusive<u32>,
}

#[tonic::async_trait]
impl Enroll for EnrollApi {
    async fn enroll(&self, request: Request<wire::EnrollRequest>) -> Reply<wire::Credentials> {
        // For a forwarded call, the caller is the forwarding controller.
        let caller = request.extensions().get::<Caller>().map(ToString::to_string).unwrap_or_default();
        let by_root_here = request.extensions().get::<Origin>().is_some_and(is_root_here);
        let request = request.into_inner();
        let name = request.name.clone();
        let is_renewal = request.token.is_empty() && request.proof.is_some();
        let admitted =
            if is_renewal { self.renew_invalid(&request).await } else { self.admit(request, by_root_here).await };
        match &admitted {
            Ok(_) if is_renewal => tracing::info!(name, caller, "renewed a certificate outside its validity period"),
            Ok(_) => tracing::info!(name, caller, "admitted by a join token"),
            Err(status) => tracing::warn!(name, caller, reason = status.message(), "refused an enrolment"),
        }
        admitted.map(Response::new)
    }

    async fn renew(&self, request: Request<wire::RenewRequest>) -> Reply<wire::Credentials> {
        let origin = request.extensions().get::<Origin>().map(|origin| origin.caller.clone()).unwrap_or_default();
        let subject = origin.split_once('/').and_then(|(role, name)| Some((role.parse::<Role>().ok()?, name)));
        let (role, name) =
            subject.ok_or_else(|| Status::unauthenticated("only the holder of a certificate can renew it"))?;
        let state = self.cluster.read();
        let holder = holder(role, name);
        if role == Role::Agent && state.may_lack_revocation_of(&holder) {
            return Err(awaits_revocations());
        }
        let access_ends = match (&holder, state.security.users.get(name)) {
            (CertificateHolder::User(_), Some(user)) => user.access_ends,
            (CertificateHolder::User(_), None) => return Err(refused(CommandError::NoSuchUser(name.to_owned()))),
            _ => None,
        };
        let lifetime = match state.security.grants.get(&holder) {
            Some(grant) if role.is_person() => grant.expires.since(grant.issued),
            None if role.is_person() => USER_LIFETIME,
            _ => Duration::from_micros(state.settings.certificate_lifetime),
        };
        let lifetime = limit_lifetime(lifetime, name, access_ends)?;
        let signed = sign(&state, &request.get_ref().signing_request, role, name, lifetime)?;
        self.cluster.change(Command::PutGrant { holder, grant: signed.grant }).await?;
        let peer = match role {
            Role::Controller => peer_named(&self.cluster.read(), name),
            _ => None,
        };
        tracing::info!(caller = origin, "renewed a certificate");
        let peer = peer.map_or(0, |peer| peer.0);
        Ok(Response::new(credentials(&self.cluster.read(), signed.certificate, peer)))
    }
}

impl EnrollApi {
    async fn admit(&self, request: wire::EnrollRequest, by_root_here: bool) -> Result<wire::Credentials, Status> {
        let token: Token = request
            .token
            .parse()
            .map_err(|error: roster_tls::InvalidToken| Status::unauthenticated(error.to_string()))?;
        let state = self.cluster.read();
        let known = state.security.tokens.get(&token.id).filter(|known| {
            // The early exit for an unknown token leaks nothing through timing: token ids are not secret.
            <[u8; 32]>::try_from(known.digest.expose()).is_ok_and(|digest| token.secret.has_digest(&digest))
        });
        let known = known.ok_or_else(|| refused(CommandError::UnknownToken))?;
        if state.may_lack_revocations_since(known.created) {
            return Err(awaits_revocations());
        }
        let role = match known.role {
            TokenRole::Controller => Role::Controller,
            TokenRole::Agent => Role::Agent,
        };
        if role == Role::Agent {
            let node = NodeId::new(request.name.as_str()).map_err(invalid_id)?;
            state.check_encryption_for_join(&node, !request.cannot_encrypt).map_err(refused)?;
        }
        if role == Role::Agent
            && let Some(credentials) = self.rejoin(&state, &request, &token.id).await?
        {
            return Ok(credentials);
        }
        let lifetime = Duration::from_micros(state.settings.certificate_lifetime);
        let name = request.name.clone();
        let controller = match role {
            Role::Controller => {
                self.refuse_other_protocol(&state, &request)?;
                Some(Candidate::new(&request)?)
            }
            _ => None,
        };
        let signed = sign(&state, &request.signing_request, role, &name, lifetime)?;
        self.refuse_taken(&state, &holder(role, &name), &signed.grant, by_root_here).map_err(refused)?;
        let digest = Secret::new(token.secret.digest());
        self.cluster.change(Command::UseToken { id: token.id, digest, name, grant: signed.grant }).await?;
        let peer = match controller {
            Some(controller) => self.add_controller(controller).await?.0,
            None => 0,
        };
        Ok(credentials(&self.cluster.read(), signed.certificate, peer))
    }

    /// Refuses a controller that could not talk to the others, before anything is discarded for the join.
    fn refuse_other_protocol(&self, state: &ClusterState, request: &wire::EnrollRequest) -> Result<(), Status> {
        let wire::EnrollRequest { release, protocol, oldest_protocol, .. } = request;
        let own = state.member_protocols(&self.protocols);
        if speaks(&own, *protocol, *oldest_protocol) {
            return Ok(());
        }
        let who = format!("controller {}", request.name);
        Err(Status::failed_precondition(protocol_mismatch(&own, &who, release, *protocol, *oldest_protocol)))
    }

    /// Adds to the state machine's checks: refuses the name of a node or controller that existed before it needed a
    /// certificate.
    ///
    /// Exception: local root may enrol the node whose agent runs on this host, because that agent is the one to get the
    /// certificate. A token presented remotely, also through another controller, never takes over an agent's name this
    /// way.
    fn refuse_taken(
        &self,
        state: &ClusterState,
        holder: &CertificateHolder,
        grant: &Grant,
        by_root_here: bool,
    ) -> Result<(), CommandError> {
        let again = state.security.grants.get(holder).is_some_and(|present| present.request == grant.request);
        let taken = match holder {
            CertificateHolder::Agent(name) => {
                let session = name.parse().ok().and_then(|node: NodeId| self.sessions.get(&node));
                session.is_some_and(|session| !(by_root_here && session.by_root_here))
            }
            CertificateHolder::Controller(name) => peer_named(state, name).is_some(),
            CertificateHolder::User(_) => false,
        };
        if taken && !again { Err(CommandError::NameTaken(holder.clone())) } else { Ok(()) }
    }

    async fn add_controller(&self, candidate: Candidate) -> Result<PeerId, Status> {
        let Candidate { name, address, release, protocol, spare } = candidate;
        // The controller already exists if the response to an earlier attempt was lost.
        let id =
            peer_named(&self.cluster.read(), name.as_str()).unwrap_or_else(|| PeerId(rand::random_range(1..=u64::MAX)));
        self.cluster.change(Command::PutController { id, name, address, release, protocol, spare }).await?;
        Ok(id)
    }
}

/// A controller that wants to join.
struct Candidate {
    name: ControllerName,
    address: String,
    release: String,
    protocol: u32,
    spare: bool,
}

impl Candidate {
    fn new(request: &wire::EnrollRequest) -> Result<Self, Status> {
        const MAX_ADDRESS: usize = 300;
        const MAX_RELEASE: usize = 64;
        let address = request.address.as_str();
        let sound = address.len() <= MAX_ADDRESS
            && address.bytes().all(|byte| byte.is_ascii_graphic())
            && address
                .rsplit_once(':')
                .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port != 0));
        if !sound {
            return Err(Status::invalid_argument(format!(
                "{address:?} is not a valid address for the new controller: write HOST:PORT"
            )));
        }
        if request.release.len() > MAX_RELEASE || request.release.bytes().any(|byte| byte.is_ascii_control()) {
            return Err(Status::invalid_argument("the release is not a valid version string"));
        }
        Ok(Self {
            name: request.name.parse().map_err(invalid_id)?,
            address: address.to_owned(),
            release: request.release.clone(),
            protocol: request.protocol,
            spare: request.spare,
        })
    }
}

fn peer_named(state: &ClusterState, name: &str) -> Option<PeerId> {
    let name: ControllerName = name.parse().ok()?;
    state.controller_named(&name).map(|controller| controller.id)
}
