//! Limits on TCP connections, and which to evict.
//!
//! Guarantees: unauthenticated connections take no capacity from authenticated ones. At their limit the oldest is
//! evicted for the newest, so a flood of idle connections blocks no client for longer than a handshake takes. Members'
//! connections are limited per subject and in total; beyond that, new ones are refused.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use roster_tls::{Certificate, Subject};
use tokio_util::sync::CancellationToken;

use super::signer::Signer;

/// Maximum connections that have completed the TCP handshake but not the TLS handshake.
pub(crate) const MAX_HANDSHAKES: usize = 512;
/// Maximum connections without a client certificate.
pub(crate) const MAX_ANONYMOUS: usize = 256;
/// Maximum connections with a client certificate: agents, controllers and users.
pub(crate) const MAX_MEMBERS: usize = 8_192;
/// Maximum connections per certificate subject.
pub(crate) const MAX_PER_SUBJECT: usize = 1_024;

/// The open connections. Clones share the same set.
#[derive(Clone, Debug, Default)]
pub(crate) struct Connections {
    open: Arc<Mutex<Open>>,
}

#[derive(Debug, Default)]
struct Open {
    next: u64,
    /// Ordered by age.
    shaking: BTreeMap<u64, CancellationToken>,
    strangers: BTreeMap<u64, CancellationToken>,
    members: BTreeMap<u64, Member>,
    of_subject: HashMap<Subject, usize>,
}

#[derive(Debug)]
struct Member {
    certificate: Arc<Certificate>,
    signer: Signer,
    ended: CancellationToken,
    is_refused: bool,
}

impl Member {
    fn end(&mut self, reason: &str, delay: Duration) {
        self.is_refused = true;
        tracing::warn!(caller = %self.certificate.subject, reason, "closed a connection");
        if delay.is_zero() {
            return self.ended.cancel();
        }
        let ended = self.ended.clone();
        tokio::spawn(async move {
            tokio::time::sleep(delay).await;
            ended.cancel();
        });
    }
}

/// A connection's slot within the limits, released on drop.
#[derive(Debug)]
pub(crate) struct Place {
    open: Arc<Mutex<Open>>,
    number: u64,
    /// Cancelled when the connection is evicted or its certificate is no longer accepted.
    pub(super) ended: CancellationToken,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum Full {
    #[error("{MAX_MEMBERS} connections are open")]
    All,
    #[error("it has {MAX_PER_SUBJECT} connections open")]
    Subject,
}

impl Connections {
    /// Allocates a slot for a connection that starts its handshake.
    pub(super) fn begin(&self) -> Place {
        let mut open = self.open.lock();
        open.next += 1;
        let (number, ended) = (open.next, CancellationToken::new());
        evict_oldest(&mut open.shaking, MAX_HANDSHAKES);
        open.shaking.insert(number, ended.clone());
        Place { open: self.open.clone(), number, ended }
    }

    /// Closes the connections whose certificate is refused, each after its `delay`.
    pub(crate) fn end_refused(
        &self,
        refused: impl Fn(&Certificate, Signer) -> Result<(), String>,
        delay: impl Fn(&Certificate) -> Duration,
    ) {
        for member in self.open.lock().members.values_mut().filter(|member| !member.is_refused) {
            if let Err(reason) = refused(&member.certificate, member.signer) {
                member.end(&reason, delay(&member.certificate));
            }
        }
    }

    #[cfg(test)]
    pub(super) fn count(&self) -> (usize, usize, usize) {
        let open = self.open.lock();
        (open.shaking.len(), open.strangers.len(), open.members.len())
    }
}

impl Place {
    /// Moves the slot to the anonymous or member pool once the handshake is complete.
    pub(super) fn settle(&self, member: Option<&(Arc<Certificate>, Signer)>) -> Result<(), Full> {
        let mut open = self.open.lock();
        let Some((certificate, signer)) = member else {
            open.shaking.remove(&self.number);
            evict_oldest(&mut open.strangers, MAX_ANONYMOUS);
            open.strangers.insert(self.number, self.ended.clone());
            return Ok(());
        };
        if open.members.len() >= MAX_MEMBERS {
            return Err(Full::All);
        }
        let held = open.of_subject.entry(certificate.subject.clone()).or_default();
        if *held >= MAX_PER_SUBJECT {
            return Err(Full::Subject);
        }
        *held += 1;
        open.shaking.remove(&self.number);
        let member =
            Member { certificate: certificate.clone(), signer: *signer, ended: self.ended.clone(), is_refused: false };
        open.members.insert(self.number, member);
        Ok(())
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut open = self.open.lock();
        open.shaking.remove(&self.number);
        open.strangers.remove(&self.number);
        if let Some(member) = open.members.remove(&self.number)
            && let Some(held) = open.of_subject.get_mut(&member.certificate.subject)
        {
            *held -= 1;
            if *held == 0 {
                open.of_subject.remove(&member.certificate.subject);
            }
        }
    }
}

/// Evicts the oldest connections until there is room for one more.
fn evict_oldest(places: &mut BTreeMap<u64, CancellationToken>, bound: usize) {
    while places.len() >= bound {
        if let Some((_, oldest)) = places.pop_first() {
            oldest.cancel();
        }
    }
}
