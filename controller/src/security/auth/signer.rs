//! The CA that signed a member's certificate, and whether the cluster still trusts that CA.
//!
//! The TLS handshake is not enough: its configuration follows the state only once the identity is saved, while the
//! state drops a CA and the revocations of its certificates at the same time.

use roster_controller_core::state::ClusterState;
use roster_tls::{Der, Identity, Role, fingerprint};

/// SHA-256 of the trusted CA at which a connection's certificate chain ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Signer(pub(super) [u8; 32]);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SignerError {
    #[error(
        "the CA that signed the certificate is no longer trusted: without a renewed certificate, join again or have an \
         admin run `rctl user add`"
    )]
    Removed,
    #[error("this controller has not caught up with the cluster yet, and cannot check certificates: try again")]
    Lagging,
}

impl Signer {
    /// The signer of a chain that was verified with the CAs of `own`. A client can append unrelated certificates to a
    /// cross-signed chain, so the oldest CA that signed any of them counts.
    pub(super) fn find(own: &Identity, chain: &[impl AsRef<[u8]>]) -> Option<Self> {
        let direct = own.signer_of(chain.first()?.as_ref());
        let cross = || {
            let signers: Vec<_> = chain.iter().filter_map(|certificate| own.signer_of(certificate.as_ref())).collect();
            own.authorities.iter().map(|authority| fingerprint(authority)).rfind(|found| signers.contains(found))
        };
        direct.or_else(cross).map(Self)
    }

    /// `own` holds the CAs of this controller's identity, the newest first. A state without the newest CA is lagging
    /// and may lack revocations. Only controllers are accepted then, because the state comes from them.
    pub(crate) fn check(self, role: Role, state: &ClusterState, own: &[Der]) -> Result<(), SignerError> {
        let trusted = || state.security.authorities.iter().map(|authority| &authority.certificate);
        if !trusted().any(|authority| Some(authority) == own.first()) {
            return if role == Role::Controller { Ok(()) } else { Err(SignerError::Lagging) };
        }
        if trusted().any(|authority| fingerprint(authority) == self.0) { Ok(()) } else { Err(SignerError::Removed) }
    }
}
