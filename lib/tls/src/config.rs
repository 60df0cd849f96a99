//! The TLS configurations of a cluster member.

use std::sync::Arc;

use rustls::{
    ClientConfig, ServerConfig,
    client::WebPkiServerVerifier,
    server::{NoServerSessionStorage, WebPkiClientVerifier},
};

use crate::{
    Identity,
    tls::{ALPN, ControllersOnly, Inner, MembersOnly, TlsError, chain, client_builder, finished, key, provider, roots},
};

/// Client config for a member that connects to controllers.
pub fn client_config(identity: &Identity) -> Result<Arc<ClientConfig>, TlsError> {
    let inner = WebPkiServerVerifier::builder_with_provider(roots(&identity.authorities)?, provider()).build()?;
    let verifier = ControllersOnly { inner: Inner::Known(inner), cluster: identity.cluster.clone() };
    let config = client_builder(verifier)?;
    let config = config.with_client_auth_cert(chain(identity.certificates.iter()), key(&identity.key_pem)?)?;
    Ok(finished(config))
}

/// Server config for a controller. Client certificates are optional, but must be valid if presented.
pub fn server_config(identity: &Identity) -> Result<Arc<ServerConfig>, TlsError> {
    let inner = WebPkiClientVerifier::builder_with_provider(roots(&identity.authorities)?, provider())
        .allow_unauthenticated()
        .build()?;
    // Send the CAs with the certificate, so that a joining machine finds the one that its token names.
    let shown = identity.certificates.iter().chain(&identity.authorities);
    let verifier = MembersOnly { inner, cluster: identity.cluster.clone(), strangers: true };
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_client_cert_verifier(Arc::new(verifier))
        .with_single_cert(chain(shown), key(&identity.key_pem)?)?;
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}
