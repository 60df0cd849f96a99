//! Decides which certificate each host name of an `https` route uses, and when to order the next. The inputs are the
//! routes' secrets, the certificates' validity, and earlier failures with the CA's rate limits.
//!
//! Not here: the certificates of the cluster's members, which are in [`super::Security`].

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use imbl::OrdMap;
use roster_model::{
    id::FileName,
    spec::{FileId, FileKind, Sealed},
    time::Timestamp,
};
use serde::{Deserialize, Serialize};

use super::{ClusterState, Service, is_default};

const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(24 * 3600);
/// Let's Encrypt allows this many failed validations of a name at once, and restores one in each interval.
const ALLOWED_FAILURES: u32 = 5;
pub(super) const FAILURE_REFILL_INTERVAL: Duration = Duration::from_secs(12 * 60);
/// Let's Encrypt issues five certificates per week for one name.
const MIN_RENEWAL_INTERVAL: Duration = Duration::from_secs(2 * 24 * 3600);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SiteCertificates {
    /// The private key of the cluster's ACME account, in PKCS #8.
    pub account_key: Option<Sealed>,
    pub hosts: OrdMap<String, Arc<SiteCertificate>>,
}

/// What is known about one host name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SiteCertificate {
    pub issued: Option<IssuedCertificate>,
    pub order: Option<AcmeOrder>,
    /// Cleared when a certificate is issued.
    pub failure: Option<OrderFailure>,
    pub supplied: Option<SuppliedCertificate>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub previous: Option<PreviousCertificate>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plain_http: Option<PlainHttp>,
}

/// A supplied certificate that the routes no longer name. It is served until an ordered one arrives.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreviousCertificate {
    /// The name under which `pem` is sealed. The secret itself may be gone.
    pub secret: FileId,
    pub pem: Sealed,
    pub validity: Validity,
}

/// The routes that have moved from `http` to `https`, and are served with both schemes until the leader ends that.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlainHttp {
    pub since: Timestamp,
    pub paths: BTreeSet<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Validity {
    pub not_before: Timestamp,
    pub not_after: Timestamp,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuedCertificate {
    pub directory: String,
    /// The chain and the key, in PEM.
    pub pem: Sealed,
    pub validity: Validity,
    /// By the leader's clock, whereas `validity` is by the CA's.
    pub received: Timestamp,
}

/// An order in progress, with all that the next leader needs to complete it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcmeOrder {
    pub directory: String,
    pub url: String,
    /// The future certificate's private key, in PEM.
    pub key: Sealed,
    /// The token of the HTTP-01 challenge, and the response to it.
    pub challenge: Option<(String, String)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderFailure {
    pub directory: String,
    pub at: Timestamp,
    pub kind: FailureKind,
    pub error: String,
    /// The consecutive failures with this directory, except those of [`FailureKind::Unreachable`].
    pub count: u32,
    /// How long after `at` the CA has restored all allowed failures.
    #[serde(default, skip_serializing_if = "is_default")]
    pub refill_time: Duration,
    /// How long after `at` the CA accepts the next attempt, by its `Retry-After` header.
    #[serde(default, skip_serializing_if = "is_default")]
    pub retry_after: Duration,
    /// An apply has ended the backoff, so only the CA's limits delay the next attempt.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_retry_requested: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailureKind {
    /// The CA did not respond, so the attempt does not count against its rate limits.
    Unreachable,
    /// The CA did not get the challenge's response from the host name.
    Validation,
    Other,
    /// The CA refuses requests for a while, because of a rate limit or its load.
    RateLimited,
}

/// The result of checking one revision of a route's secret. The state machine cannot decrypt that itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SuppliedCertificate {
    pub revision: String,
    /// The error says why the secret is unusable for the host name.
    pub validity: Result<Validity, String>,
}

/// A change to the record of one host name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CertificateStep {
    Ordered(AcmeOrder),
    Issued {
        directory: String,
        pem: Sealed,
        validity: Validity,
    },
    Failed {
        directory: String,
        kind: FailureKind,
        error: String,
        #[serde(default, skip_serializing_if = "is_default")]
        retry_after: Duration,
    },
    Checked(SuppliedCertificate),
    Forget,
    EndPlainHttp,
}

impl Validity {
    pub fn lifetime(&self) -> Duration {
        self.not_after.since(self.not_before)
    }

    pub fn contains(&self, time: Timestamp) -> bool {
        (self.not_before..self.not_after).contains(&time)
    }
}

impl IssuedCertificate {
    /// When the certificate is renewed: after two thirds of its lifetime. The lower bound keeps a leader whose clock is
    /// ahead from ordering in a loop.
    pub fn renewal_time(&self) -> Timestamp {
        let third = self.validity.lifetime() / 3;
        self.validity.not_before.plus(2 * third).max(self.received.plus(third.min(MIN_RENEWAL_INTERVAL)))
    }
}

impl OrderFailure {
    pub fn next_attempt(&self) -> Timestamp {
        let backoff = if self.is_retry_requested { Duration::ZERO } else { self.backoff() };
        self.at.plus(backoff).max(self.earliest_attempt())
    }

