//! The outbound link to one peer: a bounded queue, and the task that drains it into a stream.
//!
//! The task connects only while there is something to send, so a peer that has left the cluster is no longer dialled.
//! Without a response it starts another attempt every [`ATTEMPT_INTERVAL`] while the earlier ones continue, because a
//! packet lost on the way to a host that was just unplugged is retransmitted only after a second.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use roster_model::id::PeerId;
use roster_proto::wire::{self, raft_client::RaftClient};
use roster_util::error::chain;
use tokio::{
    sync::{Notify, mpsc, watch},
    task::JoinSet,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, transport::Channel};

use super::Shared;

/// Maximum messages queued for the stream.
const QUEUED_MESSAGES: usize = 4096;
/// Maximum total size of the queued messages. Further ones are dropped; Raft resends them.
pub(super) const QUEUED_BYTES: usize = 32 << 20;
/// A frame holds messages up to this many bytes, or a single larger message.
const FRAME_BYTES: usize = 1 << 20;
/// Frames buffered for the network.
const FRAMES_AHEAD: usize = 2;
/// Interval between connection attempts to an unresponsive peer; also the delay after a stream ends.
pub(super) const ATTEMPT_INTERVAL: Duration = Duration::from_millis(100);
/// Delay after a peer has rejected this controller.
const REFUSED_PAUSE: Duration = Duration::from_secs(1);
/// Maximum concurrent connection attempts.
const ATTEMPTS: usize = 8;
/// Attempts before checking again whether there is anything to send.
const ATTEMPTS_IN_A_ROW: usize = 50;
/// A stream that lasted this long was healthy, so the error that ends it is logged even if it is a repeat.
const HEALTHY_AFTER: Duration = Duration::from_secs(5);
/// Maximum distinct errors logged until the link is healthy again.
const MAX_LOGGED_ERRORS: usize = 16;

pub(super) struct Link {
    queue: mpsc::Sender<Bytes>,
    flow: Arc<Flow>,
}

/// State shared by both ends of the queue.
#[derive(Default)]
struct Flow {
    bytes: AtomicUsize,
    /// Since when there has been no stream; `None` while one is open and accepts messages.
    closed_since: watch::Sender<Option<Instant>>,
    /// A message was dropped since the peer was last reported unreachable.
    dropped: AtomicBool,
    /// Notified when there is a message to send but no open stream.
    wanted: Notify,
    /// The last connection error, and when it occurred.
    error: watch::Sender<Option<(Instant, String)>>,
}

impl Link {
    pub(super) fn start(shared: Arc<Shared>, peer: PeerId) -> Self {
        let (queue, messages) = mpsc::channel(QUEUED_MESSAGES);
        let flow = Arc::new(Flow { closed_since: watch::Sender::new(Some(Instant::now())), ..Flow::default() });
        let stopping = shared.stopping.clone();
        let runtime = shared.runtime.clone();
        let task =
            Task { shared, peer, flow: flow.clone(), messages, carried: None, reported: BTreeSet::new(), attempt: 0 };
        runtime.spawn(stopping.run_until_cancelled_owned(task.run()));
        Self { queue, flow }
    }

    /// The last error, if there has been no stream for at least `closed_for` and the link is not idle.
    pub(super) fn error(&self, closed_for: Duration) -> Option<String> {
        let closed_since = (*self.flow.closed_since.borrow())?;
        let (at, error) = self.flow.error.borrow().clone()?;
        (closed_since.elapsed() >= closed_for && at.elapsed() < HEALTHY_AFTER).then_some(error)
    }

    /// Queues the message, or drops it.
    pub(super) fn offer(&self, message: Bytes) {
        if self.flow.closed_since.borrow().is_some() {
            self.flow.wanted.notify_one();
            return;
        }
        let size = message.len();
        let fits = self.flow.bytes.fetch_add(size, Ordering::AcqRel) + size <= QUEUED_BYTES;
        if !fits || self.queue.try_send(message).is_err() {
            self.flow.bytes.fetch_sub(size, Ordering::AcqRel);
            self.flow.dropped.store(true, Ordering::Release);
        }
    }
}

struct Task {
    shared: Arc<Shared>,
    peer: PeerId,
    flow: Arc<Flow>,
    messages: mpsc::Receiver<Bytes>,
    /// Taken from the queue for the next frame.
    carried: Option<Bytes>,
    /// The connection errors already logged, so that each is logged once.
    reported: BTreeSet<String>,
    attempt: usize,
}

impl Task {
    async fn run(mut self) {
        loop {
            self.flow.wanted.notified().await;
            let Some(channel) = self.connect().await else { continue };
            let begun = Instant::now();
            let ended = self.send_messages(channel).await;
            self.flow.closed_since.send_replace(Some(Instant::now()));
            self.forget_queued();
            self.report_unreachable();
            if begun.elapsed() > HEALTHY_AFTER {
                self.reported.clear();
            }
            self.record_error(ended.message());
            self.shared.learn(&ended);
            let refused =
                matches!(ended.code(), Code::FailedPrecondition | Code::PermissionDenied | Code::Unauthenticated);
            self.pause(if refused { REFUSED_PAUSE } else { ATTEMPT_INTERVAL }).await;
        }
    }

