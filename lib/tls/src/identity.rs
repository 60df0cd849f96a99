//! A cluster member's credentials, and their storage.
//!
//! One file holds everything, so that key and certificate always match. It is synced and then replaced by rename, with
//! mode 0600 in a directory of mode 0700.

use std::{
    fmt, fs, io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

use base64::{Engine, engine::general_purpose::STANDARD as BASE64};
use roster_model::time::Timestamp;
use roster_proto::wire;
use roster_util::atomic::{self, Durability};
use rustls::pki_types::{PrivateKeyDer, pem::PemObject};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::{
    Certificate, CertificateError, Der, KeyAndRequest, SignError, Subject, TlsError, fingerprint,
    keys::{key_fits, signed_by},
    renew_at,
};

const FILE: &str = "identity.json";
/// The file that holds the key and CSR while enrollment or a node's renewal is pending.
const PENDING_FILE: &str = "asking.json";
/// Size limit for the identity file; a valid one has a few KB.
const MAX_FILE: u64 = 1024 * 1024;

/// A member's certificate chain, private key and trusted CAs.
#[derive(Clone, PartialEq, Eq)]
pub struct Identity {
    /// The holder's certificate, followed by any intermediates up to the CA.
    pub certificates: Vec<Der>,
    /// PKCS #8.
    pub key_pem: Zeroizing<String>,
    /// All trusted CAs; the one that currently signs is first.
    pub authorities: Vec<Der>,
    pub cluster: String,
    /// The last known HOST:PORT of every controller.
    pub controllers: Vec<String>,
    /// The Raft id, for a controller.
    pub peer: Option<u64>,
}

#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error("cannot {verb} {path}")]
    File { verb: &'static str, path: PathBuf, source: io::Error },
    #[error("{path} is damaged and cannot be used ({why}): restore it, or move it away and join again")]
    Damaged { path: PathBuf, why: String },
    #[error("the credentials hold no certificate")]
    Empty,
    #[error("the credentials are for another key")]
    OtherKey,
    #[error("the credentials are for cluster {0:?}, not for {1:?}")]
    OtherCluster(String, String),
    #[error("no CA among the credentials has signed the certificate")]
    Unsigned,
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    #[error(transparent)]
    Key(#[from] SignError),
    #[error(transparent)]
    Tls(#[from] TlsError),
}

impl Identity {
    /// Builds an identity from the response to an enrollment, a renewal or `AddUser`. Fails unless it is consistent and
    /// matches the key.
    pub fn assemble(key: KeyAndRequest, credentials: wire::Credentials) -> Result<Self, IdentityError> {
        Self::with_key(key.key_pem, credentials)
    }

    pub(crate) fn with_key(key_pem: Zeroizing<String>, given: wire::Credentials) -> Result<Self, IdentityError> {
        let identity = Self {
            certificates: given.certificates.into_iter().map(Der::from).collect(),
            key_pem,
            authorities: given.authorities.into_iter().map(Der::from).collect(),
            cluster: given.cluster,
            controllers: given.controllers,
            peer: (given.peer != 0).then_some(given.peer),
        };
        identity.check()?;
        Ok(identity)
    }

    /// Checks that the parts belong together, but not whether the certificate has expired.
    fn check(&self) -> Result<(), IdentityError> {
        let own = self.certificates.first().ok_or(IdentityError::Empty)?;
        let subject = Subject::from_certificate(own)?;
        if subject.cluster != self.cluster {
            return Err(IdentityError::OtherCluster(subject.cluster, self.cluster.clone()));
        }
        if !key_fits(own, &self.key_pem)? {
            return Err(IdentityError::OtherKey);
        }
        if !self.authorities.iter().any(|authority| signed_by(own, authority)) {
            return Err(IdentityError::Unsigned);
        }
        Ok(())
    }

    /// The holder's own certificate.
    pub fn certificate(&self) -> Result<Certificate, IdentityError> {
        Ok(Certificate::read(self.certificates.first().ok_or(IdentityError::Empty)?)?)
    }

    pub fn subject(&self) -> Result<Subject, IdentityError> {
        Ok(self.certificate()?.subject)
    }

    /// Puts `addresses` first among the controllers' addresses.
    pub fn prefer_controllers(&mut self, addresses: &[String]) {
        let others = self.controllers.iter().filter(|known| !addresses.contains(known));
        self.controllers = addresses.iter().chain(others).cloned().collect();
    }

    /// When to renew the certificate.
    pub fn renew_at(&self) -> Result<Timestamp, IdentityError> {
        Ok(renew_at(&self.certificate()?))
    }

    /// Whether to renew now: two thirds of the certificate's lifetime have passed, it is not valid yet, or the signing
    /// CA has changed.
    pub fn is_due(&self, now: Timestamp) -> Result<bool, IdentityError> {
        let signs = self.authorities.first().map(|authority| fingerprint(authority));
        Ok(now >= self.renew_at()? || now < self.certificate()?.valid_from || signs != self.signer())
    }

    /// SHA-256 of the CA that signed the holder's certificate.
    pub fn signer(&self) -> Option<[u8; 32]> {
        self.signer_of(self.certificates.first()?)
    }

    /// SHA-256 of the trusted CA that signed `certificate`.
    pub fn signer_of(&self, certificate: &[u8]) -> Option<[u8; 32]> {
        self.authorities.iter().find(|authority| signed_by(certificate, authority)).map(|found| fingerprint(found))
    }

    /// Reads a file written by [`Identity::write`]; `None` if it does not exist.
    pub fn read(path: &Path) -> Result<Option<Self>, IdentityError> {
        let failed = |source| IdentityError::File { verb: "read", path: path.to_owned(), source };
        let file = match fs::File::open(path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(failed(error)),
        };
        let mut text = Zeroizing::new(String::new());
        io::Read::read_to_string(&mut io::Read::take(file, MAX_FILE), &mut text).map_err(failed)?;
        Self::parse(text.as_bytes(), path).map(Some)
    }

    /// The content of an identity file. `path` is for errors.
    pub fn parse(data: &[u8], path: &Path) -> Result<Self, IdentityError> {
        let damaged = |why: String| IdentityError::Damaged { path: path.to_owned(), why };
        let written: IdentityFile = serde_json::from_slice(data).map_err(|error| damaged(error.to_string()))?;
        let identity = written.identity().map_err(|error| damaged(error.to_string()))?;
        identity.check().map_err(|error| damaged(error.to_string()))?;
        Ok(identity)
    }

    /// Replaces the file atomically and durably, readable only by its owner. Creates its directory if needed.
    pub fn write(&self, path: &Path) -> Result<(), IdentityError> {
        write_private(path, &IdentityFile::of(self))
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.subject() {
            Ok(subject) => write!(f, "Identity({subject} of {})", self.cluster),
            Err(_) => write!(f, "Identity(of {})", self.cluster),
        }
    }
}

/// The file format. Certificates are PEM, so that `openssl x509` can read one copied from it.
#[derive(Serialize, Deserialize)]
struct IdentityFile {
    cluster: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    peer: Option<u64>,
    #[serde(default)]
    controllers: Vec<String>,
    certificates: Vec<String>,
    authorities: Vec<String>,
    key: Zeroizing<String>,
}

impl IdentityFile {
    fn of(identity: &Identity) -> Self {
        let pem = |ders: &[Der]| ders.iter().map(|der| certificate_pem(der)).collect();
        Self {
            cluster: identity.cluster.clone(),
            peer: identity.peer,
            controllers: identity.controllers.clone(),
            certificates: pem(&identity.certificates),
            authorities: pem(&identity.authorities),
            key: identity.key_pem.clone(),
        }
    }

    fn identity(self) -> Result<Identity, rustls::pki_types::pem::Error> {
        let ders = |pems: &[String]| -> Result<Vec<Der>, _> {
            let der = |pem: &String| rustls::pki_types::CertificateDer::from_pem_slice(pem.as_bytes());
            pems.iter().map(|pem| der(pem).map(|der| der.to_vec())).collect()
        };
        PrivateKeyDer::from_pem_slice(self.key.as_bytes())?;
        Ok(Identity {
            certificates: ders(&self.certificates)?,
            key_pem: self.key,
            authorities: ders(&self.authorities)?,
            cluster: self.cluster,
            controllers: self.controllers,
            peer: self.peer,
        })
    }
}

fn certificate_pem(der: &[u8]) -> String {
    let text = BASE64.encode(der);
    let mut pem = String::from("-----BEGIN CERTIFICATE-----\n");
    for line in text.as_bytes().chunks(64) {
        pem.extend(line.iter().copied().map(char::from));
        pem.push('\n');
    }
    pem.push_str("-----END CERTIFICATE-----\n");
    pem
}

/// The directory of a machine's identity.
#[derive(Clone, Debug)]
pub struct IdentityDir(pub PathBuf);

/// A pending key and CSR, stored until the certificate is issued.
#[derive(Serialize, Deserialize)]
struct PendingRequest {
    cluster: String,
    name: String,
    key: Zeroizing<String>,
    /// PKCS #10, base64.
    request: String,
}

impl IdentityDir {
    pub fn path(&self) -> PathBuf {
        self.0.join(FILE)
    }

    /// The key for joining `cluster` as `name`: the one from an interrupted attempt, or a new one, which is stored. The
    /// cluster accepts a retry with the same key; with a different key the name would already be taken.
    pub fn key_to_join(&self, cluster: &str, name: &str) -> Result<KeyAndRequest, IdentityError> {
        let path = self.0.join(PENDING_FILE);
        let kept = match fs::read(&path) {
            Ok(bytes) => serde_json::from_slice::<PendingRequest>(&Zeroizing::new(bytes)).ok(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(source) => return Err(IdentityError::File { verb: "read", path, source }),
        };
        // An unparsable file is from a crash before any request was sent.
        let kept = kept.filter(|kept| kept.cluster == cluster && kept.name == name);
        if let Some(PendingRequest { key, request, .. }) = kept
            && let Ok(request_der) = BASE64.decode(request)
        {
            return Ok(KeyAndRequest { key_pem: key, request_der });
        }
        let new = KeyAndRequest::generate(name)?;
        let asking = PendingRequest {
            cluster: cluster.to_owned(),
            name: name.to_owned(),
            key: new.key_pem.clone(),
            request: BASE64.encode(&new.request_der),
        };
        write_private(&path, &asking)?;
        Ok(new)
    }

    pub fn load(&self) -> Result<Option<Identity>, IdentityError> {
        Identity::read(&self.path())
    }

    pub fn save(&self, identity: &Identity) -> Result<(), IdentityError> {
        identity.write(&self.path())?;
        remove_file(&self.0.join(PENDING_FILE))
    }

    /// Removes the identity when the member leaves its cluster. Succeeds if there is none.
    pub fn remove(&self) -> Result<(), IdentityError> {
        remove_file(&self.0.join(PENDING_FILE))?;
        remove_file(&self.path())
    }
}

fn remove_file(path: &Path) -> Result<(), IdentityError> {
    match fs::remove_file(path) {
        Err(source) if source.kind() != io::ErrorKind::NotFound => {
            Err(IdentityError::File { verb: "remove", path: path.to_owned(), source })
        }
        _ => Ok(()),
    }
}

/// Replaces the file atomically and durably, readable only by its owner. Creates its directory if needed.
fn write_private(path: &Path, content: &impl Serialize) -> Result<(), IdentityError> {
    let failed = |verb| move |source| IdentityError::File { verb, path: path.to_owned(), source };
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    fs::DirBuilder::new().recursive(true).mode(0o700).create(parent).map_err(failed("create the directory of"))?;
    let text = serde_json::to_string_pretty(content).map(Zeroizing::new);
    let text = text.map_err(|error| failed("write")(error.into()))?;
    atomic::write(path, text.as_bytes(), 0o600, Durability::PowerCut).map_err(failed("write"))
}
