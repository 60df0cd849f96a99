//! `x-send`: packs the sources of bind mounts into images, and loads those into the cluster.

mod data;
mod layer;

use std::{
    collections::{BTreeMap, btree_map::Entry},
    path::{Path, PathBuf},
    time::Duration,
};

use bytes::Bytes;
use roster_client::{Client, ConnectOptions};
use roster_compose::{Loaded, SentMount};
use roster_model::spec::{
    Mount,
    sent_files::{NAME_PREFIX, short_id},
};
use roster_proto::wire;
use serde_json::json;

pub(super) use self::data::exclude_data;
use super::{distribution::warn_of, image_archive};
use crate::{
    error::Error,
    render::{list::bytes, table::clean},
};

/// After this time, uploading the image again is likely to be faster than waiting for a node that does not respond.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// The images by source.
#[derive(Debug, Default)]
pub(super) struct SentFiles(BTreeMap<PathBuf, Image>);

#[derive(Debug)]
struct Image {
    id: String,
    archive: Bytes,
    /// The total size of the files.
    size: u64,
}

impl Image {
    fn of(source: &Path) -> Result<Self, Error> {
        let (layer, size) = layer::pack(source)?;
        // Without an architecture, every node accepts the image as its own.
        let config = image_archive::config(json!({"config": {}, "os": "linux"}), &layer);
        let id = format!("sha256:{}", image_archive::hex(config.as_bytes()));
        let archive = image_archive::archive(&format!("{NAME_PREFIX}{}", short_id(&id)), &config, &layer)
            .map_err(|error| Error::io(format!("cannot pack {}", source.display()), error))?;
        Ok(Self { id, archive, size })
    }
}

impl SentFiles {
    /// Packs the project's sources, and replaces their bind mounts with mounts of the images.
    pub(super) fn pack(&mut self, loaded: &mut Loaded) -> Result<(), Error> {
        for SentMount { service, source, target, read_only, .. } in &loaded.sent {
            let image = match self.0.entry(source.clone()) {
                Entry::Occupied(packed) => packed.into_mut(),
                Entry::Vacant(entry) => entry.insert(Image::of(source)?),
            };
            let mounts = loaded.stack.services.get_mut(service).into_iter().flat_map(|spec| &mut spec.task.mounts);
            for mount in mounts.filter(|mount| mount.target() == target) {
                *mount = Mount::Sent { image: image.id.clone(), target: target.clone(), read_only: *read_only };
            }
        }
        Ok(())
    }

    /// Lists what is sent, unless `quiet`, and warns about writable mounts.
    pub(super) fn report(&self, loaded: &Loaded, quiet: bool) {
        for SentMount { service, source, target, read_only, .. } in &loaded.sent {
            let Some(image) = self.0.get(source) else { continue };
            let service = format!("{}/{service}", loaded.stack.name);
            let (source, target) = (clean(&source.to_string_lossy()), clean(&target.to_string_lossy()));
            if !quiet {
                let (id, size) = (short_id(&image.id), bytes(image.size));
                anstream::eprintln!("{service}: {source} is sent for {target} ({id}, {size})");
            }
            if !read_only {
                warn_of(&[format!(
                    "{service}: {target} is writable: each container gets its own copy, and its changes are lost when \
                     it is replaced or restarted; mount it read-only, or use a named volume for data"
                )]);
            }
        }
    }

    /// Uploads the images that the cluster does not have yet.
    pub(super) async fn upload(&self, client: &mut Client, options: &ConnectOptions) -> Result<(), Error> {
        if self.0.is_empty() {
            return Ok(());
        }
        let mut library = roster_client::library(options).await?;
        for (source, image) in &self.0 {
            let request = wire::InspectImageRequest { reference: image.id.clone(), node: String::new() };
            // If the lookup fails for another reason than a missing image, the upload reports it.
            if let Ok(Ok(_)) = tokio::time::timeout(LOOKUP_TIMEOUT, library.inspect(request)).await {
                continue;
            }
            let header = wire::LoadImageHeader { nodes: Vec::new(), on_demand: true, import: None };
            match image_archive::load(client, header, image.archive.clone()).await {
                Ok(problems) => warn_of(&problems),
                Err(Error::Refused(reason)) => {
                    return Err(Error::Refused(format!("cannot send {}: {reason}", source.display())));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}
