//! Authentication and authorisation: a layer in front of every service.
//!
//! Guarantees: only calls that [`policy`] allows get through; only a controller is trusted to call on behalf of another
//! caller; a certificate that is revoked, expired, from a removed CA or of an unknown user is rejected, also on
//! connections that are already open; a container's call ends when its grant no longer allows it; no caller has more
//! concurrent calls than [`concurrency_limit`] allows; every refusal is logged with the caller and the method. Every
//! admitted request has an [`Origin`].
//!
//! Not here: checks that depend on a call's content, such as which node an agent acts for (the dispatcher checks that).

mod accept;
mod concurrency_limit;
mod connections;
mod containers;
mod policy;
mod revocable;
mod signer;
mod stream;

#[cfg(test)]
mod tests;

use std::{
    convert::Infallible,
    fmt,
    net::SocketAddr,
    sync::Arc,
    task::{Context, Poll},
    time::SystemTime,
};

use futures::future::BoxFuture;
use http::{HeaderMap, Request, Response};
use roster_controller_core::state::{CertificateHolder, ClusterState, UserRole};
use roster_model::time::Timestamp;
use roster_proto::{call, methods::Method};
use roster_tls::{Certificate, Role};
use tokio::sync::watch;
use tonic::{Status, body::Body, metadata::MetadataValue};
use tower::{Layer, Service};

pub(crate) use self::{
    accept::{local_connections, plain_connections, reject_connections, tls_connections},
    connections::Connections,
    containers::{access_of, is_viewing_user},
};
use self::{
    concurrency_limit::{
        ConcurrencyLimit, MAX_ANONYMOUS_CALLS, MAX_CONTAINER_CALLS, MAX_USER_CALLS, Permit, until_sent,
    },
    policy::{Access, access, action, article},
    signer::{Signer, SignerError},
};
use crate::{
    rpc::{
        forward::{Origin, ROOT},
        status::{awaits_revocations, retry_safe, unknown_method},
    },
    security::identity::{OwnIdentity, holder},
};

const ANONYMOUS: &str = "stranger";
const LOOPBACK: &str = "a caller by loopback";

/// The identity and address of a connection's peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Caller {
    who: Principal,
    address: Option<SocketAddr>,
    /// The connection began while this controller could not tell whether its state [lacks the user](may_lack_user).
    may_be_lagging: bool,
}

impl Caller {
    fn new(who: Principal, address: Option<SocketAddr>) -> Self {
        Self { who, address, may_be_lagging: false }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Principal {
    /// Root or the controller's own user, on the unix socket.
    Local,
    /// Any process on this host, at a controller that has no identity yet.
    Loopback,
    /// Presented no certificate.
    Stranger,
    Member(Arc<Certificate>, Signer),
}

/// The form used in the log.
impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.who {
            Principal::Local => f.write_str("root on this host")?,
            Principal::Loopback => f.write_str("a local process")?,
            Principal::Stranger => f.write_str("a client without a certificate")?,
            Principal::Member(certificate, _) => write!(f, "{}", certificate.subject)?,
        }
        match self.address {
            Some(address) => write!(f, " at {address}"),
            None => Ok(()),
        }
    }
}

/// The authentication and authorisation layer.
#[derive(Clone, Debug)]
pub(crate) struct AuthLayer {
    state: watch::Receiver<Arc<ClusterState>>,
    /// `None` until the cluster is initialised.
    own: Option<OwnIdentity>,
    concurrency: ConcurrencyLimit,
}

impl AuthLayer {
    pub(crate) fn new(state: watch::Receiver<Arc<ClusterState>>, own: Option<OwnIdentity>) -> Self {
        Self { state, own, concurrency: ConcurrencyLimit::default() }
    }

    /// The layer for a controller that has no state yet, and therefore no members.
    pub(crate) fn without_state() -> Self {
        Self::new(watch::Sender::new(Arc::default()).subscribe(), None)
    }

