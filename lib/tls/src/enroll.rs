//! Enrollment and certificate renewal.

use std::time::Duration;

use roster_proto::wire::{self, enroll_client::EnrollClient};
use tonic::{Status, body::Body, client::GrpcService, transport::Channel};

use crate::{
    ConnectError, Identity, IdentityError, KeyAndRequest, SignError, TlsError, Token, anonymous_client_config, connect,
    prove_key,
};

/// Timeout for one call. A controller without a leader responds immediately, so silence means a worse problem.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// A busy controller may miss the short timeout of one connection attempt, and nothing else repeats a join.
const CONNECT_RETRIES: usize = 2;

#[derive(Debug, thiserror::Error)]
pub enum EnrollError {
    #[error(transparent)]
    Key(#[from] SignError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error("the controller refused: {}", .0.message())]
    Refused(Status),
    #[error("the controller's response cannot be used")]
    Identity(#[from] IdentityError),
    #[error("the controller gave a certificate for {given:?} instead of {asked:?}")]
    OtherSubject { given: String, asked: String },
}

/// Joins with `token` as `request.name`; the rest of the request is filled in here.
pub async fn enroll(token: &Token, request: wire::EnrollRequest) -> Result<Identity, EnrollError> {
    let key = KeyAndRequest::generate(&request.name)?;
    enroll_with(key, token, request).await
}

/// Like [`enroll`], with an existing key. Retrying with the same key succeeds and does not use up the token.
pub async fn enroll_with(
    key: KeyAndRequest,
    token: &Token,
    request: wire::EnrollRequest,
) -> Result<Identity, EnrollError> {
    let config = anonymous_client_config(&token.cluster, token.authority)?;
    let mut connected = connect(&token.addresses, config.clone()).await;
    for _ in 0..CONNECT_RETRIES {
        if connected.as_ref().is_err_and(ConnectError::is_timeout) {
            connected = connect(&token.addresses, config.clone()).await;
        }
    }
    enroll_over(connected?, key, token, request).await
}

/// Enrolls over the trusted transport `way`: a connection verified against the token's CA, or the controller's local
/// socket.
pub async fn enroll_over<T>(
    way: T,
    key: KeyAndRequest,
    token: &Token,
    request: wire::EnrollRequest,
) -> Result<Identity, EnrollError>
where
    T: GrpcService<Body, ResponseBody = Body>,
{
    let name = request.name.clone();
    let request =
        wire::EnrollRequest { token: token.to_string(), signing_request: key.request_der.clone().into(), ..request };
    let mut request = tonic::Request::new(request);
    request.set_timeout(RESPONSE_TIMEOUT);
    let answer = EnrollClient::new(way).enroll(request).await.map_err(EnrollError::Refused)?;
    let identity = Identity::assemble(key, answer.into_inner())?;
    let asked = format!("{}/{name} of {}", token.role, token.cluster);
    let subject = identity.subject()?;
    let given = format!("{subject} of {}", subject.cluster);
    if given == asked { Ok(identity) } else { Err(EnrollError::OtherSubject { given, asked }) }
}

/// Gets a new certificate for the same subject, with a new key, over a connection authenticated with `present`.
pub async fn renew(channel: Channel, present: &Identity) -> Result<Identity, EnrollError> {
    let key = KeyAndRequest::generate(&present.subject()?.name)?;
    renew_with(channel, key, present).await
}

/// Like [`renew`], for a given key.
pub async fn renew_with(channel: Channel, key: KeyAndRequest, present: &Identity) -> Result<Identity, EnrollError> {
    let mut request = tonic::Request::new(wire::RenewRequest { signing_request: key.request_der.clone().into() });
    request.set_timeout(RESPONSE_TIMEOUT);
    let answer = EnrollClient::new(channel).renew(request).await.map_err(EnrollError::Refused)?;
    renewed_identity(key, answer.into_inner(), present)
}

/// Renews a node's certificate that has expired or is not valid yet, over a connection without a client certificate.
/// A retry must use the same `key`.
pub async fn renew_invalid(channel: Channel, key: KeyAndRequest, present: &Identity) -> Result<Identity, EnrollError> {
    let mut request = tonic::Request::new(wire::EnrollRequest {
        name: present.subject()?.name,
        signing_request: key.request_der.clone().into(),
        proof: Some(prove_key(present, &key.request_der)?),
        ..Default::default()
    });
    request.set_timeout(RESPONSE_TIMEOUT);
    let answer = EnrollClient::new(channel).enroll(request).await.map_err(EnrollError::Refused)?;
    renewed_identity(key, answer.into_inner(), present)
}

fn renewed_identity(
    key: KeyAndRequest,
    credentials: wire::Credentials,
    present: &Identity,
) -> Result<Identity, EnrollError> {
    let mut renewed = Identity::assemble(key, credentials)?;
    renewed.peer = renewed.peer.or(present.peer);
    let (asked, given) = (present.subject()?, renewed.subject()?);
    if asked == given {
        Ok(renewed)
    } else {
        let tell = |subject: &crate::Subject| format!("{subject} of {}", subject.cluster);
        Err(EnrollError::OtherSubject { given: tell(&given), asked: tell(&asked) })
    }
}
