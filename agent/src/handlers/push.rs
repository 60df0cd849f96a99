//! Pushes an image to a registry and reports progress to the caller.

use std::sync::Arc;

use roster_agent_image::{Credentials, ImageStore, Pushed};
use roster_proto::wire::{self, image_pushed};
use tokio::sync::mpsc;

use crate::session::Failure;

/// Number of layer events buffered for the caller.
const QUEUE: usize = 4;

pub(super) async fn send(
    images: &Arc<ImageStore>,
    push: wire::PushImageRequest,
    reported: mpsc::Sender<wire::ImagePushed>,
) -> Result<(), Failure> {
    let (events, mut pushed) = mpsc::channel(QUEUE);
    let forward = async {
        while let Some(event) = pushed.recv().await {
            let (event, manifest_size) = match event {
                Pushed::Layer { digest, size, was_there } => {
                    (image_pushed::Pushed::Layer(wire::PushedLayer { digest, size, was_there }), 0)
                }
                Pushed::Image { digest, size } => (image_pushed::Pushed::Digest(digest), size),
            };
            if reported.send(wire::ImagePushed { pushed: Some(event), manifest_size }).await.is_err() {
                return;
            }
        }
    };
    let (result, ()) =
        tokio::join!(images.push(&push.reference, push.credentials.map(Credentials::from), events), forward);
    Ok(result?)
}
