//! Signs certificates with the CA in the replicated state, so that any leader can do it.

use std::time::{Duration, SystemTime};

use roster_controller_core::state::{AuthorityRecord, CertificateHolder, ClusterState, Grant, Secret};
use roster_model::time::Timestamp;
use roster_proto::wire;
use roster_tls::{Authority, Certificate, CertificateError, Role, SignError, Subject, fingerprint};

#[derive(Debug, thiserror::Error)]
pub enum IssueError {
    #[error("this controller is in no cluster that others can join: create one with `rctl cluster init`")]
    NotInitialised,
    #[error("the cluster's CA is damaged: its key is not valid text")]
    Key,
    #[error(transparent)]
    Sign(#[from] SignError),
    #[error(transparent)]
    Certificate(#[from] CertificateError),
}

/// A certificate, with the record of it that the state stores.
#[derive(Debug)]
pub(crate) struct Signed {
    pub(crate) grant: Grant,
    pub(crate) certificate: roster_tls::Der,
}

/// The holder of a certificate with this subject.
pub(crate) fn holder(role: Role, name: &str) -> CertificateHolder {
    match role {
        Role::Controller => CertificateHolder::Controller(name.to_owned()),
        Role::Agent => CertificateHolder::Agent(name.to_owned()),
        Role::Admin | Role::Operator | Role::Viewer => CertificateHolder::User(name.to_owned()),
    }
}

/// Signs `request` for the holder with the current signing CA.
pub(crate) fn sign(
    state: &ClusterState,
    request: &[u8],
    role: Role,
    name: &str,
    lifetime: Duration,
) -> Result<Signed, IssueError> {
    sign_after_revocation(state, request, role, name, lifetime, None)
}

/// Like [`sign`], for a certificate that stays valid when those up to the logical time `revoked_until` are revoked.
pub(crate) fn sign_after_revocation(
    state: &ClusterState,
    request: &[u8],
    role: Role,
    name: &str,
    lifetime: Duration,
    revoked_until: Option<Timestamp>,
) -> Result<Signed, IssueError> {
    let cluster = state.security.cluster.as_ref().ok_or(IssueError::NotInitialised)?;
    let authority = authority_of(state.security.signing().ok_or(IssueError::NotInitialised)?)?;
    let subject = Subject { cluster: cluster.to_string(), role, name: name.to_owned() };
    let now = SystemTime::now();
    let issued = Timestamp::from(now);
    let earliest = match revoked_until {
        // Certificates store whole seconds.
        Some(until) => until.plus(Duration::from_secs(1)).max(issued),
        None => issued,
    };
    let logical_time = Some(state.security.next_logical_time(&holder(role, name), earliest));
    let certificate = authority.sign_with_logical_time(request, &subject, lifetime, now, logical_time)?;
    let read = Certificate::read(&certificate)?;
    let grant = Grant {
        serial: read.serial,
        request: fingerprint(request),
        authority: authority.digest(),
        issued,
        logical_time: logical_time.filter(|time| *time > issued),
        expires: read.expires,
    };
    Ok(Signed { grant, certificate })
}

pub(crate) fn authority_of(record: &AuthorityRecord) -> Result<Authority, IssueError> {
    let key = record.key.as_ref().ok_or(IssueError::NotInitialised)?;
    let key = std::str::from_utf8(key.expose()).map_err(|_| IssueError::Key)?;
    Ok(Authority::from_parts(record.certificate.clone(), key.to_owned())?)
}

/// Creates a CA, cross-signed by the current signing CA.
pub(crate) fn new_authority(state: &ClusterState) -> Result<AuthorityRecord, IssueError> {
    let cluster = state.security.cluster.as_ref().ok_or(IssueError::NotInitialised)?;
    let present = authority_of(state.security.signing().ok_or(IssueError::NotInitialised)?)?;
    let now = SystemTime::now();
    let next = Authority::new(cluster.as_str(), now)?;
    Ok(AuthorityRecord {
        certificate: next.certificate().to_vec(),
        key: Some(Secret::new(next.key_pem().as_bytes())),
        since: Timestamp::from(now),
        cross: Some(present.cross_sign(&next, now)?),
    })
}

/// Everything that a holder needs besides its private key.
pub(crate) fn credentials(state: &ClusterState, certificate: roster_tls::Der, peer: u64) -> wire::Credentials {
    let security = &state.security;
    let cross = security.signing().and_then(|authority| authority.cross.clone());
    let addresses = state.controllers.values().map(|controller| controller.address.clone());
    wire::Credentials {
        cluster: security.cluster.as_ref().map(ToString::to_string).unwrap_or_default(),
        certificates: std::iter::once(certificate).chain(cross).map(Into::into).collect(),
        authorities: security.authorities.iter().map(|authority| authority.certificate.clone().into()).collect(),
        controllers: addresses.filter(|address| !address.is_empty()).collect(),
        peer,
    }
}
