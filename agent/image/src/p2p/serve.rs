//! The server side: the node that has an image or is fetching it.

use std::{
    collections::HashMap,
    io::{self, Write},
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicU16, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use roster_model::id::NodeId;
use roster_proto::wire::{self, layers_answer::Answer, layers_request::Request};
use roster_tls::{Role, accept, node_server_config};
use roster_util::chunks;
use roster_util::error::Chain;
use roster_util::task::start_blocking;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream},
    sync::{Semaphore, mpsc, oneshot},
};
use tracing::{debug, info, warn};

use super::{IdentitySource, KEEPALIVE_INTERVAL, PeerChannel, PeerConnection, TransferError};
use crate::{
    ImageError, ImageStore,
    inflight::{Head, InflightImage, Layer},
    save::Saving,
};

/// Maximum number of concurrent connections. Further ones wait.
const CONNECTIONS: usize = 64;
/// Timeout of the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between checks whether this node has joined a cluster, and between attempts to listen.
const LISTEN_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Delay after a failed `accept`, for example when file descriptors run out.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// Size of a chunk.
const CHUNK_BYTES: usize = 256 << 10;
/// Number of chunks buffered between the disk and the network.
const BUFFERED_CHUNKS: usize = 4;

/// The open tickets: which node may fetch which image.
#[derive(Debug, Default)]
pub(crate) struct Offers {
    open: Mutex<HashMap<String, Offer>>,
    /// The tickets of channels, each with the node that may use it.
    pub(super) channels: Mutex<HashMap<String, (NodeId, oneshot::Sender<PeerChannel>)>>,
    /// The listening port, or 0 if this node is not listening.
    pub(super) port: AtomicU16,
}

#[derive(Clone, Debug)]
struct Offer {
    node: NodeId,
    reference: String,
}

/// A guard that keeps a ticket valid until it is dropped.
#[derive(Debug)]
pub struct Offered {
    store: Arc<ImageStore>,
    ticket: String,
    pub port: u16,
}

impl Drop for Offered {
    fn drop(&mut self) {
        self.store.offers.open.lock().remove(&self.ticket);
    }
}

/// The image being sent: complete, or still arriving.
enum Sent {
    Here(Saving),
    Coming(Arc<InflightImage>),
}

impl ImageStore {
    /// Allows `node` to fetch the image with `ticket`. Returns `None` if the image is neither present nor being
    /// fetched, or if this node is not listening.
    pub fn offer(
        self: &Arc<Self>,
        reference: &str,
        node: NodeId,
        ticket: String,
    ) -> Result<Option<Offered>, ImageError> {
        let port = self.offers.port.load(Ordering::Relaxed);
        let is_here = self.store.find_pinned(&self.store.index(), reference)?.is_some();
        if port == 0 || !(is_here || self.store.expected(reference).is_some()) {
            return Ok(None);
        }
        self.offers.open.lock().insert(ticket.clone(), Offer { node, reference: reference.to_owned() });
        Ok(Some(Offered { store: self.clone(), ticket, port }))
    }

    /// Serves images to other nodes, once this node has joined a cluster.
    pub async fn serve(self: Arc<Self>, port: u16, identities: Arc<dyn IdentitySource>) -> std::convert::Infallible {
        let listener = listen(port, &*identities).await;
        self.accept_peers(listener, identities).await
    }

