//! Loads an image of sent files into the cluster: as a patch if nodes have its base, and otherwise whole.

use std::{collections::BTreeSet, io, sync::Arc, time::Duration};

use bytes::Bytes;
use roster_archive::tar_split::PATCH_PREFIX;
use roster_client::{Client, Transport};
use roster_ctl_common::{error::Error, image_archive, output::warn_of};
use roster_model::{
    node::{Node, NodeState},
    spec::sent_files::{NAME_PREFIX, short_id},
};
use roster_proto::wire;
use roster_util::task::blocking;
use tokio::time::timeout;

use super::{Image, patch};
use crate::{
    cache::UploadedImage,
    node_files::{NodeFiles, OPTIONAL_TIMEOUT},
};

/// After this time, uploading the image again is likely to be faster than waiting for a node that does not respond.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of nodes that must get an image, so that one may fail.
const COPIES: usize = 2;

impl Image {
    /// Does nothing if the cluster has the image.
    pub(super) async fn upload(&self, transport: &Transport) -> Result<(), Error> {
        let request = wire::InspectImageRequest { reference: self.id.clone(), node: String::new() };
        let mut library = roster_client::library_over(transport.clone());
        // If the lookup fails for another reason than a missing image, the upload reports it.
        if let Ok(Ok(_)) = timeout(LOOKUP_TIMEOUT, library.inspect(request)).await {
            return Ok(());
        }
        if !self.upload_patch(transport).await? {
            self.upload_whole(transport).await?;
        }
        UploadedImage::save(&self.source, &self.id, &self.layer.listing);
        Ok(())
    }

    /// Returns whether the image has arrived.
    async fn upload_patch(&self, transport: &Transport) -> Result<bool, Error> {
        let Some(base) = &self.base else { return Ok(false) };
        let mut client = roster_client::control_over(transport.clone());
        let Ok(Some(nodes)) = timeout(OPTIONAL_TIMEOUT, find_nodes_for_patch(&mut client, base)).await else {
            return Ok(false);
        };
        let files = NodeFiles(roster_client::volumes_over(transport.clone()));
        let Some(listing) = UploadedImage::list_files(&self.source, base, &files).await else { return Ok(false) };
        let layer = Arc::clone(&self.layer);
        let patch = blocking(move || patch::create(&layer, &listing)).await;
        let Some(patch) = patch.map_err(|error| self.cannot_pack(error))? else { return Ok(false) };
        let archive = self.create_archive(&format!("{PATCH_PREFIX}{}", base.trim_start_matches("sha256:")), &patch)?;
        let header = wire::LoadImageHeader { nodes, ..Default::default() };
        // A node may have lost the base meanwhile.
        match image_archive::load(&mut client, header, archive).await {
            Ok(problems) => {
                warn_of(&problems);
                Ok(true)
            }
            Err(error) => {
                warn_of(&[format!(
                    "all of {} is sent, because its edits were refused: {error}",
                    self.source.display()
                )]);
                Ok(false)
            }
        }
    }

    async fn upload_whole(&self, transport: &Transport) -> Result<(), Error> {
        let mut client = roster_client::control_over(transport.clone());
        let header = wire::LoadImageHeader { on_demand: true, ..Default::default() };
        match image_archive::load(&mut client, header, self.create_archive("layer.tar", &self.layer.tar)?).await {
            Ok(problems) => {
                warn_of(&problems);
                Ok(())
            }
            Err(Error::Refused(reason) | Error::Unavailable(reason)) => {
                Err(Error::Refused(format!("cannot send {}: {reason}", self.source.display())))
            }
            Err(error) => Err(error),
        }
    }

    fn create_archive(&self, layer_name: &str, layer: &[u8]) -> Result<Bytes, Error> {
        let name = format!("{NAME_PREFIX}{}", short_id(&self.id));
        image_archive::archive_with_layer_name(&name, &self.config, layer_name, layer)
            .map_err(|error| self.cannot_pack(error))
    }

    fn cannot_pack(&self, error: io::Error) -> Error {
        Error::io(format!("cannot pack {}", self.source.display()), error)
    }
}

/// The Ready nodes that have the base. `None` if they are unknown, or fewer than would get a whole image.
async fn find_nodes_for_patch(client: &mut Client, base: &str) -> Option<Vec<String>> {
    let images = client.list_images(wire::ListImagesRequest::default()).await.ok()?.into_inner().images;
    let with_base = BTreeSet::from_iter(images.into_iter().filter(|image| image.id == base).map(|image| image.node));
    let mut ready = 0;
    for node in roster_client::nodes(client).await.ok()?.nodes {
        if Node::try_from(node).ok()?.state == NodeState::Ready {
            ready += 1;
        }
    }
    if with_base.len() < ready.clamp(1, COPIES) {
        return None;
    }
    Some(Vec::from_iter(with_base))
}
