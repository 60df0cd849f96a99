//! Pulls images using the OCI distribution protocol.
//!
//! Guarantees: the manifest is verified against a digest reference, and the configuration and layers against the
//! manifest; a layer is unpacked as it arrives and is never held in memory. A failed pull keeps its downloads, and the
//! next one resumes from them ([`super::downloads`]).
//!
//! Retries and backoff are left to the caller: see [`ImageError::is_transient`].

mod layers;

use std::{sync::Arc, time::Duration};

use oci_spec::image::{Descriptor, ImageManifest};
use reqwest::header::{ACCEPT, HeaderMap, HeaderValue};
use roster_model::{
    architecture::{Architectures, normalize},
    image::ImageConfig,
};
use roster_util::task::blocking;

use crate::{
    digest::Digest,
    downloads,
    error::ImageError,
    import::{Blob, Import},
    index::Origin,
    manifest::{Document, digest_of, select_platform},
    platform::{self, Host},
    reference::{Name, NameVersion},
    registry::{self, Credentials, Registries},
    store::Store,
};

/// Timeout for reading a manifest or configuration, from the start of the response.
const DOCUMENT_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for a whole image. The next attempt resumes from what was downloaded.
const PULL_TIMEOUT: Duration = Duration::from_secs(3600);

const CONTENT_DIGEST: &str = "docker-content-digest";
const MANIFESTS: HeaderValue = HeaderValue::from_static(
    "application/vnd.oci.image.manifest.v1+json, application/vnd.oci.image.index.v1+json, \
     application/vnd.docker.distribution.manifest.v2+json, application/vnd.docker.distribution.manifest.list.v2+json",
);

/// Pulls the image even if the store has one of that name. With credentials it uses a separate registry client, which
/// shares no cached state with other pulls.
pub(super) async fn pull(
    store: Arc<Store>,
    name: Name,
    credentials: Option<Credentials>,
) -> Result<Digest, ImageError> {
    let own = credentials.is_some().then(|| store.registries.with(credentials));
    let registries = own.as_ref().unwrap_or(&store.registries);
    let pulled = Pull { name: &name, store: &store, registries }.run();
    let pulled = match tokio::time::timeout(PULL_TIMEOUT, pulled).await {
        Ok(result) => result,
        Err(_) => Err(timed_out(&name, PULL_TIMEOUT)),
    };
    if pulled.is_err() {
        downloads::watch(&store.downloads);
    }
    pulled
}

/// Returns the digest of the manifest or index that the name currently resolves to.
pub(super) async fn resolve(
    store: &Arc<Store>,
    name: &Name,
    credentials: Option<Credentials>,
    download: bool,
) -> Result<Digest, ImageError> {
    let own = credentials.is_some().then(|| store.registries.with(credentials));
    let registries = own.as_ref().unwrap_or(&store.registries);
    let (reference, expected) = manifest_reference(name);
    if !download {
        let accept = HeaderMap::from_iter([(ACCEPT, MANIFESTS)]);
        let answer = registries.head(name, &format!("manifests/{reference}"), accept).await?;
        // Not every registry sends `Docker-Content-Digest`.
        if let Some(digest) = expected.or_else(|| header_digest(answer.headers())) {
            return Ok(digest);
        }
    }
    Ok(Digest::of(&Pull { name, store, registries }.fetch_manifest(&reference, expected).await?))
}

/// Like [`resolve`], and also returns the architectures that the image is for; none if that is unknown.
pub(super) async fn architectures(
    store: &Arc<Store>,
    name: &Name,
    credentials: Option<Credentials>,
) -> Result<(Digest, Architectures), ImageError> {
    let own = credentials.is_some().then(|| store.registries.with(credentials));
    let pull = Pull { name, store, registries: own.as_ref().unwrap_or(&store.registries) };
    let (reference, expected) = manifest_reference(name);
    let (bytes, place) = (pull.fetch_manifest(&reference, expected).await?, name.familiar());
    let architectures = match Document::parse(&bytes, &format!("the manifest of {place}"), &store.limits)? {
        Document::Index(index) => platform::architectures(index.manifests()),
        Document::Manifest(manifest) => ImageConfig::from_json(&pull.config(manifest.config()).await?)
            .architecture
            .iter()
            .map(|it| normalize(it))
            .collect(),
    };
    Ok((Digest::of(&bytes), architectures))
}

