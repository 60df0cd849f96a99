//! A message channel to another node, for data other than images.

use std::{
    io,
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;
use futures::{FutureExt, SinkExt, StreamExt, future::BoxFuture};
use roster_model::id::NodeId;
use roster_proto::wire::{self, layers_answer::Answer, layers_request::Request};
use roster_tls::{dial, node_client_config};
use roster_util::error::Chain;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::{mpsc, oneshot},
    time::timeout,
};

use super::{IdentitySource, KEEPALIVE_INTERVAL, PeerConnection, RECEIVE_TIMEOUT, TransferError};
use crate::ImageStore;

/// Number of messages buffered in each direction.
const BUFFERED_MESSAGES: usize = 4;

/// Messages must not be empty, because empty frames are keepalives.
pub struct PeerChannel {
    pub outgoing: mpsc::Sender<Bytes>,
    pub incoming: mpsc::Receiver<io::Result<Bytes>>,
    /// Carries the messages until both sides have dropped `outgoing`. Dropping it breaks the connection.
    pub driver: BoxFuture<'static, ()>,
}

impl std::fmt::Debug for PeerChannel {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("PeerChannel").finish_non_exhaustive()
    }
}

/// Keeps a channel's ticket valid until it is used, or this is dropped.
#[derive(Debug)]
pub struct ExpectedPeer {
    store: Arc<ImageStore>,
    ticket: String,
    arrival: oneshot::Receiver<PeerChannel>,
    pub port: u16,
}

impl ExpectedPeer {
    /// `None` if the connection broke while it was being accepted.
    pub async fn accept(mut self) -> Option<PeerChannel> {
        (&mut self.arrival).await.ok()
    }
}

impl Drop for ExpectedPeer {
    fn drop(&mut self) {
        self.store.offers.channels.lock().remove(&self.ticket);
    }
}

impl ImageStore {
    /// Allows `node` to open one channel with `ticket`. Returns `None` if this node is not listening.
    pub fn expect_peer(self: &Arc<Self>, node: NodeId, ticket: String) -> Option<ExpectedPeer> {
        let port = Some(self.offers.port.load(Ordering::Relaxed)).filter(|port| *port != 0)?;
        let (arrived, arrival) = oneshot::channel();
        self.offers.channels.lock().insert(ticket.clone(), (node, arrived));
        Some(ExpectedPeer { store: Arc::clone(self), ticket, arrival, port })
    }

    pub(super) async fn accept_channel<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
        &self,
        mut connection: PeerConnection<S>,
        caller: &str,
        ticket: &str,
    ) -> Result<(), TransferError> {
        let expected = {
            let mut channels = self.offers.channels.lock();
            let is_valid = channels.get(ticket).is_some_and(|(node, _)| node.as_str() == caller);
            is_valid.then(|| channels.remove(ticket)).flatten()
        };
        let answer = match expected {
            Some(_) => Answer::Done(wire::layers_answer::Done {}),
            None => Answer::Refused("the ticket is not valid on this node".to_owned()),
        };
        connection.send_message(&wire::LayersAnswer { answer: Some(answer) }).await?;
        if let Some((_, arrived)) = expected {
            // If the request was cancelled meanwhile, the connection is closed.
            _ = arrived.send(PeerChannel::over(connection));
        }
        Ok(())
    }
}

impl PeerChannel {
    /// Connects to a node that expects this ticket.
    pub async fn open(
        identities: &dyn IdentitySource,
        node: &str,
        addresses: &[String],
        ticket: String,
    ) -> io::Result<Self> {
        let identity = identities.current()?.ok_or_else(|| io::Error::other("this node has no certificate"))?;
        let config = node_client_config(&identity, node).map_err(io::Error::other)?;
        let open = async {
            let mut connection = PeerConnection::new(dial(addresses, config).await?);
            connection.send_message(&wire::LayersRequest { request: Some(Request::ChannelTicket(ticket)) }).await?;
            match connection.recv_message::<wire::LayersAnswer>().await?.answer {
                Some(Answer::Done(_)) => Ok(Self::over(connection)),
                Some(Answer::Refused(reason)) => Err(TransferError::Refused(reason)),
                _ => Err(TransferError::Unexpected),
            }
        };
        open.await.map_err(|error| io::Error::other(Chain(&error).to_string()))
    }

    fn over<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(connection: PeerConnection<S>) -> Self {
        let (mut sink, mut frames) = connection.0.split();
        let (outgoing, mut to_send) = mpsc::channel::<Bytes>(BUFFERED_MESSAGES);
        let (received, incoming) = mpsc::channel(BUFFERED_MESSAGES);
        // The reader reports a broken connection, so the writer's errors only end it.
        let write = async move {
            while let Some(frame) = timeout(KEEPALIVE_INTERVAL, to_send.recv()).await.unwrap_or(Some(Bytes::new())) {
                sink.send(frame).await?;
            }
            sink.close().await
        };
        // It reads to the end even without a receiver: closing a socket with unread data discards what was sent last.
        let read = async move {
            let error = loop {
                match timeout(RECEIVE_TIMEOUT, frames.next()).await {
                    Ok(Some(Ok(frame))) if frame.is_empty() => {}
                    Ok(Some(Ok(frame))) => _ = received.send(Ok(frame.freeze())).await,
                    Ok(Some(Err(error))) => break error,
                    Ok(None) => break io::Error::new(io::ErrorKind::UnexpectedEof, "the other node closed it"),
                    Err(_) => break io::Error::new(io::ErrorKind::TimedOut, TransferError::Silent.to_string()),
                }
            };
            let is_broken = error.kind() != io::ErrorKind::UnexpectedEof;
            _ = received.try_send(Err(error));
            // An error ends the writer too, which may be waiting for a node that no longer reads.
            if is_broken { Err(()) } else { Ok(()) }
        };
        let driver = futures::future::try_join(write.map(|_| Ok(())), read).map(drop).boxed();
        Self { outgoing, incoming, driver }
    }
}
