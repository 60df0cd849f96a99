//! One attempt to get a certificate from an ACME server (RFC 8555), with the HTTP-01 challenge.

use std::{sync::Arc, time::Duration};

use instant_acme::{
    Account, ChallengeStatus, ChallengeType, Identifier, Key, NewOrder, Order, OrderStatus, Problem, RetryPolicy,
};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use roster_controller_core::state::{AcmeOrder, CertificateStep, FailureKind, acme_file, command::Command};
use roster_model::{
    id::Version,
    node::NodeState,
    spec::{Content, Sealed},
};
use roster_util::error::chain;
use rustls::pki_types::PrivatePkcs8KeyDer;
use tokio::{
    sync::Mutex,
    time::{Instant, sleep, timeout},
};

use super::http_client::{self, RateLimit};
use crate::{
    cluster::{ChangeError, Cluster},
    nodes::route_acks::RouteAcks,
    security::{
        certificate_bundle::{self, BundleError},
        vault::{Vault, VaultError},
    },
};

const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(180);
/// The delays between requests for an order's status, unless the CA sends `Retry-After`.
const POLLING: RetryPolicy =
    RetryPolicy::new().initial_delay(Duration::from_millis(500)).backoff(1.25).timeout(ATTEMPT_TIMEOUT);
/// No limit of Let's Encrypt lasts longer, and a wrong header must not block a name forever.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(7 * 24 * 3600);
/// After this time, validation begins without the slow nodes: DNS may not point at them.
const ACK_TIMEOUT: Duration = Duration::from_secs(30);
const ACK_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A server may reject any nonce, and the library gives up after three in a row.
const NONCE_RETRIES: u32 = 5;
const BAD_NONCE: &str = "urn:ietf:params:acme:error:badNonce";
/// In characters. Errors are stored, and may quote the response of whichever server has the host name.
const MAX_ERROR: usize = 600;