    pub(crate) async fn accept_peers(
        self: Arc<Self>,
        listener: TcpListener,
        identities: Arc<dyn IdentitySource>,
    ) -> std::convert::Infallible {
        let port = listener.local_addr().map_or(0, |address| address.port());
        self.offers.port.store(port, Ordering::Relaxed);
        let free = Arc::new(Semaphore::new(CONNECTIONS));
        loop {
            let place = free.clone().acquire_owned().await;
            let (stream, address) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    warn!("cannot accept another node's connection: {error}");
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                    continue;
                }
            };
            let (store, identities) = (self.clone(), identities.clone());
            tokio::spawn(async move {
                let _place = place;
                if let Err(problem) = store.answer(stream, &*identities).await {
                    debug!(%address, "cannot send an image to another node: {}", Chain(&problem));
                }
            });
        }
    }

    async fn answer(&self, stream: TcpStream, identities: &dyn IdentitySource) -> Result<(), TransferError> {
        roster_tls::tune(&stream)?;
        let identity = identities.current()?;
        let identity = identity.ok_or_else(|| io::Error::other("this node is no longer a member of a cluster"))?;
        let config = node_server_config(&identity).map_err(io::Error::other)?;
        let shaken =
            tokio::time::timeout(HANDSHAKE_TIMEOUT, accept(config, stream)).await.map_err(|_| TransferError::Silent)?;
        let shaken = shaken.map_err(|error| io::Error::other(Chain(&error).to_string()))?;
        let caller = shaken.certificate.map(|certificate| certificate.subject).filter(|who| who.role == Role::Agent);
        let caller = caller.ok_or_else(|| io::Error::other("the peer has no node certificate"))?.name;
        let mut talk = PeerConnection::new(shaken.stream);
        let sent = match talk.recv_message::<wire::LayersRequest>().await.map(|first| first.request) {
            Ok(Some(Request::ChannelTicket(ticket))) => return self.accept_channel(talk, &caller, &ticket).await,
            Ok(Some(Request::Ticket(ticket))) => self.send(&mut talk, &caller, &ticket).await,
            Ok(_) => Err(TransferError::Unexpected),
            Err(error) => Err(error),
        };
        if let Err(problem) = &sent {
            let reason = match problem {
                TransferError::Refused(reason) => reason.clone(),
                other => Chain(other).to_string(),
            };
            // Ignore errors: the peer may have disconnected, or may itself be the cause.
            _ = talk.send_message(&answer(Answer::Refused(reason))).await;
        }
        sent
    }

    async fn send<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        talk: &mut PeerConnection<S>,
        caller: &str,
        ticket: &str,
    ) -> Result<(), TransferError> {
        let offer = self.offers.open.lock().get(ticket).filter(|offer| offer.node.as_str() == caller).cloned();
        let Some(Offer { reference, node }) = offer else {
            return Err(TransferError::Refused("the ticket is not valid on this node".to_owned()));
        };
        let gone = || TransferError::Refused(format!("{reference} has not arrived here"));
        let sent = with_keepalive(talk, self.sent(&reference)).await??.ok_or_else(gone)?;
        let Head { config, names, layers } = sent.head();
        talk.send_message(&answer(Answer::Head(wire::ImageHead { config: config.into(), names }))).await?;
        let Some(Request::Present(present)) = talk.recv_message::<wire::LayersRequest>().await?.request else {
            return Err(TransferError::Unexpected);
        };
        for number in present as usize..layers {
            let layer = with_keepalive(talk, sent.layer(number)).await?.ok_or_else(gone)?;
            send_layer(talk, layer).await?;
        }
        info!(%node, reference, "sent the image to another node");
        Ok(())
    }

    /// Finds the image in the store, or among those being fetched.
    async fn sent(&self, reference: &str) -> Result<Option<Sent>, ImageError> {
        loop {
            // Subscribe before checking the store, so that an image that completes in between is not missed.
            let expected = self.store.expected(reference).and_then(|expected| Some(expected.upgrade()?.watch()));
            if self.store.find_pinned(&self.store.index(), reference)?.is_some() {
                return Ok(Some(Sent::Here(self.saving(reference, "", &[], true).await?)));
            }
            let Some(mut inflight) = expected else { return Ok(None) };
            // Fails when the fetch is over. The image may have arrived by a path that cannot be streamed, so check
            // again.
            if let Ok(inflight) = inflight.wait_for(Option::is_some).await {
                return Ok(inflight.clone().map(Sent::Coming));
            }
        }
    }
}

/// Binds the port once this node is a cluster member, retrying until it succeeds. Logs an error only when its kind
/// changes.
async fn listen(port: u16, identities: &dyn IdentitySource) -> TcpListener {
    let mut reported = None;
    loop {
        if matches!(identities.current(), Ok(Some(_))) {
            let any =
                [SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)), SocketAddr::from((Ipv4Addr::UNSPECIFIED, port))];
            match TcpListener::bind(&any[..]).await {
                Ok(listener) => return listener,
                Err(error) if reported != Some(error.kind()) => {
                    warn!(
                        "cannot listen on TCP port {port} ({error}): other nodes get images from here through the \
                         controller; free the port, or choose another with --image-port"
                    );
                    reported = Some(error.kind());
                }
                Err(_) => {}
            }
        }
        tokio::time::sleep(LISTEN_RETRY_INTERVAL).await;
    }
}

impl Sent {
    fn head(&self) -> Head {
        match self {
            Self::Here(saving) => {
                Head { config: saving.config.1.clone(), names: saving.names.clone(), layers: saving.layers.len() }
            }
            Self::Coming(inflight) => inflight.head.clone(),
        }
    }

    async fn layer(&self, number: usize) -> Option<Layer> {
        match self {
            Self::Here(saving) => saving.layers.get(number)?.1.clone().map(Layer::Here),
            Self::Coming(inflight) => inflight.layer(number).await,
        }
    }
}

/// Awaits `work` while sending keepalives to the other node.
async fn with_keepalive<S: AsyncRead + AsyncWrite + Unpin, T>(
    talk: &mut PeerConnection<S>,
    work: impl Future<Output = T>,
) -> Result<T, TransferError> {
    let mut work = std::pin::pin!(work);
    loop {
        match tokio::time::timeout(KEEPALIVE_INTERVAL, &mut work).await {
            Ok(done) => return Ok(done),
            Err(_) => talk.send_message(&answer(Answer::Waiting(wire::layers_answer::Waiting {}))).await?,
        }
    }
}

async fn send_layer<S: AsyncRead + AsyncWrite + Unpin>(
    talk: &mut PeerConnection<S>,
    layer: Layer,
) -> Result<(), TransferError> {
    let (outlet, mut pieces) = mpsc::channel(BUFFERED_CHUNKS);
    let written = start_blocking(move || {
        let heartbeat = || chunks::send(&outlet, Answer::Waiting(wire::layers_answer::Waiting {}));
        let mut out = chunks::writer(outlet.clone(), CHUNK_BYTES, Answer::Data);
        match layer {
            Layer::Here(content) => content.write(&mut out)?,
            Layer::Growing(growing) => growing.write(&mut out, &heartbeat)?,
        }
        out.flush()
    });
    while let Some(piece) = pieces.recv().await {
        talk.send_message(&answer(piece)).await?;
    }
    written.await?;
    talk.send_message(&answer(Answer::Done(wire::layers_answer::Done {}))).await
}

fn answer(answer: Answer) -> wire::LayersAnswer {
    wire::LayersAnswer { answer: Some(answer) }
}