/// The configuration of the image that this host would pull.
pub(super) async fn config(store: &Arc<Store>, name: &Name) -> Result<Vec<u8>, ImageError> {
    let pull = Pull { name, store, registries: &store.registries };
    let (manifest, _) = pull.manifest().await?;
    pull.config(manifest.config()).await
}

/// Like [`resolve`], but returns the manifest for this architecture if the name resolves to an index.
pub(super) async fn variant(
    store: &Arc<Store>,
    name: &Name,
    credentials: Option<Credentials>,
    architecture: &str,
) -> Result<Digest, ImageError> {
    let place = name.familiar();
    let host = Host::baseline(architecture)
        .ok_or_else(|| ImageError::bad(&place, format!("{architecture} cannot be emulated")))?;
    let own = credentials.is_some().then(|| store.registries.with(credentials));
    let (reference, expected) = manifest_reference(name);
    let bytes = Pull { name, store, registries: own.as_ref().unwrap_or(&store.registries) }
        .fetch_manifest(&reference, expected)
        .await?;
    match Document::parse(&bytes, &format!("the manifest of {place}"), &store.limits)? {
        Document::Index(index) => {
            digest_of(platform::best(&Vec::from_iter(index.manifests()), host, &place)?[0], &place)
        }
        Document::Manifest(_) => Ok(Digest::of(&bytes)),
    }
}

/// The tag or digest by which the manifest is requested, and the digest that it must have.
fn manifest_reference(name: &Name) -> (String, Option<Digest>) {
    match &name.version {
        NameVersion::Tag(tag) => (tag.clone(), None),
        NameVersion::Digest(digest) => (digest.to_string(), Some(*digest)),
    }
}

/// Returns the manifest for this host that the name currently resolves to.
pub(super) async fn manifest(
    store: &Arc<Store>,
    registries: &Registries,
    name: &Name,
) -> Result<ImageManifest, ImageError> {
    Ok(Pull { name, store, registries }.manifest().await?.0)
}

fn header_digest(headers: &HeaderMap) -> Option<Digest> {
    headers.get(CONTENT_DIGEST)?.to_str().ok()?.parse().ok()
}

struct Pull<'p> {
    name: &'p Name,
    store: &'p Arc<Store>,
    registries: &'p Registries,
}

