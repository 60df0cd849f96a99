//! This node's certificate and cluster information, as currently stored on disk.
//!
//! `rctl cluster join --agent` may write the file at any time. The agent also writes it when it renews its certificate
//! or the leader reports other controllers or CAs. The last writer wins. Guarantees: the CA that signed the current
//! certificate stays trusted until that certificate is replaced; another node's identity is never used.

use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use roster_agent_image::IdentitySource;
use roster_model::id::NodeId;
use roster_proto::wire;
use roster_shim::clock;
use roster_tls::{Der, EnrollError, Identity, IdentityDir, IdentityError, TlsError, client_config, fingerprint, renew};
use roster_util::error::Chain;
use rustls::ClientConfig;
use tokio::sync::Notify;
use tonic::transport::Channel;
use tracing::{info, warn};

use crate::reconcile::backoff::Backoff;

/// Backoff between renewal attempts, for which a third of the certificate's lifetime remains.
const RENEWAL_RETRY: Backoff = Backoff { base: Duration::from_secs(1), cap: Duration::from_secs(60) };
/// Maximum jitter, so that a new CA does not make all nodes renew at once.
const RENEWAL_JITTER: Duration = Duration::from_secs(3);
/// Maximum sleep before rechecking the wall clock, which may be set in the meantime.
const MAX_SLEEP: Duration = Duration::from_secs(600);

#[derive(Debug, thiserror::Error)]
pub enum MembershipError {
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("the identity cannot be used")]
    Tls(#[from] TlsError),
    #[error(
        "the certificate is for node {certified}, but this agent runs as node {own}: start it with --node {certified}, or \
         join again with --node {own}"
    )]
    OtherNode { certified: String, own: NodeId },
}

/// The credentials of a node that has joined a cluster.
#[derive(Debug)]
pub struct Member {
    pub identity: Identity,
    pub tls: Arc<ClientConfig>,
}

#[derive(Debug)]
pub struct Membership {
    dir: IdentityDir,
    node: NodeId,
    seen: Mutex<Seen>,
    /// Notified when a renewal may have become due.
    reconsider: Notify,
}

#[derive(Debug, Default)]
struct Seen {
    stamp: Option<Stamp>,
    member: Option<Arc<Member>>,
    /// The signing CA that triggered the last renewal, so that the same CA does not trigger another.
    renewed_for: Option<[u8; 32]>,
}

/// Identifies a version of the file; changes with every write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stamp {
    inode: u64,
    changed: (i64, i64),
}

/// The location of the agent's identity within its data directory.
pub fn directory(data_dir: &Path) -> IdentityDir {
    IdentityDir(data_dir.join("identity"))
}

impl IdentitySource for Membership {
    fn current(&self) -> io::Result<Option<Identity>> {
        Ok(self.look().map_err(io::Error::other)?.map(|member| member.identity.clone()))
    }
}

impl Membership {
    pub fn new(data_dir: &Path, node: NodeId) -> Self {
        Self { dir: directory(data_dir), node, seen: Mutex::default(), reconsider: Notify::new() }
    }

    /// Returns the current identity, reloading it if the file has changed. `None`: this node has not joined a cluster
    /// yet.
    pub fn look(&self) -> Result<Option<Arc<Member>>, MembershipError> {
        let mut seen = self.lock();
        // Take the stamp before reading, so that a concurrent write is detected next time.
        let stamp = self.stamp()?;
        if stamp != seen.stamp || seen.member.is_none() {
            seen.member = match self.dir.load()? {
                Some(identity) => Some(Arc::new(self.admit(identity)?)),
                None => None,
            };
            seen.stamp = stamp;
        }
        Ok(seen.member.clone())
    }

    /// The identity as it was last loaded.
    pub fn current_member(&self) -> Option<Arc<Member>> {
        self.lock().member.clone()
    }

    /// The controllers' addresses, without reading the disk. Empty for a node that has joined no cluster.
    pub fn controllers(&self) -> Vec<String> {
        self.lock().member.as_ref().map(|member| member.identity.controllers.clone()).unwrap_or_default()
    }

    /// Whether the identity on disk has changed since it was last loaded.
    pub fn is_stale(&self) -> bool {
        let seen = self.lock().stamp;
        // A stat error is reported later, when the identity is needed.
        self.stamp().is_ok_and(|stamp| stamp != seen)
    }

