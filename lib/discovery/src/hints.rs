//! The addresses at which controllers may be, each for a limited time.

use std::time::Duration;

use tokio::{sync::watch, time::Instant};

/// Limit per [`Source`], so that datagrams cannot displace a user's hints.
const MAX_HINTS: usize = 16;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hint {
    /// The controller's Raft ID; `None` if it may be any controller.
    pub controller: Option<u64>,
    /// HOST:PORT.
    pub address: String,
}

impl Hint {
    /// The same controller and port on `host`.
    pub fn on_host(&self, host: &str) -> Option<Self> {
        let (_, port) = self.address.rsplit_once(':')?;
        Some(Self { controller: self.controller, address: format!("{host}:{port}") })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Query,
    /// From a member or from DNS.
    Answer,
    User,
}

impl Source {
    fn lifetime(self) -> Duration {
        match self {
            // Three of the slower rounds.
            Self::Query | Self::Answer => Duration::from_secs(30),
            // The user may still have to start the other hosts.
            Self::User => Duration::from_secs(3600),
        }
    }
}

#[derive(Debug)]
struct Entry {
    hint: Hint,
    source: Source,
    expires: Instant,
}

/// Clones share the hints.
#[derive(Clone, Debug, Default)]
pub struct Hints(watch::Sender<Vec<Entry>>);

impl Hints {
    /// Adds addresses that a user gave.
    pub fn add(&self, addresses: Vec<String>) {
        self.insert(addresses.into_iter().map(|address| Hint { controller: None, address }), Source::User);
    }

    /// The distinct addresses at which one of the wanted controllers may be.
    pub fn addresses(&self, is_wanted: impl Fn(u64) -> bool) -> Vec<String> {
        let entries = self.0.borrow();
        let wanted = entries.iter().filter(|entry| entry.hint.controller.is_none_or(&is_wanted));
        let mut addresses: Vec<String> = wanted.map(|entry| entry.hint.address.clone()).collect();
        addresses.sort();
        addresses.dedup();
        addresses
    }

    /// Waits until hints are next received.
    pub async fn updated(&self) {
        self.0.subscribe().changed().await.expect("`self` is a sender");
    }

    /// Hints from answers are not relayed, or two members would keep an outdated one alive between them.
    pub(crate) fn to_relay(&self) -> Vec<Hint> {
        self.0.borrow().iter().filter(|entry| entry.source == Source::Query).map(|entry| entry.hint.clone()).collect()
    }

    pub(crate) fn insert(&self, hints: impl IntoIterator<Item = Hint>, source: Source) {
        let expires = Instant::now() + source.lifetime();
        self.0.send_modify(|entries| {
            for hint in hints.into_iter().take(MAX_HINTS) {
                entries.retain(|entry| entry.source != source || entry.hint != hint);
                entries.insert(0, Entry { hint, source, expires });
            }
            let mut remaining = 0..MAX_HINTS;
            entries.retain(|entry| entry.source != source || remaining.next().is_some());
        });
    }

    pub(crate) fn expire(&self) {
        self.0.send_if_modified(|entries| {
            entries.retain(|entry| entry.expires > Instant::now());
            false
        });
    }
}
