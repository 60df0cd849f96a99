//! TLS configurations for identities: TLS 1.3, HTTP/2, and only certificates from the cluster's own CAs.
//!
//! Sessions are never resumed: a resumed session would not be verified again, and could outlive its CA.

use std::{cell::RefCell, sync::Arc};

use rustls::{
    ClientConfig, DistinguishedName, Error, RootCertStore, ServerConfig,
    client::{
        Resumption, WebPkiServerVerifier,
        danger::{ServerCertVerified, ServerCertVerifier},
    },
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::{
        NoServerSessionStorage, WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};

use crate::{
    Der, Identity, Role, Subject, fingerprint,
    keys::{TlsError, chain, key, provider, roots},
    signatures::tls13_signatures,
};

const ALPN: &[u8] = b"h2";

/// Why a peer's certificate was rejected. Carried inside the rustls error.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Impostor {
    #[error(
        "it does not have the CA that the join token names: the token is for another cluster, or the CA \
         was rotated since; make a new token"
    )]
    OtherAuthority,
    #[error("its certificate belongs to {0}, not to a controller of this cluster")]
    NotAController(String),
    #[error("its certificate belongs to {0}, not to node {1} of this cluster")]
    OtherNode(String, String),
    #[error("its certificate has no subject of a Roster cluster")]
    NoSubject,
}

impl From<Impostor> for Error {
    fn from(impostor: Impostor) -> Self {
        Error::InvalidCertificate(rustls::CertificateError::Other(rustls::OtherError(Arc::new(impostor))))
    }
}

/// Client config for a machine that has only a join token. Trusts only a controller of the token's cluster that
/// presents the CA with this digest.
pub fn anonymous_client_config(cluster: &str, authority: [u8; 32]) -> Result<Arc<ClientConfig>, TlsError> {
    let verifier = ControllersOnly { inner: Inner::Pinned(authority), cluster: cluster.to_owned() };
    Ok(finished(client_builder(verifier)?.with_no_client_auth()))
}

fn client_builder(
    verifier: ControllersOnly,
) -> Result<rustls::ConfigBuilder<ClientConfig, rustls::client::WantsClientCert>, TlsError> {
    let builder = ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[&rustls::version::TLS13])?;
    Ok(builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier)))
}

fn finished(mut config: ClientConfig) -> Arc<ClientConfig> {
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.resumption = Resumption::disabled();
    Arc::new(config)
}

/// Accepts only a controller of the cluster, by the certificate's subject, whatever else the CA has signed.
#[derive(Debug)]
struct ControllersOnly {
    inner: Inner,
    cluster: String,
}

#[derive(Debug)]
enum Inner {
    Known(Arc<WebPkiServerVerifier>),
    /// SHA-256 of the CA certificate.
    Pinned([u8; 32]),
}

impl ServerCertVerifier for ControllersOnly {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let pinned;
        let verifier = match &self.inner {
            Inner::Known(verifier) => verifier,
            Inner::Pinned(digest) => {
                let authority = intermediates.iter().find(|shown| fingerprint(shown) == *digest);
                let authority = authority.ok_or(Impostor::OtherAuthority)?;
                let mut roots = RootCertStore::empty();
                roots.add(authority.clone().into_owned())?;
                pinned = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider())
                    .build()
                    .map_err(|error| Error::General(error.to_string()))?;
                &pinned
            }
        };
        let verified = verifier.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)?;
        let subject = Subject::from_certificate(end_entity).map_err(|_| Impostor::NoSubject)?;
        if subject.role != Role::Controller || subject.cluster != self.cluster {
            return Err(Impostor::NotAController(format!("{subject} of {}", subject.cluster)).into());
        }
        Ok(verified)
    }

    tls13_signatures!();
}

tokio::task_local! {
    /// The client certificate in the current handshake, verified or not. The rustls error does not
    /// include it, and a rejection must be logged with the name.
    pub(crate) static SHOWN: RefCell<Option<Der>>;
}

/// Accepts only members of the cluster, by CA and by subject.
#[derive(Debug)]
pub(crate) struct MembersOnly {
    pub(crate) inner: Arc<dyn ClientCertVerifier>,
    pub(crate) cluster: String,
    /// Whether clients without a certificate are accepted.
    pub(crate) strangers: bool,
}

impl MembersOnly {
    fn subject(&self, end_entity: &[u8]) -> Result<Subject, Error> {
        // The task-local is set only inside `accept`; no other caller needs it.
        let _ = SHOWN.try_with(|slot| slot.replace(Some(end_entity.to_vec())));
        Subject::from_certificate(end_entity).map_err(|_| Impostor::NoSubject.into())
    }
}

impl ClientCertVerifier for MembersOnly {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.root_hint_subjects()
    }

    fn client_auth_mandatory(&self) -> bool {
        !self.strangers
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let subject = self.subject(end_entity)?;
        let verified = self.inner.verify_client_cert(end_entity, intermediates, now)?;
        if subject.cluster != self.cluster {
            return Err(Impostor::NoSubject.into());
        }
        Ok(verified)
    }

    tls13_signatures!();
}

fn known_controllers(identity: &Identity) -> Result<ControllersOnly, TlsError> {
    let inner = WebPkiServerVerifier::builder_with_provider(roots(&identity.authorities)?, provider()).build()?;
    Ok(ControllersOnly { inner: Inner::Known(inner), cluster: identity.cluster.clone() })
}

/// Client config for [`crate::renew_invalid`]: verifies controllers as usual, but presents no certificate.
pub fn renewal_client_config(identity: &Identity) -> Result<Arc<ClientConfig>, TlsError> {
    Ok(finished(client_builder(known_controllers(identity)?)?.with_no_client_auth()))
}

/// Client config for a member that connects to controllers.
pub fn client_config(identity: &Identity) -> Result<Arc<ClientConfig>, TlsError> {
    let config = client_builder(known_controllers(identity)?)?;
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
