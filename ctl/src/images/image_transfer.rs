//! Pushes images to registries, and pulls them.

use roster_client::{Client, ConnectOptions, images};
use roster_ctl_common::{error::Error, notice, text::bytes};
use roster_proto::wire::{self, image_pushed::Pushed};
use tonic::Status;

use crate::images::{downloads, registry::for_image};

/// Pushes an image and returns the line to print.
pub(crate) async fn send(reference: String, node: Option<String>, options: &ConnectOptions) -> Result<String, Error> {
    let credentials = for_image(&reference);
    let request = wire::PushImageRequest { reference: reference.clone(), node: node.unwrap_or_default(), credentials };
    let library = roster_client::library(options).await?;
    let attempt = || async {
        let mut pushed = library.clone().push(request.clone()).await?.into_inner();
        while let Some(wire::ImagePushed { pushed: Some(event), .. }) = pushed.message().await? {
            match event {
                Pushed::Layer(wire::PushedLayer { digest, size, was_there }) => {
                    let how = if was_there { "already exists" } else { "sent" };
                    anstream::eprintln!("layer {}: {} {how}", crate::render::list::short(&digest), bytes(size));
                }
                Pushed::Digest(digest) => return Ok(format!("pushed {reference} ({digest})\n")),
            }
        }
        Err(Status::unknown("the connection was closed before the push finished; push again"))
    };
    Ok(images::retry_while_busy(attempt, notice::print).await?)
}

pub(crate) async fn pull(client: &Client, request: wire::PullImageRequest) -> Result<Vec<wire::ImageInfo>, Error> {
    let image = [request.reference.clone()];
    Ok(downloads::during(client, &image, images::pull(client, request, notice::print)).await??)
}