#[derive(Debug, thiserror::Error)]
enum OrderError {
    #[error("cannot reach the CA")]
    Unreachable(#[source] instant_acme::Error),
    #[error("the CA reports: {}", detail(.0))]
    Refused(Problem),
    #[error("the CA reports: {}", detail(.0))]
    Validation(Problem),
    #[error(transparent)]
    RateLimited(RateLimit),
    #[error("the CA's response is not valid ACME")]
    Protocol(#[source] instant_acme::Error),
    #[error("the CA does not offer the HTTP-01 challenge")]
    NoChallenge,
    #[error("the CA has cancelled the order")]
    Cancelled,
    #[error("the CA did not complete the order within {} s", ATTEMPT_TIMEOUT.as_secs())]
    Timeout { retry_after: Duration },
    #[error("the CA's certificate is unusable")]
    Certificate(#[from] BundleError),
    #[error("cannot create a key or a certificate request")]
    Request(#[from] rcgen::Error),
    #[error(transparent)]
    Vault(#[from] VaultError),
    #[error(transparent)]
    Change(#[from] ChangeError),
}

impl From<instant_acme::Error> for OrderError {
    fn from(error: instant_acme::Error) -> Self {
        match error {
            instant_acme::Error::Api(problem) => Self::Refused(problem),
            error if http_client::is_transport_error(&error) => Self::Unreachable(error),
            instant_acme::Error::Timeout(next_poll) => {
                let retry_after = next_poll.map(|time| Instant::from_std(time) - Instant::now());
                Self::Timeout { retry_after: retry_after.unwrap_or_default() }
            }
            instant_acme::Error::Other(source) => match source.downcast() {
                Ok(limit) => Self::RateLimited(*limit),
                Err(source) => Self::Protocol(instant_acme::Error::Other(source)),
            },
            error => Self::Protocol(error),
        }
    }
}

fn detail(problem: &Problem) -> &str {
    problem.detail.as_deref().or(problem.r#type.as_deref()).unwrap_or("an unspecified error")
}

pub(super) struct Acme {
    cluster: Cluster,
    vault: Vault,
    route_acks: Arc<RouteAcks>,
    /// The account, with the URL of its ACME directory. Locked during registration, so that concurrent orders register
    /// once.
    account: Mutex<Option<(String, Account)>>,
}

impl Acme {
    pub(super) fn new(cluster: Cluster, vault: Vault, route_acks: Arc<RouteAcks>) -> Self {
        Self { cluster, vault, route_acks, account: Mutex::default() }
    }

    /// Continues the host name's order, or places one. Returns the result for the caller to commit.
    pub(super) async fn obtain(&self, host: &str, directory: &str) -> CertificateStep {
        let mut retries = 0;
        let error = loop {
            match timeout(ATTEMPT_TIMEOUT, self.attempt(host, directory)).await {
                Ok(Ok(issued)) => {
                    tracing::info!(host, directory, "got a certificate");
                    return issued;
                }
                Ok(Err(OrderError::Refused(problem)))
                    if problem.r#type.as_deref() == Some(BAD_NONCE) && retries < NONCE_RETRIES =>
                {
                    retries += 1;
                }
                Ok(Err(error)) => break error,
                Err(_) => break OrderError::Timeout { retry_after: Duration::ZERO },
            }
        };
        let (kind, retry_after) = match &error {
            OrderError::Unreachable(_) => (FailureKind::Unreachable, Duration::ZERO),
            OrderError::Validation(_) => (FailureKind::Validation, Duration::ZERO),
            OrderError::RateLimited(limit) => (FailureKind::RateLimited, limit.retry_after),
            OrderError::Timeout { retry_after } => (FailureKind::Other, *retry_after),
            _ => (FailureKind::Other, Duration::ZERO),
        };
        // The CA may have lost the account, or the trust store may get its root. A held lock means a new registration.
        if let Ok(mut account) = self.account.try_lock() {
            *account = None;
        }
        let printable = |character: char| if character.is_control() { ' ' } else { character };
        let error: String = chain(&error).trim_end_matches('.').chars().map(printable).take(MAX_ERROR).collect();
        tracing::warn!(host, directory, error, "cannot get a certificate");
        CertificateStep::Failed {
            directory: directory.to_owned(),
            kind,
            error,
            retry_after: retry_after.min(MAX_RETRY_AFTER),
        }
    }

    async fn attempt(&self, host: &str, directory: &str) -> Result<CertificateStep, OrderError> {
        let account = self.account(directory).await?;
        let stored = self.cluster.read().site_certificates.hosts.get(host).and_then(|record| record.order.clone());
        let (mut order, stored) = match stored.filter(|stored| stored.directory == directory) {
            Some(stored) => (account.order(stored.url.clone()).await?, stored),
            None => {
                // Handshakes with P-256 cost a fraction of those with the default, P-384.
                let key = self
                    .seal(KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?.serialize_pem().into_bytes())
                    .await?;
                let order = account.new_order(&NewOrder::new(&[Identifier::Dns(host.to_owned())])).await?;
                let (directory, url) = (directory.to_owned(), order.url().to_owned());
                let stored = AcmeOrder { directory, url, key, challenge: None };
                self.commit(host, stored.clone()).await?;
                (order, stored)
            }
        };
        let key = self.vault.open(&acme_file(), &stored.key).await?;
        let key = String::from_utf8_lossy(&key.0);
        let chain = loop {
            match order.state().status {
                OrderStatus::Pending => {
                    self.complete_challenge(host, &mut order, &stored).await?;
                    // The reason for an invalid order is found below.
                    if let Err(error) = order.poll_ready(&POLLING).await
                        && order.state().status != OrderStatus::Invalid
                    {
                        return Err(error.into());
                    }
                }
                OrderStatus::Ready => {
                    let mut parameters = CertificateParams::new([host.to_owned()])?;
                    parameters.distinguished_name = DistinguishedName::new();
                    let request = parameters.serialize_request(&KeyPair::from_pem(&key)?)?;
                    order.finalize_csr(request.der()).await?;
                    break order.poll_certificate(&POLLING).await?;
                }
                OrderStatus::Processing => break order.poll_certificate(&POLLING).await?,
                OrderStatus::Valid => break order.certificate().await?.ok_or(OrderError::Cancelled)?,
                OrderStatus::Invalid => return Err(reason_for_invalid(&mut order).await?),
            }
        };
        let pem = format!("{}\n{key}", chain.trim_end()).into_bytes();
        let validity = certificate_bundle::check(&pem, host)?;
        Ok(CertificateStep::Issued { directory: directory.to_owned(), pem: self.seal(pem).await?, validity })
    }

    /// Asks the CA to validate, once every node can respond to it.
    async fn complete_challenge(&self, host: &str, order: &mut Order, stored: &AcmeOrder) -> Result<(), OrderError> {
        let mut authorizations = order.authorizations();
        // An order for one name has one authorization.
        let mut authorization = authorizations.next().await.ok_or(OrderError::NoChallenge)??;
        if authorization.challenges.iter().any(|challenge| challenge.status != ChallengeStatus::Pending) {
            return Ok(());
        }
        let mut challenge = authorization.challenge(ChallengeType::Http01).ok_or(OrderError::NoChallenge)?;
        let response = (challenge.token.clone(), challenge.key_authorization().as_str().to_owned());
        let version = self.commit(host, AcmeOrder { challenge: Some(response), ..stored.clone() }).await?;
        let deadline = Instant::now() + ACK_TIMEOUT;
        while !self.all_nodes_have(version) && Instant::now() < deadline {
            sleep(ACK_POLL_INTERVAL).await;
        }
        Ok(challenge.set_ready().await?)
    }

    /// Includes the nodes that have yet to connect to a new leader.
    fn all_nodes_have(&self, version: Version) -> bool {
        let (state, reached) = (self.cluster.read(), self.route_acks.nodes_at(version));
        state.nodes.values().all(|node| node.state == NodeState::Down || reached.contains(&node.id))
    }

    /// Registering a known key returns its account, so only the key is stored.
    async fn account(&self, directory: &str) -> Result<Account, OrderError> {
        let mut cached = self.account.lock().await;
        if let Some((_, account)) = cached.as_ref().filter(|(cached_directory, _)| cached_directory == directory) {
            return Ok(account.clone());
        }
        if self.cluster.read().site_certificates.account_key.is_none() {
            let key = self.seal(Key::generate_pkcs8()?.1.secret_pkcs8_der().to_vec()).await?;
            self.cluster.change(Command::UseAcmeKey { key }).await?;
        }
        let sealed = self.cluster.read().site_certificates.account_key.clone().ok_or(VaultError::Stopping)?;
        let der = PrivatePkcs8KeyDer::from(self.vault.open(&acme_file(), &sealed).await?.0.to_vec());
        let key = (Key::from_pkcs8_der(der.clone_key())?, der.into());
        let builder = Account::builder_with_http(http_client::new().await?);
        let (account, _credentials) = builder.create_from_key(key, directory.to_owned()).await?;
        *cached = Some((directory.to_owned(), account.clone()));
        Ok(account)
    }

    async fn seal(&self, bytes: Vec<u8>) -> Result<Sealed, VaultError> {
        self.vault.seal_one(&acme_file(), &Content(bytes.into())).await
    }

    async fn commit(&self, host: &str, order: AcmeOrder) -> Result<Version, ChangeError> {
        let command = Command::AdvanceCertificate { host: host.to_owned(), step: CertificateStep::Ordered(order) };
        Ok(self.cluster.change(command).await?.version)
    }
}

/// The challenge's error is more specific than the order's.
async fn reason_for_invalid(order: &mut Order) -> Result<OrderError, OrderError> {
    if let Some(authorization) = order.authorizations().next().await
        && let Some(problem) = authorization?.challenges.iter().find_map(|challenge| challenge.error.clone())
    {
        return Ok(OrderError::Validation(problem));
    }
    Ok(order.state().error.clone().map_or(OrderError::Cancelled, OrderError::Refused))
}
