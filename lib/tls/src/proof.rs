//! Proof of a certificate's private key outside the TLS handshake, which never accepts an expired certificate.
//!
//! The old key signs the request for the new one, so a replayed proof yields only a certificate for that same new key.

use roster_proto::wire;
use rustls::SignatureScheme;

use crate::{
    Certificate, Identity, IdentityError, TlsError,
    keys::{key, provider, signed_by},
    subject::parse,
};

/// Separates these signatures from those that the same key makes in TLS handshakes.
const CONTEXT: &[u8] = b"roster key proof v1\0";
const SCHEME: SignatureScheme = SignatureScheme::ECDSA_NISTP256_SHA256;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProofError {
    #[error("the certificate was not issued by a CA that the cluster still trusts")]
    Untrusted,
    #[error("the request was not signed with the certificate's key")]
    Signature,
}

/// Signs the certificate signing request `request` with the identity's key.
pub fn prove_key(identity: &Identity, request: &[u8]) -> Result<wire::KeyProof, IdentityError> {
    let certificate = identity.certificates.first().ok_or(IdentityError::Empty)?.clone();
    let key = provider().key_provider.load_private_key(key(&identity.key_pem)?).map_err(TlsError::Rustls)?;
    let signer = key.choose_scheme(&[SCHEME]).ok_or(IdentityError::OtherKey)?;
    let signature = signer.sign(&[CONTEXT, request].concat()).map_err(TlsError::Rustls)?;
    Ok(wire::KeyProof { certificate: certificate.into(), signature: signature.into() })
}

/// Returns the certificate whose key signed `request`. Checks neither its validity period nor revocation.
pub fn verify_proof<'a>(
    proof: &wire::KeyProof,
    request: &[u8],
    mut authorities: impl Iterator<Item = &'a [u8]>,
) -> Result<Certificate, ProofError> {
    if !authorities.any(|authority| signed_by(&proof.certificate, authority)) {
        return Err(ProofError::Untrusted);
    }
    let parsed = parse(&proof.certificate).map_err(|_| ProofError::Untrusted)?;
    let public_key: &[u8] = &parsed.public_key().subject_public_key.data;
    let schemes = provider().signature_verification_algorithms.mapping;
    let algorithm = schemes.iter().find(|(scheme, _)| *scheme == SCHEME).and_then(|(_, algorithms)| algorithms.first());
    let message = [CONTEXT, request].concat();
    if algorithm.is_none_or(|algorithm| algorithm.verify_signature(public_key, &message, &proof.signature).is_err()) {
        return Err(ProofError::Signature);
    }
    Certificate::read(&proof.certificate).map_err(|_| ProofError::Untrusted)
}