    /// Authorises the call and returns on whose behalf it is made.
    fn admit(&self, caller: &Caller, path: &str, headers: &HeaderMap) -> Result<Origin, Status> {
        // The identity follows the state, and is read first so that it does not seem to be ahead.
        let own = self.own.as_ref().map(OwnIdentity::identity);
        // One state for all checks, or a revoked certificate could pass them while a rotation ends.
        let state = self.state.borrow().clone();
        if let (Principal::Member(certificate, signer), Some(own)) = (&caller.who, own) {
            let checked = signer.check(certificate.subject.role, &state, &own.authorities);
            // Retryable, because a member that has renewed its certificate may still use an older connection.
            checked.map_err(|error| retry_safe(error.to_string()))?;
        }
        if let Principal::Member(certificate, _) = &caller.who
            && caller.may_be_lagging
            && may_lack_user(&state, certificate)
        {
            return Err(retry_safe(SignerError::Lagging.to_string()));
        }
        if let Some(origin) = Self::container(&state, caller, headers)? {
            return containers::authorize(origin, path);
        }
        let access = access(path);
        let here = |caller: &str| Origin { caller: caller.to_owned(), forwarded: false };
        let (role, origin) = match &caller.who {
            Principal::Local => return Ok(here(ROOT)),
            Principal::Loopback if access != Access::Local => return Ok(here(ROOT)),
            Principal::Loopback => return Err(not_permitted(LOOPBACK, path, access)),
            Principal::Stranger if access == Access::Everybody => return Ok(here(ANONYMOUS)),
            Principal::Stranger => {
                return Err(Status::unauthenticated(
                    "a certificate of this cluster is needed: join with a token, or have an admin add you with `rctl \
                     user add`",
                ));
            }
            Principal::Member(certificate, _) => Self::member(&state, certificate, access, headers)?,
        };
        match access {
            Access::Everybody => Ok(origin),
            Access::Roles(roles) if roles.contains(&role) => Ok(origin),
            Access::Roles(_) | Access::Local => Err(not_permitted(&origin.caller, path, access)),
        }
    }

    /// The origin of a call that is made, or forwarded, on behalf of a container.
    fn container(state: &ClusterState, caller: &Caller, headers: &HeaderMap) -> Result<Option<Origin>, Status> {
        let text = |name| headers.get(name).map(|value| value.to_str().unwrap_or_default());
        let member = match &caller.who {
            Principal::Member(certificate, _) => Some(certificate),
            Principal::Local | Principal::Loopback => None,
            Principal::Stranger => return Ok(None),
        };
        let is_controller = member.is_some_and(|member| member.subject.role == Role::Controller);
        let origin = match (text(call::FORWARDED_FOR).filter(|_| is_controller), text(call::TASK)) {
            (Some(caller), _) if containers::is_container(caller) => {
                Ok(Origin { caller: caller.to_owned(), forwarded: true })
            }
            (None, Some(task)) => containers::origin(state, member.map(|member| &member.subject), task),
            _ => return Ok(None),
        };
        if let Some(certificate) = member {
            authenticate(state, certificate)?;
        }
        origin.map(Some)
    }

    /// The role and origin of a member's call: its own, or for a call that a controller forwarded, the original
    /// caller's.
    fn member(
        state: &ClusterState,
        certificate: &Certificate,
        access: Access,
        headers: &HeaderMap,
    ) -> Result<(Role, Origin), Status> {
        authenticate(state, certificate)?;
        let subject = &certificate.subject;
        if subject.role.is_person() && state.may_lack_revocation_of(&holder(subject.role, &subject.name)) {
            return Err(awaits_revocations());
        }
        let forwarded = headers.get(call::FORWARDED_FOR).filter(|_| subject.role == Role::Controller);
        let Some(for_whom) = forwarded else {
            return Ok((subject.role, Origin { caller: subject.to_string(), forwarded: false }));
        };
        let for_whom = for_whom.to_str().unwrap_or_default();
        let origin = Origin { caller: for_whom.to_owned(), forwarded: true };
        // An anonymous caller's enrolment is forwarded too.
        if for_whom == ANONYMOUS && access == Access::Everybody {
            return Ok((Role::Viewer, origin));
        }
        let named = for_whom.split_once('/').and_then(|(role, name)| Some((role.parse().ok()?, name)));
        let (role, name): (Role, _) =
            named.ok_or_else(|| Status::invalid_argument("the forwarded call does not name a valid caller"))?;
        // The forwarding controller may not yet know of a removal that is known here.
        if for_whom != ROOT {
            refuse_holder(state, role, name).map_err(Status::unauthenticated)?;
        }
        Ok((role, origin))
    }

