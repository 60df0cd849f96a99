//! Checks a certificate chain and its private key, given as one PEM text.

use roster_controller_core::state::Validity;
use roster_model::time::Timestamp;
use rustls::{
    InconsistentKeys,
    client::verify_server_name,
    crypto::aws_lc_rs,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem, pem::PemObject},
    server::ParsedCertificate,
    sign::CertifiedKey,
};
use x509_parser::{certificate::X509Certificate, extensions::GeneralName, time::ASN1Time};

/// No variant quotes the text, which contains a key.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BundleError {
    #[error("it is not valid PEM")]
    NotPem,
    #[error("it has no certificate (write the chain and the key into one file: `cat fullchain.pem key.pem`)")]
    NoCertificate,
    #[error(
        "it has no unencrypted private key (write the chain and the key into one file: `cat fullchain.pem key.pem`)"
    )]
    NoKey,
    #[error("its first certificate is not a valid X.509 version 3 certificate")]
    InvalidCertificate,
    #[error("its private key is not supported (use ECDSA, Ed25519, or RSA with at least 2048 bits)")]
    UnsupportedKey,
    #[error("its private key does not belong to its first certificate (put the site's certificate before the CA's)")]
    WrongKey,
    #[error("its certificate has no DNS name in subjectAltName")]
    NoNames,
    #[error("its certificate is only for {}", .0.join(", "))]
    OtherNames(Vec<String>),
}

/// The validity period is returned, not checked.
pub(crate) fn check(text: &[u8], host: &str) -> Result<Validity, BundleError> {
    std::str::from_utf8(text).map_err(|_| BundleError::NotPem)?;
    let chain = CertificateDer::pem_slice_iter(text).collect::<Result<Vec<_>, _>>().map_err(|_| BundleError::NotPem)?;
    let leaf = chain.first().ok_or(BundleError::NoCertificate)?.clone();
    let key = PrivateKeyDer::from_pem_slice(text).map_err(|error| match error {
        pem::Error::NoItemsFound => BundleError::NoKey,
        _ => BundleError::NotPem,
    })?;
    let parsed = ParsedCertificate::try_from(&leaf).map_err(|_| BundleError::InvalidCertificate)?;
    let (_, fields) = x509_parser::parse_x509_certificate(&leaf).map_err(|_| BundleError::InvalidCertificate)?;
    CertifiedKey::from_der(chain, key, &aws_lc_rs::default_provider()).map_err(|error| match error {
        rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => BundleError::WrongKey,
        _ => BundleError::UnsupportedKey,
    })?;
    if !ServerName::try_from(host).is_ok_and(|name| verify_server_name(&parsed, &name).is_ok()) {
        let names = dns_names(&fields);
        return Err(if names.is_empty() { BundleError::NoNames } else { BundleError::OtherNames(names) });
    }
    let validity = fields.validity();
    Ok(Validity { not_before: timestamp(validity.not_before), not_after: timestamp(validity.not_after) })
}

fn dns_names(certificate: &X509Certificate) -> Vec<String> {
    /// Enough for a message.
    const MAX_NAMES: usize = 10;
    let Ok(Some(extension)) = certificate.subject_alternative_name() else { return Vec::new() };
    let names = extension.value.general_names.iter().filter_map(|name| match name {
        GeneralName::DNSName(name) => Some(name.escape_debug().to_string()),
        _ => None,
    });
    names.take(MAX_NAMES).collect()
}

fn timestamp(time: ASN1Time) -> Timestamp {
    Timestamp(u64::try_from(time.timestamp()).unwrap_or(0).saturating_mul(1_000_000))
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;

    fn certificate(names: &[&str], key: &KeyPair) -> String {
        let mut parameters = CertificateParams::new(Vec::from_iter(names.iter().map(|name| name.to_string()))).unwrap();
        (parameters.not_before, parameters.not_after) = (date_time_ymd(1970, 1, 2), date_time_ymd(1970, 1, 3));
        parameters.self_signed(key).unwrap().pem()
    }

    #[test]
    fn a_wildcard_covers_one_label_and_the_key_may_come_first() {
        let key = KeyPair::generate().unwrap();
        let text = key.serialize_pem() + &certificate(&["*.lab.example"], &key);
        let day = 86_400_000_000;
        let validity = Validity { not_before: Timestamp(day), not_after: Timestamp(2 * day) };
        assert_eq!(check(text.as_bytes(), "ada.lab.example"), Ok(validity));
        for host in ["lab.example", "www.ada.lab.example"] {
            assert_eq!(check(text.as_bytes(), host), Err(BundleError::OtherNames(vec!["*.lab.example".into()])));
        }
    }

    #[test]
    fn each_mistake_has_its_own_error() {
        let (key, other) = (KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
        let (site, pem) = (certificate(&["shop.example"], &key), key.serialize_pem());
        let garbage = |label: &str| format!("-----BEGIN {label}-----\nAAAA\n-----END {label}-----\n");
        for (text, error) in [
            (pem.clone(), BundleError::NoCertificate),
            (site.clone(), BundleError::NoKey),
            (site.clone() + &garbage("ENCRYPTED PRIVATE KEY"), BundleError::NoKey),
            (site.clone() + &pem[..60], BundleError::NotPem),
            (garbage("CERTIFICATE") + &pem, BundleError::InvalidCertificate),
            (site.clone() + &garbage("PRIVATE KEY"), BundleError::UnsupportedKey),
            (certificate(&[], &other) + &site + &pem, BundleError::WrongKey),
            (certificate(&[], &key) + &pem, BundleError::NoNames),
        ] {
            assert_eq!(check(text.as_bytes(), "shop.example"), Err(error));
        }
    }
}
