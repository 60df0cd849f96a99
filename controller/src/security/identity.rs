//! The controller's own identity, and certificate signing for all other members.
//!
//! [`OwnIdentity`] is the current TLS configuration, for the listener and for outgoing connections; [`issue`] signs.
//! Not here: renewal, which is in [`crate::security::renewal`].

mod issue;

use std::{fmt, sync::Arc};

use roster_tls::{Identity, IdentityDir, IdentityError, TlsError, client_config, server_config};
use rustls::{ClientConfig, ServerConfig};
use tokio::sync::watch;

pub(crate) use self::issue::{IssueError, credentials, holder, new_authority, sign, sign_after_revocation};

/// The current identity and its TLS configurations. Clones share it; a swap applies to every later connection.
#[derive(Clone)]
pub(crate) struct OwnIdentity {
    dir: IdentityDir,
    held: Arc<watch::Sender<Held>>,
}

#[derive(Clone)]
struct Held {
    identity: Arc<Identity>,
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
}

impl Held {
    fn new(identity: Identity) -> Result<Self, TlsError> {
        Ok(Self { client: client_config(&identity)?, server: server_config(&identity)?, identity: Arc::new(identity) })
    }
}

impl OwnIdentity {
    /// Wraps an identity that was loaded from `dir`.
    pub(crate) fn new(dir: IdentityDir, identity: Identity) -> Result<Self, TlsError> {
        Ok(Self { dir, held: Arc::new(watch::Sender::new(Held::new(identity)?)) })
    }

    pub(crate) fn identity(&self) -> Arc<Identity> {
        self.held.borrow().identity.clone()
    }

    /// The TLS configuration for connections to other controllers.
    pub(crate) fn client(&self) -> Arc<ClientConfig> {
        self.held.borrow().client.clone()
    }

    /// The TLS configuration for incoming connections, and the identity that it was made from.
    pub(crate) fn server(&self) -> (Arc<ServerConfig>, Arc<Identity>) {
        let held = self.held.borrow();
        (held.server.clone(), held.identity.clone())
    }

    /// Persists the identity, then activates it. Blocking.
    pub(crate) fn swap(&self, identity: Identity) -> Result<(), IdentityError> {
        let held = Held::new(identity)?;
        self.dir.save(&held.identity)?;
        self.held.send_replace(held);
        Ok(())
    }
}

impl fmt::Debug for OwnIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "OwnIdentity({:?})", self.identity())
    }
}
