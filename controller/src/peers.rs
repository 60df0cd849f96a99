//! The Raft transport: exchanges messages and snapshots with the other controllers.
//!
//! One outbound stream to each peer carries the messages ([`link`]); the peer's responses arrive on its own stream
//! ([`service`]). A snapshot uses a separate connection and is sent in resumable chunks ([`snapshot`], [`incoming`]),
//! so that neither it nor anything else that grows with the cluster delays a heartbeat. [`address_book`] has the peers'
//! addresses: from the replicated state, from a peer's own announcement, and from its announcements to others, which
//! relay them. A link also tries the hints of discovery.
//!
//! Guarantees: sending never blocks and never queues more than [`link::QUEUED_BYTES`]; what cannot be sent immediately
//! is dropped, which Raft tolerates. A returning peer is used within [`link::ATTEMPT_INTERVAL`] of becoming reachable. A
//! stream from an unknown sender or another cluster, for another controller, or with an incompatible protocol version
//! is refused with an explanation.
//!
//! Not here: who may open a stream at all, which the auth layer decides from the certificate.

mod address_book;
mod ask;
mod incoming;
mod link;
mod service;
mod snapshot;

use std::{
    collections::BTreeMap,
    fmt,
    ops::RangeInclusive,
    path::PathBuf,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant, SystemTime},
};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use roster_controller_core::state::{ClusterState, MAX_CONTROLLERS};
use roster_controller_raft::{EncodedMachine, Message, Store, Transport};
use roster_discovery::Hints;
use roster_model::id::PeerId;
use roster_proto::{call, wire};
use roster_util::error::chain;
use tokio::sync::{OnceCell, watch};
use tokio_util::sync::CancellationToken;
use tonic::{Status, transport::Channel};

pub(crate) use self::incoming::IncomingError;

use self::{address_book::AddressBook, incoming::Incoming, link::Link};
pub use self::{address_book::Announced, service::RaftService};
use crate::{host::key::KeyFiles, rpc::forward};

/// This controller, as it announces itself to its peers.
#[derive(Clone, Debug)]
pub struct LocalPeer {
    pub id: PeerId,
    /// The cluster's id.
    pub cluster: String,
    /// HOST:PORT; `None` unless it is configured.
    pub address: Option<String>,
    /// [`roster_controller_core::protocol::PROTOCOLS`], except in tests that simulate another release.
    pub protocols: RangeInclusive<u32>,
}

/// Why a controller cannot be reached.
#[derive(Debug, thiserror::Error)]
pub enum Unreachable {
    #[error("no address is known for controller {0}")]
    NoAddress(PeerId),
    #[error("cannot connect")]
    Connect(#[from] roster_tls::ConnectError),
}

/// Connects to the controller at HOST:PORT, which must have the given name if there is one.
pub type Dial =
    Arc<dyn Fn(String, Option<String>) -> BoxFuture<'static, Result<Channel, roster_tls::ConnectError>> + Send + Sync>;

/// Clones share everything.
#[derive(Clone)]
pub struct Peers(Arc<Shared>);

impl fmt::Debug for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Peers").field("me", &self.0.me).finish_non_exhaustive()
    }
}

struct Shared {
    me: LocalPeer,
    dial: Dial,
    book: AddressBook,
    hints: Hints,
    /// This controller's address, if it may differ from the one in the cluster state.
    detected_address: watch::Sender<Option<String>>,
    address_problem: watch::Sender<Option<String>>,
    links: Mutex<BTreeMap<PeerId, Link>>,
    /// Channels for calls to other controllers. A cell each, so that dialling a dead peer delays no call to another.
    channels: Mutex<BTreeMap<PeerId, Arc<OnceCell<Channel>>>>,
    incoming: Incoming,
    /// Set later, because opening the store needs the transport.
    store: OnceLock<Store<ClusterState>>,
    /// Another controller has reported that this one was removed.
    removed: AtomicBool,
    runtime: tokio::runtime::Handle,
    stopping: CancellationToken,
}

impl Peers {
    /// The links stop with `stopping`. Partially received snapshots are stored in `incoming`.
    pub fn new(me: LocalPeer, dial: Dial, incoming: PathBuf, stopping: CancellationToken) -> Self {
        Self(Arc::new(Shared {
            me,
            dial,
            book: AddressBook::default(),
            hints: Hints::default(),
            detected_address: watch::Sender::default(),
            address_problem: watch::Sender::default(),
            links: Mutex::default(),
            channels: Mutex::default(),
            incoming: Incoming::new(incoming),
            store: OnceLock::new(),
            removed: AtomicBool::new(false),
            runtime: tokio::runtime::Handle::current(),
            stopping,
        }))
    }