    /// Acquires a concurrency permit, if this caller's calls are limited.
    fn turn(&self, caller: &Caller, origin: &Origin) -> Result<Option<Permit>, Status> {
        let person = || origin.caller.split_once('/').is_some_and(|(role, _)| is_person(role));
        let (who, bound) = match &caller.who {
            _ if containers::is_container(&origin.caller) => (origin.caller.clone(), MAX_CONTAINER_CALLS),
            Principal::Stranger => (caller.to_string(), MAX_ANONYMOUS_CALLS),
            Principal::Member(..) if origin.caller != ROOT && person() => (origin.caller.clone(), MAX_USER_CALLS),
            Principal::Local | Principal::Loopback | Principal::Member(..) => return Ok(None),
        };
        self.concurrency.take(who, bound).map(Some).ok_or_else(|| {
            Status::resource_exhausted(format!(
                "{bound} of your calls are already in progress: wait for some to finish"
            ))
        })
    }
}

/// Whether the call came through this controller's own socket, and was not forwarded by another controller for root on
/// its host.
pub(crate) fn is_root_here(origin: &Origin) -> bool {
    !origin.forwarded && origin.caller == ROOT
}

fn is_person(role: &str) -> bool {
    role.parse().is_ok_and(Role::is_person)
}

fn not_permitted(caller: &str, path: &str, access: Access) -> Status {
    if Method::of(path).is_none() {
        return unknown_method(path);
    }
    let who = match caller.split_once('/') {
        Some((role, name)) => format!("{name} is {} {role} and", article(role)),
        None => caller.to_owned(),
    };
    Status::permission_denied(format!("{who} may not {}; that takes {}", action(path), access.words()))
}

/// [`refuse_certificate`] as the response to a call.
fn authenticate(state: &ClusterState, certificate: &Certificate) -> Result<(), Status> {
    refuse_certificate(state, certificate, SystemTime::now().into()).map_err(|words| {
        let mut status = Status::unauthenticated(words);
        // A node may have joined again without this controller's knowledge, and must then keep its containers.
        let may_have_rejoined = certificate.subject.role == Role::Agent
            && !state.security.is_revoked(&holder(Role::Agent, &certificate.subject.name), certificate.logical_time);
        if is_removed(state, certificate) && !may_have_rejoined {
            status.metadata_mut().insert(call::REMOVED, MetadataValue::from_static("yes"));
        }
        status
    })
}

/// Rejects a certificate that a cluster CA signed but that is no longer valid, with the reason.
pub(crate) fn refuse_certificate(
    state: &ClusterState,
    certificate: &Certificate,
    now: Timestamp,
) -> Result<(), String> {
    let subject = &certificate.subject;
    if let Err(problem) = certificate.check_validity(now) {
        let remedy = match subject.role {
            Role::Agent => {
                "if the node does not renew it automatically, run `rctl cluster join TOKEN --agent` on its host"
            }
            Role::Controller => "that controller then replaces it automatically",
            Role::Admin | Role::Operator | Role::Viewer => "an admin issues another with `rctl user add`",
        };
        return Err(format!("the certificate of {subject} {problem}: check the clocks of both hosts; {remedy}"));
    }
    if is_removed(state, certificate) {
        let holder = holder(subject.role, &subject.name);
        return Err(if state.security.is_existing_user(&holder) { replaced(&subject.name) } else { removed(&holder) });
    }
    refuse_holder(state, subject.role, &subject.name)
}

