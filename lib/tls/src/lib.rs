//! Cluster identities: certificates, join tokens, and the TLS configurations built from them.
//!
//! * [`Subject`], [`Certificate`]: what a certificate states about its holder.
//! * [`Authority`]: the cluster's CA, which signs [`KeyAndRequest`]s.
//! * [`Identity`], [`IdentityDir`]: a member's credentials, and their storage.
//! * [`Token`]: how a new machine finds the cluster and authenticates for the first time.
//! * [`enroll()`], [`renew`]: getting and renewing a certificate.
//! * [`prove_key`], [`renew_invalid`]: replacing a certificate that TLS no longer accepts.
//! * [`client_config`], [`anonymous_client_config`], [`server_config`], [`accept()`], [`connect()`]: TLS to controllers.
//! * [`node_client_config`], [`node_server_config`], [`dial`]: TLS between two nodes.
//!
//! Guarantees: TLS 1.3 only; a certificate is trusted only if one of the cluster's own CAs signed it, never a public
//! one; a client talks only to controllers, or to the one node that it names; no secret appears in `Debug` output.
//! Absent: authorization (the controller decides per call) and revocation lists (the controller rejects certificates
//! based on its replicated state).

mod accept;
mod authority;
mod connect;
mod enroll;
mod identity;
mod keys;
mod nodes;
mod proof;
mod signatures;
mod subject;
#[cfg(test)]
mod tests;
mod tls;
mod token;
pub mod unverified;

pub use self::{
    accept::{AcceptError, Accepted, accept},
    authority::{Authority, KeyAndRequest, SignError},
    connect::{CONNECT_TIMEOUT, ConnectError, MAX_FRAME_BYTES, connect, connect_over, connect_to, dial, tune},
    enroll::{EnrollError, enroll, enroll_over, enroll_with, renew, renew_invalid, renew_with},
    identity::{Identity, IdentityDir, IdentityError},
    keys::TlsError,
    nodes::{node_client_config, node_server_config},
    proof::{ProofError, prove_key, verify_proof},
    subject::{Certificate, CertificateError, Role, Subject, UnknownRole, ValidityError, fingerprint},
    tls::{anonymous_client_config, client_config, renewal_client_config, server_config},
    token::{InvalidToken, Secret, Token},
};

/// A DER-encoded certificate.
pub type Der = Vec<u8>;

/// When to renew a certificate: after two thirds of its lifetime, which leaves a third for retries.
pub fn renew_at(certificate: &Certificate) -> roster_model::time::Timestamp {
    let life = certificate.expires.since(certificate.issued);
    certificate.issued.plus(life / 3 * 2)
}

/// The server name in every controller certificate. Addresses change, so clients verify this name instead.
pub const SERVER_NAME: &str = "controller.roster";
