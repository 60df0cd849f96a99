//! Converts keys and certificates for rustls, and checks that they belong together.

use std::sync::Arc;

use rustls::{
    Error, RootCertStore,
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::CertifiedKey,
};

use crate::{CertificateError, Der, subject::parse};

#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("the private key cannot be read")]
    Key(#[source] rustls::pki_types::pem::Error),
    #[error("cannot configure TLS with this certificate, key and CAs")]
    Rustls(#[from] Error),
    #[error("no CA is trusted, so no certificate can be verified")]
    Verifier(#[from] rustls::server::VerifierBuilderError),
    #[error(transparent)]
    Certificate(#[from] CertificateError),
}

pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}

pub(crate) fn key(pem: &str) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(TlsError::Key)
}

pub(crate) fn roots(authorities: &[Vec<u8>]) -> Result<Arc<RootCertStore>, TlsError> {
    let mut roots = RootCertStore::empty();
    for authority in authorities {
        roots.add(CertificateDer::from(authority.clone()))?;
    }
    Ok(Arc::new(roots))
}

pub(crate) fn chain<'a>(certificates: impl Iterator<Item = &'a Der>) -> Vec<CertificateDer<'static>> {
    certificates.map(|der| CertificateDer::from(der.clone())).collect()
}

/// Whether `authority` signed `certificate`; only the issuer and the signature are checked.
pub(crate) fn signed_by(certificate: &[u8], authority: &[u8]) -> bool {
    match (parse(certificate), parse(authority)) {
        (Ok(certificate), Ok(authority)) => {
            certificate.issuer() == authority.subject()
                && certificate.verify_signature(Some(authority.public_key())).is_ok()
        }
        _ => false,
    }
}

/// Whether the key matches the certificate.
pub(crate) fn key_fits(certificate: &[u8], key_pem: &str) -> Result<bool, TlsError> {
    let key = provider().key_provider.load_private_key(key(key_pem)?)?;
    let certified = CertifiedKey::new(vec![CertificateDer::from(certificate.to_vec())], key);
    Ok(certified.keys_match().is_ok())
}
