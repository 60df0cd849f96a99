//! Chooses a certificate by the host name that the client asks for.
//!
//! A site without a certificate gets a self-signed one. A CA's validation accepts that when a CDN or a redirect leads
//! it to port 443, so the first certificate can arrive.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use parking_lot::RwLock;
use rcgen::{CertificateParams, DnType, KeyPair};
use rustls::{
    ServerConfig,
    crypto::{CryptoProvider, aws_lc_rs},
    pki_types::{CertificateDer, PrivateKeyDer, pem, pem::PemObject},
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};
use tokio_rustls::TlsAcceptor;

use crate::table::{Certificates, Table};

pub(crate) struct Tls {
    pub(crate) acceptor: TlsAcceptor,
    provider: Arc<CryptoProvider>,
    resolver: Arc<Resolver>,
}

#[derive(Debug)]
struct Resolver {
    keys: RwLock<BTreeMap<String, Arc<CertifiedKey>>>,
    /// The host names that have an `https` route.
    sites: RwLock<BTreeSet<String>>,
    self_signed: Arc<CertifiedKey>,
}

/// Says nothing about the text's content, which includes a private key.
#[derive(Debug, thiserror::Error)]
enum CertificateError {
    #[error("it has no valid PEM certificate")]
    Chain,
    #[error("it has no valid, unencrypted PEM private key")]
    Key,
    #[error("its private key is unsupported, or does not belong to its first certificate ({0})")]
    Unusable(rustls::Error),
}

impl Tls {
    pub(crate) fn new() -> Self {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let self_signed = Arc::new(self_signed(&provider));
        let resolver = Arc::new(Resolver { keys: RwLock::default(), sites: RwLock::default(), self_signed });
        let mut config = ServerConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .expect("aws-lc supports the default versions")
            .with_no_client_auth()
            .with_cert_resolver(resolver.clone());
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec(), b"http/1.0".to_vec()];
        Self { acceptor: Arc::new(config).into(), provider, resolver }
    }

    pub(crate) fn set_sites(&self, table: &Table) {
        let sites = table.sites.iter().filter(|(_, routes)| routes.iter().any(|route| route.https));
        *self.resolver.sites.write() = sites.map(|(host, _)| host.clone()).collect();
    }

    /// Replaces all certificates. Returns a warning for each that is unusable.
    pub(crate) fn set_certificates(&self, certificates: &Certificates) -> Vec<String> {
        let (mut keys, mut warnings) = (BTreeMap::new(), Vec::new());
        for (host, text) in &certificates.0 {
            match self.load(host, text.as_bytes()) {
                Ok(key) => drop(keys.insert(host.clone(), key)),
                Err(error) => warnings.push(format!(
                    "https://{host} has a self-signed certificate, because its own is unusable: {error}; supply the \
                     certificate chain and its private key as one PEM text"
                )),
            }
        }
        *self.resolver.keys.write() = keys;
        warnings
    }

    fn load(&self, host: &str, text: &[u8]) -> Result<Arc<CertifiedKey>, CertificateError> {
        let chain = match CertificateDer::pem_slice_iter(text).collect::<Result<Vec<_>, pem::Error>>() {
            Ok(chain) if !chain.is_empty() => chain,
            _ => return Err(CertificateError::Chain),
        };
        // Checking an RSA key takes milliseconds, in which no connection is accepted.
        if let Some(loaded) = self.resolver.keys.read().get(host).filter(|loaded| loaded.cert == chain) {
            return Ok(loaded.clone());
        }
        let key = PrivateKeyDer::from_pem_slice(text).map_err(|_| CertificateError::Key)?;
        Ok(Arc::new(CertifiedKey::from_der(chain, key, &self.provider).map_err(CertificateError::Unusable)?))
    }
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        // rustls has converted the name to lower case.
        let host = hello.server_name()?.trim_end_matches('.');
        let key = self.keys.read().get(host).cloned();
        key.or_else(|| self.sites.read().contains(host).then(|| self.self_signed.clone()))
    }
}

/// Browsers show its subject. It is valid from 1975 to 4096, so the host's clock does not matter.
fn self_signed(provider: &CryptoProvider) -> CertifiedKey {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("aws-lc generates ECDSA keys");
    let mut parameters = CertificateParams::new(["roster.invalid".to_owned()]).expect("the name is valid");
    parameters.distinguished_name.push(DnType::CommonName, "Roster: this site has no certificate yet");
    let certificate = parameters.self_signed(&key).expect("the parameters are valid");
    CertifiedKey::from_der(vec![certificate.into()], key.into(), provider).expect("the key belongs to the certificate")
}
