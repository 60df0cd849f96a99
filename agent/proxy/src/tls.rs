//! Chooses a certificate by the host name that the client asks for.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::RwLock;
use rustls::{
    ServerConfig,
    crypto::{CryptoProvider, aws_lc_rs},
    pki_types::{CertificateDer, PrivateKeyDer, pem, pem::PemObject},
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};
use tokio_rustls::TlsAcceptor;

use crate::table::Certificates;

pub(crate) struct Tls {
    pub(crate) acceptor: TlsAcceptor,
    provider: Arc<CryptoProvider>,
    resolver: Arc<Resolver>,
}

#[derive(Debug, Default)]
struct Resolver(RwLock<BTreeMap<String, Arc<CertifiedKey>>>);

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
        let (provider, resolver) = (Arc::new(aws_lc_rs::default_provider()), Arc::new(Resolver::default()));
        let mut config = ServerConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .expect("aws-lc supports the default versions")
            .with_no_client_auth()
            .with_cert_resolver(resolver.clone());
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec(), b"http/1.0".to_vec()];
        Self { acceptor: Arc::new(config).into(), provider, resolver }
    }

    /// Replaces all certificates. Returns a warning for each that is unusable.
    pub(crate) fn set_certificates(&self, certificates: &Certificates) -> Vec<String> {
        let (mut keys, mut warnings) = (BTreeMap::new(), Vec::new());
        for (host, text) in &certificates.0 {
            match self.load(host, text.as_bytes()) {
                Ok(key) => drop(keys.insert(host.clone(), key)),
                Err(error) => warnings.push(format!(
                    "https://{host} is not served, because its certificate is unusable: {error}; supply the \
                     certificate chain and its private key as one PEM text"
                )),
            }
        }
        *self.resolver.0.write() = keys;
        warnings
    }

    fn load(&self, host: &str, text: &[u8]) -> Result<Arc<CertifiedKey>, CertificateError> {
        let chain = match CertificateDer::pem_slice_iter(text).collect::<Result<Vec<_>, pem::Error>>() {
            Ok(chain) if !chain.is_empty() => chain,
            _ => return Err(CertificateError::Chain),
        };
        // Checking an RSA key takes milliseconds, in which no connection is accepted.
        if let Some(loaded) = self.resolver.0.read().get(host).filter(|loaded| loaded.cert == chain) {
            return Ok(loaded.clone());
        }
        let key = PrivateKeyDer::from_pem_slice(text).map_err(|_| CertificateError::Key)?;
        Ok(Arc::new(CertifiedKey::from_der(chain, key, &self.provider).map_err(CertificateError::Unusable)?))
    }
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        // rustls has converted the name to lower case.
        self.0.read().get(hello.server_name()?.trim_end_matches('.')).cloned()
    }
}
