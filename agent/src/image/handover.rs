//! Direct image transfer between nodes, bypassing the controller.
//!
//! The leader issues a ticket to the node that needs an image, and sends it to the node that has the image or is
//! fetching it. The two use mutual TLS with their cluster certificates. Guarantees: a ticket is valid only for the node
//! and the image that it was issued for; received data is verified like a registry's; a node that sends nothing for
//! [`SILENCE`] times out. Not supported: fetching layers from several nodes at once.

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
pub use self::serve::Offered;
pub(super) use self::{fetch::fetch, serve::Offers};
use super::{error::ImageError, growth::PULSE};

/// Receive timeout. An idle sender sends a keepalive every [`PULSE`].
const SILENCE: Duration = Duration::from_secs(10);
/// Send timeout. It is long because the other node's disk may be busy.
const TAKEN_WITHIN: Duration = Duration::from_secs(60);
/// Maximum message size. A configuration is at most 1 MiB, and layer chunks are smaller.
const MESSAGE_BYTES: usize = 4 << 20;

const _: () = assert!(PULSE.as_secs() * 5 <= SILENCE.as_secs());

/// Why a transfer between nodes failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum Trouble {
    #[error("cannot reach it")]
    Unreachable(#[from] ConnectError),
    #[error("it sent nothing for {} s", SILENCE.as_secs())]
    Silent,
    #[error("it accepted no data for {} s", TAKEN_WITHIN.as_secs())]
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
pub(super) struct Talk<S>(Framed<S, LengthDelimitedCodec>);

impl<S: AsyncRead + AsyncWrite + Unpin> Talk<S> {
    pub(super) fn new(stream: S) -> Self {
        let codec = LengthDelimitedCodec::builder().max_frame_length(MESSAGE_BYTES).new_codec();
        Self(Framed::new(stream, codec))
    }

    pub(super) async fn say(&mut self, message: &impl Message) -> Result<(), Trouble> {
        let said = self.0.send(Bytes::from(message.encode_to_vec()));
        Ok(tokio::time::timeout(TAKEN_WITHIN, said).await.map_err(|_| Trouble::Full)??)
    }

    pub(super) async fn hear<M: Message + Default>(&mut self) -> Result<M, Trouble> {
        let heard = tokio::time::timeout(SILENCE, self.0.next()).await.map_err(|_| Trouble::Silent)?;
        let heard = heard.ok_or_else(|| std::io::Error::from(std::io::ErrorKind::UnexpectedEof))??;
        Ok(M::decode(heard.freeze())?)
    }
}
