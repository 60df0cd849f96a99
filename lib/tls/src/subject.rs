//! Parses what a certificate states about its holder. Verification is in `tls`.

use std::{fmt, str::FromStr, time::Duration};

use roster_model::{id::NodeId, time::Timestamp};
use sha2::{Digest, Sha256};
use x509_parser::prelude::{FromDer, X509Certificate, X509Name};

/// The backdating of earlier releases, whose serial numbers hold no times.
pub(crate) const MIN_BACKDATING: Duration = Duration::from_secs(5 * 60);

/// The role of a certificate's holder in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    Controller,
    Agent,
    Admin,
    Operator,
    Viewer,
}

impl Role {
    pub const ALL: [Role; 5] = [Role::Controller, Role::Agent, Role::Admin, Role::Operator, Role::Viewer];

    pub fn as_str(self) -> &'static str {
        match self {
            Role::Controller => "controller",
            Role::Agent => "agent",
            Role::Admin => "admin",
            Role::Operator => "operator",
            Role::Viewer => "viewer",
        }
    }

    /// Whether this is a user role; machines join with a token instead.
    pub fn is_person(self) -> bool {
        matches!(self, Role::Admin | Role::Operator | Role::Viewer)
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a role: use controller or agent for a machine; admin, operator or viewer for a user")]
pub struct UnknownRole(pub String);

impl FromStr for Role {
    type Err = UnknownRole;

    fn from_str(text: &str) -> Result<Self, UnknownRole> {
        Role::ALL.into_iter().find(|role| role.as_str() == text).ok_or_else(|| UnknownRole(text.to_owned()))
    }
}

/// The identity that a certificate represents.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Subject {
    /// The cluster's id; O in the certificate.
    pub cluster: String,
    /// OU in the certificate.
    pub role: Role,
    /// The name of the node, controller or user; CN in the certificate.
    pub name: String,
}

/// `role/name`.
impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.role, self.name)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    #[error("this is not an X.509 certificate")]
    Unreadable,
    #[error("the certificate's subject has no {0}, or several")]
    Missing(&'static str),
    #[error("the certificate's subject is not valid for a Roster cluster: {0}")]
    Role(#[from] UnknownRole),
    #[error("the certificate's subject has a bad name: {0}")]
    Name(#[from] roster_model::id::InvalidId),
}

impl Subject {
    pub fn from_certificate(der: &[u8]) -> Result<Self, CertificateError> {
        Ok(Certificate::read(der)?.subject)
    }

    fn from_name(name: &X509Name<'_>) -> Result<Self, CertificateError> {
        let cluster = only("O", name.iter_organization())?;
        let role = only("OU", name.iter_organizational_unit())?.parse()?;
        // The rules for node names also apply to controllers and users.
        let name = NodeId::new(only("CN", name.iter_common_name())?)?;
        Ok(Self { cluster, role, name: name.into() })
    }
}

fn only<'a>(
    what: &'static str,
    mut values: impl Iterator<Item = &'a x509_parser::x509::AttributeTypeAndValue<'a>>,
) -> Result<String, CertificateError> {
    match (values.next().and_then(|value| value.as_str().ok()), values.next()) {
        (Some(value), None) => Ok(value.to_owned()),
        _ => Err(CertificateError::Missing(what)),
    }
}

/// The parsed fields of a member's certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    pub subject: Subject,
    /// Hexadecimal; unique within the cluster.
    pub serial: String,
    pub issued: Timestamp,
    /// Orders the certificate among its holder's other certificates and removals. Later than `issued` only if one of
    /// those was dated by a clock that was ahead.
    pub logical_time: Timestamp,
    pub valid_from: Timestamp,
    pub expires: Timestamp,
}

impl Certificate {
    pub fn read(der: &[u8]) -> Result<Self, CertificateError> {
        let certificate = parse(der)?;
        let (valid_from, expires) = validity(&certificate);
        let [issued, logical_time] =
            serial_times(certificate.raw_serial()).unwrap_or([valid_from.plus(MIN_BACKDATING); 2]);
        Ok(Self {
            subject: Subject::from_name(certificate.subject())?,
            serial: hex::encode(certificate.raw_serial()),
            issued,
            logical_time,
            valid_from,
            expires,
        })
    }

    pub fn check_validity(&self, now: Timestamp) -> Result<(), ValidityError> {
        if self.expires <= now {
            Err(ValidityError::Expired(self.expires))
        } else if now < self.valid_from {
            Err(ValidityError::NotYetValid(self.valid_from))
        } else {
            Ok(())
        }
    }
}

/// The messages continue "the certificate ...".
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ValidityError {
    #[error("expired at {0}")]
    Expired(Timestamp),
    #[error("is not valid before {0}")]
    NotYetValid(Timestamp),
}

/// A positive serial number of 20 bytes, the maximum of RFC 5280: 12 random bytes, then the issue time and the logical
/// time in seconds, for which X.509 has no fields.
pub(crate) fn serial(times: [Timestamp; 2]) -> Vec<u8> {
    let mut random: [u8; 12] = rand::random();
    random[0] = random[0] & 0x3f | 0x40;
    let seconds = times.map(|time| u32::try_from(time.0 / 1_000_000).unwrap_or(u32::MAX));
    random.into_iter().chain(seconds.into_iter().flat_map(u32::to_be_bytes)).collect()
}

/// `None` for the 16-byte serial numbers of earlier releases.
fn serial_times(serial: &[u8]) -> Option<[Timestamp; 2]> {
    let time = |start: usize| {
        let bytes: [u8; 4] = serial.get(start..start + 4)?.try_into().ok()?;
        Some(Timestamp(u64::from(u32::from_be_bytes(bytes)) * 1_000_000))
    };
    Some([time(12)?, time(16)?])
}

/// Rejects trailing bytes, so that two parsers cannot disagree about a certificate.
pub(crate) fn parse(der: &[u8]) -> Result<X509Certificate<'_>, CertificateError> {
    match X509Certificate::from_der(der) {
        Ok(([], certificate)) => Ok(certificate),
        _ => Err(CertificateError::Unreadable),
    }
}

/// The start and end of a certificate's validity.
pub(crate) fn validity(certificate: &X509Certificate<'_>) -> (Timestamp, Timestamp) {
    let micros = |seconds: i64| Timestamp(u64::try_from(seconds).unwrap_or(0).saturating_mul(1_000_000));
    let validity = certificate.validity();
    (micros(validity.not_before.timestamp()), micros(validity.not_after.timestamp()))
}

/// SHA-256 of a certificate.
pub fn fingerprint(der: &[u8]) -> [u8; 32] {
    Sha256::digest(der).into()
}
