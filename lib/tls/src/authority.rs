//! The cluster's certificate authority (CA), and the keys that it signs. All keys are ECDSA P-256.

use std::{
    fmt,
    time::{Duration, SystemTime},
};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType, SerialNumber,
};
use roster_model::time::Timestamp;
use rustls::pki_types::{CertificateDer, CertificateSigningRequestDer};
use time::OffsetDateTime;
use zeroize::Zeroizing;

use crate::{
    Der, Role, SERVER_NAME, Subject, fingerprint,
    subject::{CertificateError, MIN_BACKDATING, parse, serial, validity},
};

/// Lifetime of a CA, unless it is rotated earlier.
const AUTHORITY_LIFETIME: Duration = Duration::from_secs(10 * 365 * 24 * 3600);
/// Certificates are valid from this long before they are issued, which covers a clock that is set to local time.
const MAX_BACKDATING: Duration = Duration::from_secs(24 * 3600);
/// Maximum size of a certificate signing request (CSR); ours are under 300 bytes.
const MAX_REQUEST: usize = 4 * 1024;

#[derive(Debug, thiserror::Error)]
pub enum SignError {
    #[error("cannot generate a key")]
    Key(#[source] rcgen::Error),
    #[error("the signing request is refused: it is not a valid PKCS #10 request for an ECDSA P-256 key")]
    Request(#[source] rcgen::Error),
    #[error("the signing request is refused: it must hold an ECDSA P-256 key in at most {MAX_REQUEST} bytes")]
    Kind,
    #[error("the CA's certificate or key cannot be used")]
    Authority(#[source] rcgen::Error),
    #[error("the CA's key does not match its certificate")]
    Mismatch,
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    #[error("the CA has expired, or the certificate would expire immediately: rotate it")]
    Expired,
    #[error("cannot sign")]
    Sign(#[source] rcgen::Error),
}

/// A new private key and its certificate signing request (CSR). The key never leaves its holder.
pub struct KeyAndRequest {
    /// PKCS #8.
    pub key_pem: Zeroizing<String>,
    /// PKCS #10.
    pub request_der: Der,
}

impl KeyAndRequest {
    /// The name in the request is only informational; the CA sets the subject itself.
    pub fn generate(name: &str) -> Result<Self, SignError> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(SignError::Key)?;
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, name);
        let request = params.serialize_request(&key).map_err(SignError::Key)?;
        Ok(Self { key_pem: Zeroizing::new(key.serialize_pem()), request_der: request.der().to_vec() })
    }
}

impl fmt::Debug for KeyAndRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyAndRequest(…)")
    }
}

/// A CA certificate and its private key.
#[derive(Clone)]
pub struct Authority {
    certificate: Der,
    key_pem: Zeroizing<String>,
}

