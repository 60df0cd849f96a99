//! The client side: the node that needs an image.
//!
//! For example, h2 fetches an image of five layers from h1. It presents its ticket, and gets the image's configuration.
//! It has the first two layers, so it answers `Present(2)`, and h1 sends the other three. If h1 fails during the last
//! one, the [`Partial`] has four, and the next source sends only the fifth.

use std::{io, sync::Arc};

use bytes::Bytes;
use futures::{Stream, TryStreamExt, stream};
use roster_proto::wire::{self, layers_answer::Answer, layers_request::Request};
use roster_tls::{Identity, dial, node_client_config};
use roster_util::task::blocking;
use tokio::io::{AsyncRead, AsyncWrite};

use super::{PeerConnection, TransferError};
use crate::{
    config::ParsedConfig,
    digest::Digest,
    error::ImageError,
    import::{Import, Pending},
    inflight::PendingImage,
    pipe,
    reference::Name,
    store::Store,
};

/// The layers received so far, so that a transfer from the next node can resume.
#[derive(Debug)]
pub(crate) struct Partial {
    import: Import,
    image: Pending,
}

/// Fetches the image into the store. Resumes from `partial` if the other node has the same image. On failure, `partial`
/// holds what has been received.
pub(crate) async fn fetch(
    store: &Arc<Store>,
    identity: &Identity,
    source: &wire::image_answer::Source,
    expected: &PendingImage,
    partial: &mut Option<Partial>,
) -> Result<Digest, TransferError> {
    let config = node_client_config(identity, &source.node).map_err(io::Error::other)?;
    let mut connection = PeerConnection::new(dial(&source.addresses, config).await?);
    connection.send_message(&request(Request::Ticket(source.ticket.clone()))).await?;
    let Answer::Head(head) = receive_answer(&mut connection).await? else { return Err(TransferError::Unexpected) };
    let source_label = format!("the data from node {}", source.node);
    let resumable = partial.take().filter(|partial| partial.image.id() == Digest::of(&head.config));
    let Partial { mut import, mut image } = match resumable {
        Some(resumed) => resumed,
        None => begin_import(store, expected, head, &source_label).await?,
    };
    let layers = loop {
        let (layers_present, layer_count) = image.progress();
        if layers_present == layer_count || !import.reuse_layer(&mut image) {
            break layers_present..layer_count;
        }
    };
    let present = u32::try_from(layers.start).unwrap_or(u32::MAX);
    if let Err(problem) = connection.send_message(&request(Request::Present(present))).await {
        *partial = Some(Partial { import, image });
        return Err(problem);
    }
    for _ in layers {
        let (writer, reader) = pipe::pipe();
        let source_label = source_label.clone();
        let unpacking = blocking(move || {
            let unpacked = import.add_layer(&mut image, reader, None, &source_label);
            (import, image, unpacked)
        });
        let pieces = stream_layer(&mut connection).inspect_ok(|piece| expected.meter.count(piece.len()));
        let (done, ()) = futures::join!(unpacking, writer.send(pieces));
        let unpacked;
        (import, image, unpacked) = done;
        if let Err(error) = unpacked {
            *partial = Some(Partial { import, image });
            return Err(error.into());
        }
    }
    let id = image.id();
    import.add_image(image);
    blocking(move || import.commit()).await?;
    Ok(id)
}

async fn begin_import(
    store: &Arc<Store>,
    expected: &PendingImage,
    head: wire::ImageHead,
    source_label: &str,
) -> Result<Partial, ImageError> {
    let names = head.names.iter().map(|name| Name::parse(name)).collect::<Result<Vec<_>, _>>()?;
    let (store, source_label) = (store.clone(), source_label.to_owned());
    let mut begun = blocking(move || {
        let layers = ParsedConfig::parse(&head.config, &source_label, &store.limits)?.diff_ids.len();
        // No origin is recorded: only the nodes that got the image first know whether a user supplied it.
        let import = Import::begin(store, None)?;
        let image = import.image(head.config.into(), layers, &source_label)?;
        Ok(Partial { import, image })
    })
    .await?;
    begun.image.names = names;
    begun.image.show(expected);
    Ok(begun)
}

/// Streams the chunks of one layer.
fn stream_layer<S: AsyncRead + AsyncWrite + Unpin>(
    connection: &mut PeerConnection<S>,
) -> impl Stream<Item = Result<Bytes, ImageError>> {
    stream::unfold(Some(connection), async |connection| {
        let connection = connection?;
        let problem = match receive_answer(connection).await {
            Ok(Answer::Data(data)) => return Some((Ok(data), Some(connection))),
            Ok(Answer::Done(_)) => return None,
            Ok(_) => TransferError::Unexpected,
            Err(problem) => problem,
        };
        Some((Err(ImageError::Interrupted { source: Some(Arc::new(io::Error::other(problem))) }), None))
    })
}

async fn receive_answer<S: AsyncRead + AsyncWrite + Unpin>(
    connection: &mut PeerConnection<S>,
) -> Result<Answer, TransferError> {
    loop {
        match connection.recv_message::<wire::LayersAnswer>().await?.answer {
            Some(Answer::Waiting(_)) => {}
            Some(Answer::Refused(reason)) => return Err(TransferError::Refused(reason)),
            Some(answer) => return Ok(answer),
            None => return Err(TransferError::Unexpected),
        }
    }
}

fn request(request: Request) -> wire::LayersRequest {
    wire::LayersRequest { request: Some(request) }
}