    /// Connects to one of the peer's candidate addresses; `None` if that is not possible for now.
    async fn connect(&mut self) -> Option<Channel> {
        let mut attempts = JoinSet::new();
        for _ in 0..ATTEMPTS_IN_A_ROW {
            let mut addresses = self.shared.addresses(self.peer);
            addresses.extend(self.shared.hints.addresses(|id| id == self.peer.0));
            if !addresses.is_empty() && attempts.len() < ATTEMPTS {
                let address = addresses[self.attempt % addresses.len()].clone();
                self.attempt = self.attempt.wrapping_add(1);
                attempts.spawn(self.shared.dial(self.peer, address));
            }
            if addresses.is_empty() {
                return None;
            }
            tokio::select! {
                Some(ended) = attempts.join_next() => match ended {
                    Ok(Ok(channel)) => return Some(channel),
                    Ok(Err(error)) => {
                        self.record_error(&chain(&error));
                        self.pause(ATTEMPT_INTERVAL).await;
                    }
                    Err(panicked) => std::panic::resume_unwind(panicked.into_panic()),
                },
                () = self.pause(ATTEMPT_INTERVAL) => {}
            }
        }
        None
    }

    async fn pause(&self, at_most: Duration) {
        tokio::select! {
            () = tokio::time::sleep(at_most) => {}
            () = self.shared.book.peer_connected() => {}
        }
    }

    /// Sends until the stream ends, and returns the reason.
    async fn send_messages(&mut self, channel: Channel) -> Status {
        let (frames, body) = mpsc::channel(FRAMES_AHEAD);
        let mut own_address = self.shared.detected_address.subscribe();
        let hello = wire::RaftMessages { hello: Some(self.hello()), ..Default::default() };
        frames.try_send(hello).expect("nothing is before it");
        let mut client = RaftClient::new(channel);
        let call = client.messages(ReceiverStream::new(body));
        tokio::pin!(call);
        self.flow.closed_since.send_replace(None);
        let mut reported = 0;
        loop {
            let mut frame = tokio::select! {
                biased;
                ended = &mut call => return over(ended),
                // Only the hello announces the address.
                Ok(()) = own_address.changed() => return Status::unavailable("this controller's address has changed"),
                frame = next_frame(&mut self.messages, &mut self.carried, &self.flow) => frame,
            };
            frame.whereabouts = self.news(&mut reported);
            tokio::select! {
                biased;
                ended = &mut call => return over(ended),
                _ = frames.send(frame) => {}
            }
            if self.flow.dropped.swap(false, Ordering::AcqRel) {
                self.report_unreachable();
            }
        }
    }

    fn hello(&self) -> wire::RaftHello {
        let me = &self.shared.me;
        wire::RaftHello {
            from: me.id.0,
            to: self.peer.0,
            cluster: me.cluster.clone(),
            address: self.shared.own_address(),
            release: env!("CARGO_PKG_VERSION").to_owned(),
            protocol: *me.protocols.end(),
            oldest_protocol: *self.shared.protocols().start(),
        }
    }

    /// The other controllers' addresses that the peer has not been sent yet.
    fn news(&self, reported: &mut u64) -> Vec<wire::Whereabouts> {
        let news = self.shared.book.news(reported).into_iter().filter(|(controller, _)| *controller != self.peer);
        news.map(|(controller, address)| wire::Whereabouts { controller: controller.0, address }).collect()
    }

    /// Drops the queued messages, which would be too stale to be useful to Raft.
    fn forget_queued(&mut self) {
        let carried = self.carried.take();
        for message in carried.into_iter().chain(std::iter::from_fn(|| self.messages.try_recv().ok())) {
            self.flow.bytes.fetch_sub(message.len(), Ordering::AcqRel);
        }
    }

    fn report_unreachable(&self) {
        if let Some(store) = self.shared.store.get() {
            store.report_unreachable(self.peer);
        }
    }

    /// Records a connection error, and logs it once per distinct message.
    fn record_error(&mut self, why: &str) {
        self.flow.error.send_replace(Some((Instant::now(), why.to_owned())));
        if self.reported.len() < MAX_LOGGED_ERRORS && self.reported.insert(why.to_owned()) {
            tracing::warn!(peer = %self.peer, why, "a controller cannot be reached");
        }
    }
}

fn over(ended: Result<tonic::Response<wire::RaftMessagesAck>, Status>) -> Status {
    ended.err().unwrap_or_else(|| Status::unavailable("it ended the stream"))
}

/// As many messages as fit one frame, at least one.
async fn next_frame(
    messages: &mut mpsc::Receiver<Bytes>,
    carried: &mut Option<Bytes>,
    flow: &Flow,
) -> wire::RaftMessages {
    let first = match carried.take() {
        Some(message) => message,
        // Never closed: the link holds the sender and outlives the task.
        None => match messages.recv().await {
            Some(message) => message,
            None => std::future::pending().await,
        },
    };
    let mut bytes = first.len();
    let mut frame = vec![first];
    while let Ok(message) = messages.try_recv() {
        if bytes + message.len() > FRAME_BYTES {
            *carried = Some(message);
            break;
        }
        bytes += message.len();
        frame.push(message);
    }
    flow.bytes.fetch_sub(bytes, Ordering::AcqRel);
    wire::RaftMessages { messages: frame, ..Default::default() }
}