impl Authority {
    pub fn new(cluster: &str, now: SystemTime) -> Result<Self, SignError> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(SignError::Key)?;
        let params = authority_params(cluster, &key, now, now + AUTHORITY_LIFETIME);
        let certificate = params.self_signed(&key).map_err(SignError::Sign)?;
        Ok(Self { certificate: certificate.der().to_vec(), key_pem: Zeroizing::new(key.serialize_pem()) })
    }

    /// Loads a stored CA. Validates it now rather than at the first signature.
    pub fn from_parts(certificate: Der, key_pem: String) -> Result<Self, SignError> {
        let authority = Self { certificate, key_pem: Zeroizing::new(key_pem) };
        authority.issuer()?;
        Ok(authority)
    }

    pub fn certificate(&self) -> &[u8] {
        &self.certificate
    }

    /// PKCS #8, PEM.
    pub fn key_pem(&self) -> &str {
        &self.key_pem
    }

    pub fn digest(&self) -> [u8; 32] {
        fingerprint(&self.certificate)
    }

    /// Issues a certificate for the key in `request`, which proves possession of it. We set the subject and ignore
    /// everything else in the request. The certificate expires no later than the CA.
    pub fn sign(
        &self,
        request: &[u8],
        subject: &Subject,
        lifetime: Duration,
        now: SystemTime,
    ) -> Result<Der, SignError> {
        self.sign_with_logical_time(request, subject, lifetime, now, Some(now.into()))
    }

    /// Like [`Authority::sign`], and sets [`crate::Certificate::logical_time`]. With `None`, the certificate
    /// has the form of earlier releases, whose issue time follows from a fixed backdating.
    pub fn sign_with_logical_time(
        &self,
        request: &[u8],
        subject: &Subject,
        lifetime: Duration,
        now: SystemTime,
        logical_time: Option<Timestamp>,
    ) -> Result<Der, SignError> {
        if request.len() > MAX_REQUEST {
            return Err(SignError::Kind);
        }
        let request = CertificateSigningRequestDer::from(request);
        let request = CertificateSigningRequestParams::from_der(&request).map_err(SignError::Request)?;
        if request.public_key.algorithm() != &PKCS_ECDSA_P256_SHA256 {
            return Err(SignError::Kind);
        }
        let (_, authority_ends) = validity(&parse(&self.certificate)?);
        let authority_ends = SystemTime::UNIX_EPOCH + Duration::from_micros(authority_ends.0);
        let ends = (now + lifetime).min(authority_ends);
        if ends <= now {
            return Err(SignError::Expired);
        }
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, subject.cluster.as_str());
        params.distinguished_name.push(DnType::OrganizationalUnitName, subject.role.as_str());
        params.distinguished_name.push(DnType::CommonName, subject.name.as_str());
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if subject.role == Role::Controller {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
            let name = SERVER_NAME.try_into().map_err(SignError::Sign)?;
            params.subject_alt_names = vec![SanType::DnsName(name)];
        }
        params.use_authority_key_identifier_extension = true;
        params.serial_number =
            Some(SerialNumber::from_slice(&serial([now.into(), logical_time.unwrap_or(now.into())])));
        // Earlier releases count backdating as age, and would renew a short-lived certificate in a loop.
        let backdating = logical_time.map_or(MIN_BACKDATING, |_| (lifetime / 4).clamp(MIN_BACKDATING, MAX_BACKDATING));
        params.not_before = OffsetDateTime::from(now - backdating);
        params.not_after = OffsetDateTime::from(ends);
        let signed = params.signed_by(&request.public_key, &self.issuer()?).map_err(SignError::Sign)?;
        Ok(signed.der().to_vec())
    }

    /// Cross-signs the key of `next`, so that peers that trust only this CA accept certificates issued by `next`.
    pub fn cross_sign(&self, next: &Authority, now: SystemTime) -> Result<Der, SignError> {
        let (_, ends) = validity(&parse(&self.certificate)?);
        let ends = SystemTime::UNIX_EPOCH + Duration::from_micros(ends.0);
        let next_certificate = parse(&next.certificate)?;
        let cluster = next_certificate.subject().iter_organization().next().and_then(|name| name.as_str().ok());
        let key = KeyPair::from_pem(&next.key_pem).map_err(SignError::Authority)?;
        let mut params = authority_params(cluster.unwrap_or_default(), &key, now, ends);
        params.use_authority_key_identifier_extension = true;
        let signed = params.signed_by(&key, &self.issuer()?).map_err(SignError::Sign)?;
        Ok(signed.der().to_vec())
    }

    fn issuer(&self) -> Result<Issuer<'static, KeyPair>, SignError> {
        let key = KeyPair::from_pem(&self.key_pem).map_err(SignError::Authority)?;
        let certificate = CertificateDer::from(self.certificate.as_slice());
        if parse(&self.certificate)?.public_key().subject_public_key.data.as_ref() != key.public_key_raw() {
            return Err(SignError::Mismatch);
        }
        Issuer::from_ca_cert_der(&certificate, key).map_err(SignError::Authority)
    }
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Authority({})", hex::encode(self.digest()))
    }
}

/// The same key always gets the same subject name, whichever CA signs it.
fn authority_params(cluster: &str, key: &KeyPair, now: SystemTime, ends: SystemTime) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, cluster);
    // Each CA needs a unique name: a certificate names its issuer, and during a rotation there are two.
    let own = &hex::encode(fingerprint(key.public_key_raw()))[..16];
    params.distinguished_name.push(DnType::CommonName, format!("Roster authority {own}"));
    // Allow one subordinate CA: the next one, during a rotation.
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(1));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.serial_number = Some(SerialNumber::from_slice(&serial([Timestamp::from(now); 2])));
    // CA certificates are never renewed, so they must stay valid when the clock that dated them is set back.
    params.not_before = OffsetDateTime::UNIX_EPOCH;
    params.not_after = OffsetDateTime::from(ends);
    params
}