    /// When the CA's limits allow another attempt. They are a token bucket of `ALLOWED_FAILURES`, which is full again
    /// after `refill_time`, and an attempt needs one token.
    pub fn earliest_attempt(&self) -> Timestamp {
        let until_refill = self.refill_time.saturating_sub((ALLOWED_FAILURES - 1) * FAILURE_REFILL_INTERVAL);
        self.at.plus(until_refill.max(self.retry_after))
    }

    /// The delay after this failure. Let's Encrypt asks for an exponential backoff of up to a day, and finally pauses a
    /// name that fails more often.
    fn backoff(&self) -> Duration {
        match (self.kind, self.count) {
            (FailureKind::Unreachable, _) | (_, ..=1) => MINUTE,
            (_, count) => DAY.min(10 * MINUTE * 2_u32.saturating_pow(count - 2)),
        }
    }
}

impl SiteCertificate {
    pub fn failure_with(&self, directory: &str) -> Option<&OrderFailure> {
        self.failure.as_ref().filter(|failure| failure.directory == directory)
    }

    /// The certificate for routes that name no secret.
    fn stored_certificate(&self) -> Option<(&Sealed, Validity)> {
        match &self.previous {
            Some(previous) => Some((&previous.pem, previous.validity)),
            None => self.issued.as_ref().map(|issued| (&issued.pem, issued.validity)),
        }
    }

    /// When to place or continue an order with this directory.
    pub fn order_time(&self, directory: &str) -> Timestamp {
        let issued = self.issued.as_ref().filter(|issued| issued.directory == directory && self.previous.is_none());
        let renewal = issued.map(IssuedCertificate::renewal_time);
        renewal.max(self.failure_with(directory).map(OrderFailure::next_attempt)).unwrap_or(Timestamp(0))
    }

    /// Until when the record is kept without a route, so that adding the route again neither orders another
    /// certificate nor resets the backoff.
    pub fn kept_until(&self) -> Timestamp {
        let expiry = self.issued.as_ref().map(|issued| issued.validity.not_after);
        expiry.max(self.failure.as_ref().map(|failure| failure.at.plus(60 * MINUTE))).unwrap_or(Timestamp(0))
    }
}

/// The name under which the account key, and the keys and certificates of orders, are sealed.
pub fn acme_file() -> FileId {
    FileId { kind: FileKind::Secret, name: FileName::new("roster.acme").expect("the name is valid") }
}

/// The host names of the services' `https` routes, each with the first secret that a route names for it.
fn route_secrets<'a>(services: impl Iterator<Item = &'a Arc<Service>>) -> BTreeMap<&'a str, Option<FileId>> {
    let mut secrets: BTreeMap<&str, Option<FileId>> = BTreeMap::new();
    for route in services.flat_map(|service| &service.spec.routes).filter(|route| route.https) {
        let secret = secrets.entry(&route.host).or_default();
        *secret = secret.take().or_else(|| route.certificate_file());
    }
    secrets
}

impl ClusterState {
    /// The host names of all `https` routes, each with the secret that supplies its certificate, if one does.
    pub fn https_hosts(&self) -> BTreeMap<&str, Option<FileId>> {
        let mut hosts = route_secrets(self.services.values().filter(|service| service.removing));
        // A service that is being removed keeps a name only until another one has it.
        hosts.append(&mut route_secrets(self.services.values().filter(|service| !service.removing)));
        hosts
    }

    /// The chain and key that the nodes serve for an entry of [`Self::https_hosts`].
    pub fn served_certificate(&self, host: &str, secret: Option<&FileId>) -> Option<&Sealed> {
        match secret {
            Some(secret) => self.files.get(secret)?.sealed().map(Arc::as_ref),
            None => Some(self.site_certificates.hosts.get(host)?.stored_certificate()?.0),
        }
    }

    /// The name under which [`Self::served_certificate`] is sealed.
    pub fn served_certificate_file(&self, host: &str, secret: Option<&FileId>) -> FileId {
        let previous = self.site_certificates.hosts.get(host).and_then(|record| record.previous.as_ref());
        secret.or(previous.map(|previous| &previous.secret)).cloned().unwrap_or_else(acme_file)
    }

    /// The result of checking the secret's current content. `None` if the leader has yet to check it.
    pub fn supplied_certificate(&self, host: &str, secret: &FileId) -> Option<&SuppliedCertificate> {
        let revision = &self.files.get(secret)?.revision;
        self.site_certificates.hosts.get(host)?.supplied.as_ref().filter(|checked| checked.revision == *revision)
    }

    /// The validity of [`Self::served_certificate`].
    pub fn served_validity(&self, host: &str, secret: Option<&FileId>) -> Option<Validity> {
        match secret {
            Some(secret) => self.supplied_certificate(host, secret)?.validity.as_ref().ok().copied(),
            None => Some(self.site_certificates.hosts.get(host)?.stored_certificate()?.1),
        }
    }
}
