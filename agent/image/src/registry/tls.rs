//! Verifies the certificates of registries.
//!
//! `openssl req -x509` marks a self-signed certificate as a CA, which the Web PKI's rules forbid for a server. Like Docker
//! and curl, the verifier accepts a certificate that is itself trusted, if its name and dates are valid.

use std::sync::Arc;

use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{self, WebPkiSupportedAlgorithms, aws_lc_rs},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
};

/// Trusts the host's certificates and the `additional` ones.
pub(super) fn client_config(additional: &[CertificateDer<'static>]) -> ClientConfig {
    let host = rustls_native_certs::load_native_certs();
    for error in &host.errors {
        tracing::warn!(%error, "cannot read some of the host's CA certificates");
    }
    ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("the provider supports the default versions")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier::new([&host.certs, additional].concat())))
        .with_no_client_auth()
}

#[derive(Debug)]
struct Verifier {
    trusted: Vec<CertificateDer<'static>>,
    roots: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    fn new(trusted: Vec<CertificateDer<'static>>) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());
        Self { trusted, roots, algorithms: aws_lc_rs::default_provider().signature_verification_algorithms }
    }

    /// Verifies a certificate whose chain was rejected with `rejection`.
    fn verify_without_chain(
        &self,
        certificate: &CertificateDer<'_>,
        now: UnixTime,
        rejection: Error,
    ) -> Result<(), Error> {
        let Ok((_, parsed)) = x509_parser::parse_x509_certificate(certificate) else { return Err(rejection) };
        if !self.trusted.iter().any(|trusted| trusted == certificate) {
            return Err(if parsed.issuer() == parsed.subject() {
                CertificateError::UnknownIssuer.into()
            } else {
                rejection
            });
        }
        match i64::try_from(now.as_secs()).unwrap_or(i64::MAX) {
            now if now < parsed.validity().not_before.timestamp() => Err(CertificateError::NotValidYet.into()),
            now if now > parsed.validity().not_after.timestamp() => Err(CertificateError::Expired.into()),
            _ => Ok(()),
        }
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(certificate)?;
        verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, intermediates, now, self.algorithms.all)
            .or_else(|rejection| self.verify_without_chain(certificate, now, rejection))?;
        verify_server_name(&parsed, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};

    use super::*;

    fn self_signed() -> CertificateDer<'static> {
        let mut parameters = CertificateParams::new(["registry.test".to_owned()]).unwrap();
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        (parameters.not_before, parameters.not_after) = (date_time_ymd(2020, 1, 1), date_time_ymd(2030, 1, 1));
        parameters.self_signed(&KeyPair::generate().unwrap()).unwrap().der().clone()
    }

    #[test]
    fn a_self_signed_certificate_needs_trust_its_name_and_its_dates() {
        let trusted = self_signed();
        let verifier = Verifier::new(vec![trusted.clone()]);
        let verify = |certificate: &CertificateDer<'_>, name: &'static str, year: u64| {
            let now = UnixTime::since_unix_epoch(Duration::from_secs((year - 1970) * 365 * 86_400));
            verifier.verify_server_cert(certificate, &[], &name.try_into().unwrap(), &[], now).map(drop)
        };
        assert_eq!(verify(&trusted, "registry.test", 2025), Ok(()));
        assert_eq!(verify(&self_signed(), "registry.test", 2025), Err(CertificateError::UnknownIssuer.into()));
        assert_eq!(verify(&trusted, "registry.test", 2015), Err(CertificateError::NotValidYet.into()));
        assert_eq!(verify(&trusted, "registry.test", 2035), Err(CertificateError::Expired.into()));
        assert!(verify(&trusted, "other.test", 2025).unwrap_err().to_string().contains("not valid for name"));
    }
}
