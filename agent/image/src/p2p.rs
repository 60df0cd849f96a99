//! Direct image transfer between nodes, bypassing the controller.
//!
//! The leader issues a ticket to the node that needs an image, and sends it to the node that has the image or is
//! fetching it. The two use mutual TLS with their cluster certificates. Guarantees: a ticket is valid only for the node
//! and the image that it was issued for; received data is verified like a registry's; a node that sends nothing for
//! [`RECEIVE_TIMEOUT`] times out. Not supported: fetching layers from several nodes at once.
//!
//! Volume moves use the same port and the same kind of ticket, through a [`PeerChannel`].

mod channel;
mod fetch;
mod serve;

use std::time::Duration;

use bytes::Bytes;
use futures::{SinkExt, StreamExt};
use prost::Message;
use roster_tls::ConnectError;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::codec::{Framed, LengthDelimitedCodec};

#[cfg(test)]
pub(super) use self::fetch::Partial;
pub use self::{
    channel::{ExpectedPeer, PeerChannel},
    serve::Offered,
};
pub(super) use self::{fetch::fetch, serve::Offers};
use super::error::ImageError;
use crate::progress::KEEPALIVE_INTERVAL;

/// Receive timeout. An idle sender sends a keepalive every [`KEEPALIVE_INTERVAL`].
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Send timeout. It is long because the other node's disk may be busy.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum message size. A configuration is at most 1 MiB, and layer chunks are smaller.
const MESSAGE_BYTES: usize = 4 << 20;

const _: () = assert!(KEEPALIVE_INTERVAL.as_secs() * 5 <= RECEIVE_TIMEOUT.as_secs());

/// Why a transfer between nodes failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum TransferError {
    #[error("cannot reach it")]
    Unreachable(#[from] ConnectError),
    #[error("it sent nothing for {} s", RECEIVE_TIMEOUT.as_secs())]
    Silent,
    #[error("it accepted no data for {} s", SEND_TIMEOUT.as_secs())]
    Full,
    #[error("the connection broke")]
    Broken(#[from] std::io::Error),
    #[error("it sent a malformed message")]
    Malformed(#[from] prost::DecodeError),
    #[error("it sent an unexpected message")]
    Unexpected,
    #[error("it refused: {0}")]
    Refused(String),
    #[error(transparent)]
    Image(#[from] ImageError),
}

/// A connection that carries length-delimited protobuf messages.
pub(super) struct PeerConnection<S>(Framed<S, LengthDelimitedCodec>);

impl<S: AsyncRead + AsyncWrite + Unpin> PeerConnection<S> {
    pub(super) fn new(stream: S) -> Self {
        let codec = LengthDelimitedCodec::builder().max_frame_length(MESSAGE_BYTES).new_codec();
        Self(Framed::new(stream, codec))
    }

    pub(super) async fn send_message(&mut self, message: &impl Message) -> Result<(), TransferError> {
        let output = self.0.send(Bytes::from(message.encode_to_vec()));
        Ok(tokio::time::timeout(SEND_TIMEOUT, output).await.map_err(|_| TransferError::Full)??)
    }

    pub(super) async fn recv_message<M: Message + Default>(&mut self) -> Result<M, TransferError> {
        let heard = tokio::time::timeout(RECEIVE_TIMEOUT, self.0.next()).await.map_err(|_| TransferError::Silent)?;
        let heard = heard.ok_or_else(|| std::io::Error::from(std::io::ErrorKind::UnexpectedEof))??;
        Ok(M::decode(heard.freeze())?)
    }
}

/// Provides the node's TLS identity, which changes when its certificate is renewed.
pub trait IdentitySource: std::fmt::Debug + Send + Sync {
    /// `None` if the node has not joined a cluster.
    fn current(&self) -> std::io::Result<Option<roster_tls::Identity>>;
}