    /// The transport through which Raft sends.
    pub fn outbox(&self) -> Outbox {
        Outbox(self.0.clone())
    }

    /// Delivers the peers' messages to `store` from now on.
    pub fn attach(&self, store: Store<ClusterState>) {
        assert!(self.0.store.set(store).is_ok(), "the store is attached once");
    }

    pub(crate) fn service(&self, keys: KeyFiles, data_dir: PathBuf) -> RaftService {
        RaftService::new(self.clone(), keys, data_dir)
    }

    pub fn me(&self) -> &LocalPeer {
        &self.0.me
    }

    pub(crate) fn hints(&self) -> &Hints {
        &self.0.hints
    }

    /// The HOST:PORT that this controller announces.
    pub(crate) fn own_address(&self) -> String {
        self.0.own_address()
    }

    /// Has no effect if the address is configured.
    pub(crate) fn set_own_address(&self, address: String) {
        if self.0.me.address.is_some() {
            return;
        }
        let has_changed = self.own_address() != address;
        if has_changed {
            tracing::info!(address, "this controller has a new address");
        }
        self.0.detected_address.send_if_modified(|detected| {
            *detected = Some(address);
            has_changed
        });
    }

    /// Is marked as changed whenever [`Self::set_own_address`] changes the address.
    pub(crate) fn watch_own_address(&self) -> watch::Receiver<Option<String>> {
        self.0.detected_address.subscribe()
    }

    /// Why others probably cannot reach this controller at its address, and what to do.
    pub(crate) fn address_problem(&self) -> Option<String> {
        self.0.address_problem.borrow().clone()
    }

    pub(crate) fn set_address_problem(&self, problem: Option<String>) {
        self.0.address_problem.send_replace(problem);
    }

    /// Why the link to the peer currently fails, if it has been down for at least `down_for`.
    pub(crate) fn connection_error(&self, peer: PeerId, down_for: Duration) -> Option<String> {
        self.0.links.lock().get(&peer)?.error(down_for)
    }

    /// Whether this controller was removed from the cluster, according to another one that refused its certificate for
    /// that reason.
    pub fn is_removed(&self) -> bool {
        self.0.removed.load(Ordering::Acquire)
    }

    /// The time of the peer's last message, by the monotonic and the wall clock.
    pub fn heard(&self, peer: PeerId) -> Option<(Instant, SystemTime)> {
        self.0.book.heard_at(peer)
    }

    /// The addresses and releases that peers have announced since this controller started.
    pub fn announced(&self) -> BTreeMap<PeerId, Announced> {
        self.0.book.announced()
    }

    /// A channel for calls to the peer: the current one, or a new one.
    pub async fn connect(&self, peer: PeerId) -> Result<Channel, Unreachable> {
        let channel = self.0.channels.lock().entry(peer).or_default().clone();
        channel.get_or_try_init(|| self.0.dial_any(peer)).await.cloned()
    }

    /// Drops the channel after a failed call, so that later calls get a new one.
    pub fn disconnect(&self, peer: PeerId) {
        self.0.channels.lock().remove(&peer);
    }

    /// Call this with another controller's error status, to detect that this one was removed.
    pub(crate) fn learn(&self, answer: &Status) {
        self.0.learn(answer);
    }
}

/// Provides the connections for forwarding calls to the leader.
impl forward::Peers for Peers {
    fn connect(&self, peer: u64) -> BoxFuture<'static, Result<Channel, forward::Unreachable>> {
        let peers = self.clone();
        Box::pin(async move {
            let connected = Peers::connect(&peers, PeerId(peer)).await;
            connected.map_err(|error| match error {
                Unreachable::NoAddress(_) => forward::Unreachable::NoAddress(peer),
                Unreachable::Connect(error) => {
                    let state = peers.0.store.get().map(Store::read);
                    let known = state.as_ref().and_then(|state| state.controllers.get(&PeerId(peer)));
                    forward::Unreachable::Connect {
                        name: known.map_or_else(|| PeerId(peer).to_string(), |known| known.name.to_string()),
                        address: peers.0.addresses(PeerId(peer)).join(" or "),
                        reason: chain(&error),
                    }
                }
            })
        })
    }

    fn failed(&self, peer: u64) {
        self.disconnect(PeerId(peer));
    }

    fn refused(&self, answer: &Status) {
        self.learn(answer);
    }

    fn leaderless_since(&self) -> Option<SystemTime> {
        self.0.store.get()?.leaderless_since()
    }

    fn history_problem(&self) -> Option<String> {
        crate::cluster::divergence::problem(self.0.store.get()?, self.0.me.id)
    }

    fn is_removed(&self) -> bool {
        Peers::is_removed(self)
    }
}