impl Pull<'_> {
    async fn run(self) -> Result<Digest, ImageError> {
        let (manifest, digests) = self.manifest().await?;
        let blobs = self.blobs(&manifest)?;
        let config = self.config(manifest.config()).await?;
        let store = self.store.clone();
        let layers = manifest.layers().len();
        let place = format!("the configuration of {}", self.name.familiar());
        let origin = digests.first().copied().map(Origin::Pulled);
        let (import, mut image) = blocking(move || {
            let import = Import::begin(store, origin)?;
            let image = import.image(config, layers, &place)?;
            Ok((import, image))
        })
        .await?;
        image.names = digests.into_iter().map(|digest| self.name.with_digest(digest)).collect();
        if self.name.is_tag() {
            image.names.push(self.name.clone());
        }
        let expected = self.store.expect(&self.name.to_string());
        image.show(&expected);
        let (mut import, image) = layers::add_all(&self, &expected.meter, &manifest, &blobs, import, image).await?;
        let id = image.id();
        import.add_image(image);
        let store = self.store.clone();
        blocking(move || {
            // Remove the downloads first, so that the commit's `syncfs` need not flush them.
            store.downloads.remove(&blobs.iter().map(|blob| blob.digest).collect::<Vec<_>>());
            import.commit()
        })
        .await?;
        Ok(id)
    }

    /// Returns the layer blobs, lowest first. Their total size is limited, because they stay on disk until all have
    /// arrived.
    fn blobs(&self, manifest: &ImageManifest) -> Result<Vec<Blob>, ImageError> {
        let limit = self.store.limits.unpacked_bytes;
        let mut left = limit;
        let place = self.name.familiar();
        let layers = manifest.layers().iter().map(|layer| {
            left = left.checked_sub(layer.size()).ok_or_else(|| {
                let what = format!("the size of the layers of {place}");
                ImageError::TooLarge { what, limit }
            })?;
            Ok(Blob { digest: digest_of(layer, &place)?, size: layer.size() })
        });
        layers.collect()
    }

    /// The manifest for this host, and the digests by which the image can be named: the index's and its own.
    async fn manifest(&self) -> Result<(ImageManifest, Vec<Digest>), ImageError> {
        let mut digests = Vec::new();
        let (mut reference, mut expected) = manifest_reference(self.name);
        for _ in 0..self.store.limits.index_depth {
            let bytes = self.fetch_manifest(&reference, expected).await?;
            digests.push(Digest::of(&bytes));
            let place = format!("the manifest of {}", self.name.familiar());
            match Document::parse(&bytes, &place, &self.store.limits)? {
                Document::Manifest(manifest) => return Ok((*manifest, digests)),
                Document::Index(index) => {
                    let offered: Vec<&Descriptor> = index.manifests().iter().collect();
                    let emulated = || Some(platform::best(&offered, Host::emulated()?, &place).ok()?[0]);
                    let chosen =
                        select_platform(&offered, &self.name.familiar()).or_else(|error| emulated().ok_or(error))?;
                    let chosen = digest_of(chosen, &place)?;
                    reference = chosen.to_string();
                    expected = Some(chosen);
                }
            }
        }
        Err(ImageError::bad(self.name.familiar(), "its indexes are nested too deep"))
    }

    async fn fetch_manifest(&self, reference: &str, expected: Option<Digest>) -> Result<Vec<u8>, ImageError> {
        let accept = HeaderMap::from_iter([(ACCEPT, MANIFESTS)]);
        self.document(&format!("manifests/{reference}"), accept, expected).await
    }

    fn check_document(&self, bytes: &[u8], expected: Option<Digest>) -> Result<(), ImageError> {
        let limit = self.store.limits.document_bytes;
        if bytes.len() as u64 > limit {
            return Err(ImageError::TooLarge { what: format!("a manifest of {}", self.name.familiar()), limit });
        }
        if bytes.trim_ascii_start().starts_with(b"<") {
            let what = format!(
                "it sent a web page in place of {}: check the registry's address, and whether a proxy wants a login",
                self.name.familiar()
            );
            return Err(registry::failed(self.name, what, false));
        }
        let found = Digest::of(bytes);
        match expected {
            Some(expected) if expected != found => Err(ImageError::DigestMismatch {
                what: format!("a manifest of {}", self.name.familiar()),
                expected: expected.to_string(),
                found: found.to_string(),
            }),
            _ => Ok(()),
        }
    }

    /// Downloads a manifest or configuration into memory and verifies it.
    async fn document(&self, path: &str, headers: HeaderMap, expected: Option<Digest>) -> Result<Vec<u8>, ImageError> {
        let response = self.registries.get(self.name, path, headers).await?;
        // For a tag, only the registry knows the digest.
        let expected = expected.or_else(|| header_digest(response.headers()));
        let limit = usize::try_from(self.store.limits.document_bytes).unwrap_or(usize::MAX - 1);
        let bytes = tokio::time::timeout(DOCUMENT_TIMEOUT, registry::read(self.name, response, limit))
            .await
            .map_err(|_| timed_out(self.name, DOCUMENT_TIMEOUT))??;
        self.check_document(&bytes, expected)?;
        Ok(bytes)
    }

    async fn config(&self, descriptor: &Descriptor) -> Result<Vec<u8>, ImageError> {
        let digest = digest_of(descriptor, &self.name.familiar())?;
        self.document(&format!("blobs/{digest}"), HeaderMap::new(), Some(digest)).await
    }
}

fn timed_out(name: &Name, after: Duration) -> ImageError {
    registry::failed(name, format!("{} was not received within {} s", name.familiar(), after.as_secs()), true)
}
