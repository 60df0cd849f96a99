//! Keeps this controller's identity current: updates its trusted CAs as soon as they change, and renews its certificate
//! before it expires. [`rotation`] replaces the CA itself.

mod rotation;

use std::{sync::Arc, time::Duration};

use roster_controller_core::state::{CertificateHolder, ClusterState, Grant, Security, command::Command};
use roster_model::{id::PeerId, time::Timestamp};
use roster_proto::wire;
use roster_tls::{Certificate, Identity, KeyAndRequest, Role, connect};
use roster_util::error::chain;
use roster_util::task::blocking;
use tokio::{sync::watch, time::Instant};

use self::rotation::end_rotation;
pub(crate) use self::rotation::{RotateError, begin_rotation, yet_to_renew};
use crate::{
    cluster::{ChangeError, Cluster},
    security::{
        auth::{Connections, refuse_certificate},
        identity::{IssueError, OwnIdentity, credentials, holder, sign},
    },
};

/// Delay after a failed renewal.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Maximum time between checks: the clock may jump, and the end of a rotation may depend on time alone.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
enum RenewError {
    #[error(transparent)]
    Issue(#[from] IssueError),
    #[error(transparent)]
    Identity(#[from] roster_tls::IdentityError),
    #[error(transparent)]
    Key(#[from] roster_tls::SignError),
    #[error(transparent)]
    Change(#[from] ChangeError),
    #[error(transparent)]
    Connect(#[from] roster_tls::ConnectError),
    #[error(transparent)]
    Enroll(#[from] roster_tls::EnrollError),
    #[error("no leader is known")]
    NoLeader,
    #[error("the leader {0} has no address")]
    NoAddress(PeerId),
}

/// An admin who has replaced their own certificate still needs the response, which has the new one. New calls with the
/// old certificate are refused at once.
fn closing_delay(state: &ClusterState, certificate: &Certificate) -> Duration {
    let subject = &certificate.subject;
    if subject.role == Role::Admin && state.security.is_existing_user(&holder(subject.role, &subject.name)) {
        Duration::from_secs(3)
    } else {
        Duration::ZERO
    }
}

/// Runs the renewal loop. Never returns.
pub(crate) async fn run_renewal(own: OwnIdentity, cluster: Cluster, connections: Connections) {
    let mut states = cluster.watch();
    // Whether the leader has yet to replace a certificate that this controller signed for itself.
    let mut provisional = false;
    let mut try_at = Instant::now();
    loop {
        let state = states.borrow_and_update().clone();
        let identity = own.identity();
        // Also without a change of the state, because a clock step can invalidate certificates.
        connections.end_refused(
            |certificate, signer| {
                signer
                    .check(certificate.subject.role, &state, &identity.authorities)
                    .map_err(|error| error.to_string())?;
                refuse_certificate(&state, certificate, cluster.now())
            },
            |certificate| closing_delay(&state, certificate),
        );
        if let Err(error) = adopt(&own, &state).await {
            tracing::error!(error = chain(&error), "cannot save the cluster's CAs");
        }
        match replace_if_invalid(&own, &state, cluster.now()).await {
            Ok(replaced) => provisional |= replaced,
            Err(error) => tracing::error!(error = chain(&error), "cannot replace this controller's certificate"),
        }
        if Instant::now() >= try_at && (provisional || is_due(&own, &state, cluster.now())) {
            match renew(&own, &cluster, &state).await {
                Ok(()) => {
                    tracing::info!(identity = ?own.identity(), "the certificate is renewed");
                    provisional = false;
                    // If the leader's clock differs much from this one, the new certificate is due too.
                    if own.identity().is_due(cluster.now()).unwrap_or(true) {
                        try_at = Instant::now() + RETRY_DELAY;
                    }
                }
                Err(error) => {
                    tracing::warn!(error = chain(&error), "the certificate is due and cannot be renewed yet");
                    try_at = Instant::now() + RETRY_DELAY;
                }
            }
        }
        end_rotation(&cluster).await;
        wait(&mut states, &state.security).await;
    }
}

/// Waits until the security state changes, or for a while.
async fn wait(states: &mut watch::Receiver<Arc<ClusterState>>, seen: &Arc<Security>) {
    let changed = states.wait_for(|state| !Arc::ptr_eq(seen, &state.security));
    // A closed store means that the controller is stopping; the caller then cancels this task.
    let closed = tokio::time::timeout(POLL_INTERVAL, changed).await.is_ok_and(|changed| changed.is_err());
    if closed {
        std::future::pending::<()>().await;
    }
}

/// Whether the certificate needs renewal. Also true if the state has no record of it, as for the first controller's,
/// because a rotation waits only for recorded certificates.
fn is_due(own: &OwnIdentity, state: &ClusterState, now: Timestamp) -> bool {
    let identity = own.identity();
    let recorded = identity.subject().is_ok_and(|subject| {
        let grant = state.security.grants.get(&holder(subject.role, &subject.name));
        state.security.cluster.is_none() || grant.is_some_and(|grant| grant.expires > now)
    });
    // An unreadable certificate is renewed too.
    !recorded || identity.is_due(now).unwrap_or(true)
}

/// Adopts and persists the cluster's trusted CAs.
async fn adopt(own: &OwnIdentity, state: &ClusterState) -> Result<(), RenewError> {
    if state.security.authorities.is_empty() {
        // Not caught up yet.
        return Ok(());
    }
    let wanted: wire::Credentials = credentials(state, Vec::new(), 0);
    let authorities: Vec<roster_tls::Der> = wanted.authorities.into_iter().map(Into::into).collect();
    let present = own.identity();
    // A lagging state may lack the CA that signed this controller's own certificate.
    let knows_signer = present
        .signer()
        .is_some_and(|signer| authorities.iter().any(|authority| roster_tls::fingerprint(authority) == signer));
    if !knows_signer || present.authorities == authorities && present.controllers == wanted.controllers {
        return Ok(());
    }
    swap(own, Identity { authorities, controllers: wanted.controllers, ..Identity::clone(&present) }).await
}

async fn swap(own: &OwnIdentity, identity: Identity) -> Result<(), RenewError> {
    let own = own.clone();
    Ok(blocking(move || own.swap(identity)).await?)
}

/// No peer accepts a certificate outside its validity period, so the controller signs another itself, which needs no
/// quorum. Returns whether it did.
async fn replace_if_invalid(own: &OwnIdentity, state: &ClusterState, now: Timestamp) -> Result<bool, RenewError> {
    let present = own.identity();
    let Err(problem) = present.certificate()?.check_validity(now) else { return Ok(false) };
    tracing::warn!(%problem, "this controller's certificate has expired or is not valid yet: it signs a new one itself");
    swap(own, sign_own(&present, state)?.0).await?;
    Ok(true)
}

/// The leader signs its own certificate; any other controller asks the leader.
async fn renew(own: &OwnIdentity, cluster: &Cluster, state: &ClusterState) -> Result<(), RenewError> {
    let present = own.identity();
    let leadership = *cluster.leadership().borrow();
    let renewed = if leadership.is_self {
        let (renewed, holder, grant) = sign_own(&present, state)?;
        cluster.change(Command::PutGrant { holder, grant }).await?;
        renewed
    } else {
        let leader = leadership.leader.ok_or(RenewError::NoLeader)?;
        let address = state.controllers.get(&leader).map(|controller| controller.address.clone());
        let address = address.filter(|address| !address.is_empty()).ok_or(RenewError::NoAddress(leader))?;
        let channel = connect(&[address], own.client()).await?;
        roster_tls::renew(channel, &present).await?
    };
    swap(own, renewed).await
}

fn sign_own(present: &Identity, state: &ClusterState) -> Result<(Identity, CertificateHolder, Grant), RenewError> {
    let subject = present.subject()?;
    let key = KeyAndRequest::generate(&subject.name)?;
    let lifetime = Duration::from_micros(state.settings.certificate_lifetime);
    let signed = sign(state, &key.request_der, subject.role, &subject.name, lifetime)?;
    let credentials = credentials(state, signed.certificate, present.peer.unwrap_or_default());
    Ok((Identity::assemble(key, credentials)?, holder(subject.role, &subject.name), signed.grant))
}