impl Shared {
    /// The protocol versions that this controller accepts from other members.
    fn protocols(&self) -> RangeInclusive<u32> {
        let own = &self.me.protocols;
        self.store.get().map_or_else(|| own.clone(), |store| store.read().member_protocols(own))
    }

    /// All candidate addresses of the peer, the likeliest first.
    fn addresses(&self, peer: PeerId) -> Vec<String> {
        let state = self.store.get().map(Store::read);
        let known = state.as_ref().and_then(|state| state.controllers.get(&peer));
        self.book.addresses(peer, known.map(|controller| controller.address.as_str()))
    }

    /// Records the addresses that another controller reports. They are only candidates: the host that responds must
    /// prove that it is a controller of this cluster, and which one, before Raft talks to it.
    fn hear(&self, from: PeerId, whereabouts: Vec<wire::Whereabouts>) {
        let reported =
            whereabouts.into_iter().filter(|reported| reported.address.len() <= MAX_ADDRESS).take(MAX_CONTROLLERS);
        self.book.hear(from, reported.map(|reported| (PeerId(reported.controller), reported.address)).collect());
    }

    /// This controller's configured or detected address, or else the one in the cluster state.
    fn own_address(&self) -> String {
        let known = || self.store.get()?.read().controllers.get(&self.me.id).map(|known| known.address.clone());
        self.me.address.clone().or_else(|| self.detected_address.borrow().clone()).or_else(known).unwrap_or_default()
    }

    /// Checks whether another controller's response says that this one was removed.
    fn learn(&self, answer: &Status) {
        let removed = call::is_removal(answer);
        if removed && !self.removed.swap(true, Ordering::AcqRel) {
            tracing::error!(
                "another controller says that this one was removed from the cluster: `rctl cluster leave` on this host \
                 empties it"
            );
        }
    }

    /// Checks the name in the certificate, because another controller may have the peer's former address.
    fn dial(&self, peer: PeerId, address: String) -> BoxFuture<'static, Result<Channel, roster_tls::ConnectError>> {
        let name = || Some(self.store.get()?.read().controllers.get(&peer)?.name.to_string());
        (self.dial)(address, name())
    }

    async fn dial_any(&self, peer: PeerId) -> Result<Channel, Unreachable> {
        let mut failed = Unreachable::NoAddress(peer);
        for address in self.addresses(peer) {
            match self.dial(peer, address).await {
                Ok(channel) => return Ok(channel),
                Err(error) => failed = error.into(),
            }
        }
        Err(failed)
    }
}

/// The transport interface used by Raft.
#[derive(Clone)]
pub struct Outbox(Arc<Shared>);

impl fmt::Debug for Outbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Outbox").finish_non_exhaustive()
    }
}

impl Transport for Outbox {
    fn send(&mut self, messages: Vec<Message>) {
        let mut links = self.0.links.lock();
        for message in messages {
            let peer = PeerId(message.to);
            let link = links.entry(peer).or_insert_with(|| Link::start(self.0.clone(), peer));
            let bytes = roster_controller_raft::encode(&message);
            link.offer(bytes.into());
        }
    }

    fn send_snapshot(&mut self, message: Message, machine: Arc<EncodedMachine>) {
        self.0.runtime.spawn(snapshot::send(self.0.clone(), message, machine));
    }
}

/// Maximum length of HOST:PORT, for a host name of 253 characters.
const MAX_ADDRESS: usize = 260;

/// Timeout for operations that should be instant.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use futures::{FutureExt, future::pending};

    use super::*;

    #[tokio::test]
    async fn dialling_a_dead_peer_delays_no_call_to_another() {
        let dial: Dial = Arc::new(|address, _| match address.as_str() {
            "dead:1" => pending().boxed(),
            _ => async { Ok(Channel::from_static("http://127.0.0.1:1").connect_lazy()) }.boxed(),
        });
        let me = LocalPeer { id: PeerId(1), cluster: String::new(), address: None, protocols: 1..=1 };
        let peers = Peers::new(me, dial, PathBuf::new(), CancellationToken::new());
        peers
            .0
            .book
            .hear(PeerId(4), vec![(PeerId(2), "dead:1".into()), (PeerId(3), "alive:1".into())].into_iter().collect());

        let mut dead = Box::pin(peers.connect(PeerId(2)));
        assert!((&mut dead).now_or_never().is_none());
        assert!(matches!(peers.connect(PeerId(3)).now_or_never(), Some(Ok(_))));
    }
}
