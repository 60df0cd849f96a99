//! Pushes images to a registry.
//!
//! Layers are compressed with gzip, which every client supports. Only those that the registry lacks are uploaded: the
//! blob digest of each layer is cached, and the blobs of [`related`] images are mounted. The manifest is uploaded last,
//! so that the image is complete once its tag is visible.

mod related;

use std::{
    fs::File,
    io::{BufWriter, Write},
    sync::Arc,
};

use flate2::{Compression, GzBuilder};
use roster_util::task::blocking;
use serde_json::json;
use tokio::sync::mpsc;

use super::{
    ImageStore,
    digest::{Digest, Hashing},
    error::ImageError,
    reference::{Name, NameVersion},
    registry::{Credentials, Registries},
};
use crate::layer::Content;

const MANIFEST: &str = "application/vnd.docker.distribution.manifest.v2+json";
const CONFIG: &str = "application/vnd.docker.container.image.v1+json";
const LAYER: &str = "application/vnd.docker.image.rootfs.diff.tar.gzip";

/// Progress of a push.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Pushed {
    Layer {
        digest: String,
        size: u64,
        was_there: bool,
    },
    /// The push is complete. Holds the manifest's digest and size.
    Image {
        digest: String,
        size: u64,
    },
}

impl ImageStore {
    /// Checks that a registry accepts the credentials.
    pub async fn verify(&self, registry: &str, credentials: Credentials) -> Result<(), ImageError> {
        // Any repository name will do, because only the registry's address is used.
        let name = Name::parse(&format!("{registry}/library/any"))?;
        self.store.registries.with(Some(credentials)).verify(&name).await
    }

    /// Pushes the image to the registry in its name.
    pub async fn push(
        &self,
        reference: &str,
        credentials: Option<Credentials>,
        reported: mpsc::Sender<Pushed>,
    ) -> Result<(), ImageError> {
        let name = Name::parse(reference)?;
        let NameVersion::Tag(tag) = &name.version else {
            let reason = "an image is pushed by its tag".to_owned();
            return Err(ImageError::BadReference { reference: reference.to_owned(), reason });
        };
        let saving = Arc::new(self.saving(reference, "", &[], false).await?);
        let registries = self.store.registries.with(credentials);
        let mut layers = Vec::new();
        let related = related::find(&self.store, &registries, &name, Digest::of(&saving.config.1)).await;
        for (number, (_, content)) in saving.layers.iter().enumerate() {
            let content = content.clone().ok_or_else(|| ImageError::bad(reference, "one of its layers is missing"))?;
            let (digest, size, was_there) = match related.mount(&registries, &name, number).await? {
                Some((digest, size)) => (digest, size, true),
                None => self.push_layer(&registries, &name, content).await?,
            };
            // The receiver may be gone.
            _ = reported.send(Pushed::Layer { digest: digest.to_string(), size, was_there }).await;
            layers.push(json!({ "mediaType": LAYER, "digest": digest.to_string(), "size": size }));
        }
        let config = saving.config.1.clone();
        let digest = Digest::of(&config);
        if registries.has_blob(&name, digest).await?.is_none() {
            let held = self.building()?;
            let path = held.dir().join("config");
            tokio::fs::write(&path, &config).await.map_err(|error| ImageError::io("write", &path, error))?;
            registries.put_blob(&name, digest, &path).await?;
        }
        let config = json!({ "mediaType": CONFIG, "digest": digest.to_string(), "size": config.len() });
        let manifest =
            json!({ "schemaVersion": 2, "mediaType": MANIFEST, "config": config, "layers": layers }).to_string();
        registries.put_manifest(&name, tag, MANIFEST, manifest.as_bytes()).await?;
        let pushed = Digest::of(manifest.as_bytes());
        self.record_push(digest, name.with_digest(pushed)).await?;
        _ = reported.send(Pushed::Image { digest: pushed.to_string(), size: manifest.len() as u64 }).await;
        Ok(())
    }

    async fn record_push(&self, id: Digest, name: Name) -> Result<(), ImageError> {
        let store = self.store.clone();
        blocking(move || {
            let writing = store.write_lock();
            let mut index = (*store.index()).clone();
            if index.pushed.insert(name.to_string(), id).is_none() {
                store.replace_index(&writing, index)?;
            }
            Ok(())
        })
        .await
    }

    async fn push_layer(
        &self,
        registries: &Registries,
        name: &Name,
        content: Content,
    ) -> Result<(Digest, u64, bool), ImageError> {
        let held = Arc::new(self.building()?);
        let key = Digest::of(json!(["blob", content.diff.to_string()]).to_string().as_bytes());
        if let Some(known) = held.known_content(key)
            && let Some(size) = registries.has_blob(name, known).await?
        {
            return Ok((known, size, true));
        }
        let path = held.dir().join("layer.tar.gz");
        let (packing, target) = (held.clone(), path.clone());
        let (digest, size) = blocking(move || {
            let _held = packing;
            let cannot = |error| ImageError::io("write", &target, error);
            let file = BufWriter::new(File::create_new(&target).map_err(cannot)?);
            // A zero mtime makes the blob reproducible.
            let mut packed = GzBuilder::new().mtime(0).write(Hashing::new(file), Compression::default());
            content.write(&mut packed).map_err(cannot)?;
            let mut blob = packed.finish().map_err(cannot)?;
            blob.flush().map_err(cannot)?;
            Ok(blob.finish())
        })
        .await?;
        held.remember_content(key, digest);
        if registries.has_blob(name, digest).await?.is_some() {
            return Ok((digest, size, true));
        }
        registries.put_blob(name, digest, &path).await?;
        Ok((digest, size, false))
    }
}
