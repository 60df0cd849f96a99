//! Mutual TLS between two nodes.
//!
//! Node certificates are client certificates, and are accepted for a server only here, where one node calls another.
//! These connections have their own ALPN protocol, so that no other protocol is ever used by mistake.

use std::sync::Arc;

use rustls::{
    ClientConfig, Error, ServerConfig,
    client::{
        Resumption,
        danger::{ServerCertVerified, ServerCertVerifier},
    },
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::{NoServerSessionStorage, WebPkiClientVerifier, danger::ClientCertVerifier},
};

use crate::{
    Identity, Role, Subject,
    keys::{TlsError, chain, key, provider, roots},
    signatures::tls13_signatures,
    tls::{Impostor, MembersOnly},
};

const ALPN: &[u8] = b"roster-layers";

/// Server config for a node. Clients need a certificate of the cluster; the caller must check that it is a node's.
pub fn node_server_config(identity: &Identity) -> Result<Arc<ServerConfig>, TlsError> {
    let verifier = MembersOnly { inner: members(identity)?, cluster: identity.cluster.clone(), strangers: false };
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_client_cert_verifier(Arc::new(verifier))
        .with_single_cert(chain(identity.certificates.iter()), key(&identity.key_pem)?)?;
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

/// Client config that trusts only `node`.
pub fn node_client_config(identity: &Identity, node: &str) -> Result<Arc<ClientConfig>, TlsError> {
    let verifier = ThisNode { inner: members(identity)?, cluster: identity.cluster.clone(), node: node.to_owned() };
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_client_auth_cert(chain(identity.certificates.iter()), key(&identity.key_pem)?)?;
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

fn members(identity: &Identity) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    Ok(WebPkiClientVerifier::builder_with_provider(roots(&identity.authorities)?, provider()).build()?)
}

#[derive(Debug)]
struct ThisNode {
    inner: Arc<dyn ClientCertVerifier>,
    cluster: String,
    node: String,
}

impl ServerCertVerifier for ThisNode {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.inner.verify_client_cert(end_entity, intermediates, now)?;
        let subject = Subject::from_certificate(end_entity).map_err(|_| Impostor::NoSubject)?;
        if subject.role != Role::Agent || subject.cluster != self.cluster || subject.name != self.node {
            return Err(Impostor::OtherNode(format!("{subject} of {}", subject.cluster), self.node.clone()).into());
        }
        Ok(ServerCertVerified::assertion())
    }

    tls13_signatures!();
}
