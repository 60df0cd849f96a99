//! The client side: the node that needs an image.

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
    let mut talk = PeerConnection::new(dial(&source.addresses, config).await?);
    talk.send_message(&request(Request::Ticket(source.ticket.clone()))).await?;
    let Answer::Head(head) = next(&mut talk).await? else { return Err(TransferError::Unexpected) };
    let place = format!("the data from node {}", source.node);
    let known = partial.take().filter(|partial| partial.image.id() == Digest::of(&head.config));
    let Partial { mut import, mut image } = match known {
        Some(known) => known,
        None => begin(store, expected, head, &place).await?,
    };
    let layers = loop {
        let (there, all) = image.progress();
        if there == all || !import.reuse_layer(&mut image) {
            break there..all;
        }
    };
    let present = u32::try_from(layers.start).unwrap_or(u32::MAX);
    if let Err(problem) = talk.send_message(&request(Request::Present(present))).await {
        *partial = Some(Partial { import, image });
        return Err(problem);
    }
    for _ in layers {
        let (writer, reader) = pipe::pipe();
        let place = place.clone();
        let unpacking = blocking(move || {
            let unpacked = import.add_layer(&mut image, reader, None, &place);
            (import, image, unpacked)
        });
        let pieces = pieces(&mut talk).inspect_ok(|piece| expected.meter.count(piece.len()));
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

async fn begin(
    store: &Arc<Store>,
    expected: &PendingImage,
    head: wire::ImageHead,
    place: &str,
) -> Result<Partial, ImageError> {
    let names = head.names.iter().map(|name| Name::parse(name)).collect::<Result<Vec<_>, _>>()?;
    let (store, place) = (store.clone(), place.to_owned());
    let mut begun = blocking(move || {
        let layers = ParsedConfig::parse(&head.config, &place, &store.limits)?.diff_ids.len();
        // No origin is recorded: only the nodes that got the image first know whether a user supplied it.
        let import = Import::begin(store, None)?;
        let image = import.image(head.config.into(), layers, &place)?;
        Ok(Partial { import, image })
    })
    .await?;
    begun.image.names = names;
    begun.image.show(expected);
    Ok(begun)
}

/// Streams the chunks of one layer.
fn pieces<S: AsyncRead + AsyncWrite + Unpin>(
    talk: &mut PeerConnection<S>,
) -> impl Stream<Item = Result<Bytes, ImageError>> {
    stream::unfold(Some(talk), async |talk| {
        let talk = talk?;
        let problem = match next(talk).await {
            Ok(Answer::Data(data)) => return Some((Ok(data), Some(talk))),
            Ok(Answer::Done(_)) => return None,
            Ok(_) => TransferError::Unexpected,
            Err(problem) => problem,
        };
        Some((Err(ImageError::Interrupted { source: Some(Arc::new(io::Error::other(problem))) }), None))
    })
}

async fn next<S: AsyncRead + AsyncWrite + Unpin>(talk: &mut PeerConnection<S>) -> Result<Answer, TransferError> {
    loop {
        match talk.recv_message::<wire::LayersAnswer>().await?.answer {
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