    /// Saves the controllers and CAs that the leader reports, if they have changed.
    pub fn learn(&self, reported: wire::Controllers) -> Result<(), MembershipError> {
        let mut seen = self.lock();
        let Some(member) = &seen.member else { return Ok(()) };
        if self.stamp()? != seen.stamp {
            return Ok(());
        }
        let known = &member.identity;
        let controllers = if reported.addresses.is_empty() { known.controllers.clone() } else { reported.addresses };
        let authorities = reported.authorities.into_iter().map(Der::from).collect();
        let authorities = trusted(known, authorities);
        if controllers == known.controllers && authorities == known.authorities {
            return Ok(());
        }
        info!(controllers = controllers.join(" "), authorities = authorities.len(), "the cluster has changed");
        let identity = Identity { controllers, authorities, ..known.clone() };
        self.keep(&mut seen, identity)?;
        self.reconsider.notify_one();
        Ok(())
    }

    /// Renews the certificate when it is due, then returns. Only new connections use the new certificate.
    pub async fn renew_when_due(&self, channel: Channel) {
        let mut failures = 0;
        loop {
            let (member, renewed_for) = {
                let seen = self.lock();
                (seen.member.clone(), seen.renewed_for)
            };
            let Some(member) = member else { return self.reconsider.notified().await };
            let wait = due(&member.identity, renewed_for);
            if !wait.is_zero() {
                tokio::select! {
                    () = tokio::time::sleep(wait.min(MAX_SLEEP)) => {}
                    () = self.reconsider.notified() => tokio::time::sleep(RENEWAL_JITTER.mul_f64(rand::random())).await,
                }
                continue;
            }
            match self.renew(channel.clone(), &member.identity).await {
                Ok(()) => return,
                Err(error) => {
                    failures += 1;
                    warn!("cannot renew this node's certificate: {}; trying again", Chain(&error));
                    tokio::time::sleep(RENEWAL_RETRY.delay(failures, rand::random())).await;
                }
            }
        }
    }

    async fn renew(&self, channel: Channel, present: &Identity) -> Result<(), RenewalError> {
        let signing = signing(present);
        let renewed = renew(channel, present).await?;
        let mut seen = self.lock();
        seen.renewed_for = signing;
        self.keep(&mut seen, renewed)?;
        info!("this node's certificate is renewed");
        Ok(())
    }

    fn keep(&self, seen: &mut Seen, identity: Identity) -> Result<(), MembershipError> {
        self.dir.save(&identity)?;
        seen.member = Some(Arc::new(self.admit(identity)?));
        seen.stamp = self.stamp()?;
        Ok(())
    }

    fn admit(&self, identity: Identity) -> Result<Member, MembershipError> {
        let certified = identity.subject()?.name;
        if certified != self.node.as_str() {
            return Err(MembershipError::OtherNode { certified, own: self.node.clone() });
        }
        Ok(Member { tls: client_config(&identity)?, identity })
    }

    fn stamp(&self) -> Result<Option<Stamp>, IdentityError> {
        let path = self.dir.path();
        match fs::metadata(&path) {
            Ok(found) => Ok(Some(Stamp { inode: found.ino(), changed: (found.ctime(), found.ctime_nsec()) })),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(IdentityError::File { verb: "stat", path, source }),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Seen> {
        // Poisoning is harmless: fields are only ever assigned whole.
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug, thiserror::Error)]
enum RenewalError {
    #[error(transparent)]
    Enroll(#[from] EnrollError),
    #[error(transparent)]
    Membership(#[from] MembershipError),
}

/// The CAs that the leader reported, plus the CA of the current certificate while that is in use.
fn trusted(known: &Identity, reported: Vec<Der>) -> Vec<Der> {
    if reported.is_empty() {
        return known.authorities.clone();
    }
    let own = known.signer();
    let own = known.authorities.iter().find(|authority| own == Some(fingerprint(authority)));
    let missing = own.filter(|own| !reported.contains(own)).cloned();
    reported.into_iter().chain(missing).collect()
}

/// Time until the certificate must be renewed. Zero if it is due by age, or because another CA now signs.
fn due(identity: &Identity, renewed_for: Option<[u8; 32]>) -> Duration {
    let signing = signing(identity);
    if identity.signer() != signing && renewed_for != signing {
        return Duration::ZERO;
    }
    identity.renew_at().map_or(Duration::ZERO, |at| at.since(clock::now()))
}

/// The fingerprint of the CA that signs new certificates, which is the first in the list.
fn signing(identity: &Identity) -> Option<[u8; 32]> {
    identity.authorities.first().map(|authority| fingerprint(authority))
}

#[cfg(test)]
mod tests;
