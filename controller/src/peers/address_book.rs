//! The address book: the peers' addresses, and when each last sent a message.
//!
//! A peer's own announcement takes precedence over what others report about it. Both are needed: two controllers that
//! moved while they could not reach each other can find each other through a third.

use std::{
    collections::BTreeMap,
    time::{Instant, SystemTime},
};

use parking_lot::Mutex;
use roster_model::{collect::CollectBTree, id::PeerId};
use tokio::sync::Notify;

use super::LocalPeer;

/// What a peer announced about itself when it connected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Announced {
    /// HOST:PORT; empty if it announced none.
    pub address: String,
    pub release: String,
    /// The newest version of the controller protocol that it supports.
    pub protocol: u32,
}

impl Announced {
    /// This controller's own announcement.
    pub fn own(me: &LocalPeer, address: String) -> Self {
        let protocol = *me.protocols.end();
        Self { address, release: env!("CARGO_PKG_VERSION").to_owned(), protocol }
    }
}

#[derive(Debug, Default)]
pub(super) struct AddressBook {
    pages: Mutex<BookState>,
    /// Notified when a peer connects, so that tasks trying to reach it can retry immediately.
    called: Notify,
}

#[derive(Debug, Default)]
struct BookState {
    entries: BTreeMap<PeerId, Entry>,
    /// The addresses of other peers, as last reported by each peer.
    hearsay: BTreeMap<PeerId, Vec<(PeerId, String)>>,
    /// Incremented whenever a peer announces a different address.
    edition: u64,
}

#[derive(Debug)]
struct Entry {
    announced: Announced,
    heard: (Instant, SystemTime),
}

impl AddressBook {
    pub(super) fn announce(&self, peer: PeerId, announced: Announced) {
        {
            let mut pages = self.pages.lock();
            let before = pages.entries.get(&peer).map(|entry| entry.announced.address.as_str());
            if before != Some(&announced.address) {
                pages.edition += 1;
            }
            pages.entries.insert(peer, Entry { announced, heard: (Instant::now(), SystemTime::now()) });
        }
        self.called.notify_waiters();
    }

    pub(super) fn heard(&self, peer: PeerId) {
        if let Some(entry) = self.pages.lock().entries.get_mut(&peer) {
            entry.heard = (Instant::now(), SystemTime::now());
        }
    }

    /// Records the addresses of all other peers that `from` knows.
    pub(super) fn hear(&self, from: PeerId, others: Vec<(PeerId, String)>) {
        self.pages.lock().hearsay.insert(from, others);
        self.called.notify_waiters();
    }

    pub(super) fn heard_at(&self, peer: PeerId) -> Option<(Instant, SystemTime)> {
        self.pages.lock().entries.get(&peer).map(|entry| entry.heard)
    }

    pub(super) fn announced(&self) -> BTreeMap<PeerId, Announced> {
        self.pages.lock().entries.iter().map(|(peer, entry)| (*peer, entry.announced.clone())).collect_map()
    }

    /// The peers' announced addresses, if they changed since the edition `seen`. Updates `seen`.
    pub(super) fn news(&self, seen: &mut u64) -> Vec<(PeerId, String)> {
        let pages = self.pages.lock();
        if std::mem::replace(seen, pages.edition) == pages.edition {
            return Vec::new();
        }
        let message = pages.entries.iter().map(|(peer, entry)| (*peer, entry.announced.address.clone()));
        message.filter(|(_, address)| !address.is_empty()).collect()
    }

    /// The peer's candidate addresses: the announced one, then those that others report, then the one in the cluster
    /// state.
    pub(super) fn addresses(&self, peer: PeerId, known: Option<&str>) -> Vec<String> {
        let pages = self.pages.lock();
        let message = pages.entries.get(&peer).map(|entry| entry.announced.address.as_str());
        let reported = pages.hearsay.values().flatten().filter(|(other, _)| *other == peer);
        let mut addresses: Vec<String> = Vec::new();
        for address in message.into_iter().chain(reported.map(|(_, address)| address.as_str())).chain(known) {
            if !address.is_empty() && !addresses.iter().any(|other| other == address) {
                addresses.push(address.to_owned());
            }
        }
        addresses
    }

    pub(super) async fn peer_connected(&self) {
        self.called.notified().await;
    }
}