/// The checks of `refuse_certificate` that do not need the certificate itself.
fn refuse_holder(state: &ClusterState, role: Role, name: &str) -> Result<(), String> {
    let holder = holder(role, name);
    if state.security.is_removed(&holder) {
        return Err(removed(&holder));
    }
    match (&holder, state.security.users.get(name)) {
        (CertificateHolder::User(name), Some(user)) if !same_role(user.role, role) => Err(format!(
            "user {name} is {} now: the certificate is for another role; an admin issues another with `rctl user add`",
            user.role
        )),
        (CertificateHolder::User(name), None) => Err(format!(
            "the cluster has no user {name}, as after restoring a backup from before the user was added: an admin \
             issues new credentials with `rctl user add {name} --role {role}`. Without an admin, run that with sudo on \
             a controller's host"
        )),
        _ => Ok(()),
    }
}

/// Whether a user's certificate is refused although the state has not revoked it. The `rctl user add` that issued it
/// was then either lost, or this controller has yet to apply it.
fn may_lack_user(state: &ClusterState, certificate: &Certificate) -> bool {
    let (role, name) = (certificate.subject.role, &certificate.subject.name);
    role.is_person()
        && !state.security.is_revoked(&holder(role, name), certificate.logical_time)
        && refuse_holder(state, role, name).is_err()
}

fn is_removed(state: &ClusterState, certificate: &Certificate) -> bool {
    let holder = holder(certificate.subject.role, &certificate.subject.name);
    state.security.refuses(&holder, certificate.logical_time, &certificate.serial)
}

fn replaced(user: &str) -> String {
    format!(
        "this certificate of user {user} was replaced by a later `rctl user add`: use the new file, with `rctl context \
         set NAME --from FILE`"
    )
}

fn removed(holder: &CertificateHolder) -> String {
    let remedy = match holder {
        CertificateHolder::Agent(_) => "; to add it again, run `rctl cluster join TOKEN --agent` on its host",
        CertificateHolder::Controller(_) => {
            "; to add it again, run `rctl cluster leave` and `rctl cluster join` on its host"
        }
        CertificateHolder::User(_) => "",
    };
    format!("the {holder} was removed from the cluster: its certificate is no longer valid{remedy}")
}

fn same_role(user: UserRole, certified: Role) -> bool {
    match user {
        UserRole::Viewer => certified == Role::Viewer,
        UserRole::Operator => certified == Role::Operator,
        UserRole::Admin => certified == Role::Admin,
    }
}

impl<S> Layer<S> for AuthLayer {
    type Service = AuthService<S>;

    fn layer(&self, inner: S) -> AuthService<S> {
        AuthService { auth: self.clone(), inner }
    }
}

/// The services behind the authentication layer.
#[derive(Clone, Debug)]
pub(crate) struct AuthService<S> {
    auth: AuthLayer,
    inner: S,
}

impl<S> Service<Request<Body>> for AuthService<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let path = request.uri().path();
        let admitted = match request.extensions().get::<Caller>() {
            Some(caller) => {
                let admitted = self.auth.admit(caller, path, request.headers());
                let admitted = admitted.and_then(|origin| Ok((self.auth.turn(caller, &origin)?, origin)));
                admitted.inspect_err(|status| {
                    tracing::warn!(%caller, method = path, reason = status.message(), "refused a call");
                })
            }
            None => Err(Status::internal("this connection has no caller: the listener is set up incorrectly")),
        };
        let (turn, origin) = match admitted {
            Ok(admitted) => admitted,
            Err(status) => return Box::pin(async move { Ok(status.into_http()) }),
        };
        let revoked = containers::revoked(&self.auth.state, &origin, &request);
        if let Some(revoked) = revoked.clone() {
            // A session's input must stop even if the container does not read the response.
            request = request.map(|body| revocable::request(body, revoked));
        }
        // Pass on only the verified origin, not the raw header.
        request.headers_mut().remove(call::FORWARDED_FOR);
        request.extensions_mut().insert(origin);
        let answer = self.inner.call(request);
        Box::pin(async move {
            let mut answer = answer.await?;
            if let Some(revoked) = revoked {
                answer = answer.map(|body| revocable::response(body, revoked));
            }
            Ok(match turn {
                Some(turn) => answer.map(|body| until_sent(body, turn)),
                None => answer,
            })
        })
    }
}
