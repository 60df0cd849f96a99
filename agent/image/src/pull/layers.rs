//! Downloads an image's layers in parallel, and unpacks them meanwhile.
//!
//! Layers are unpacked in order, because each directory depends on those below. Until its turn, a layer is downloaded to
//! its file in [`crate::downloads`]. The unpacker then reads that file, and takes over the connection for the rest.

use std::collections::HashMap;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream::BoxStream};
use oci_spec::image::ImageManifest;
use reqwest::Url;
use roster_util::task::blocking;
use tokio::sync::{Semaphore, oneshot};
use tokio_util::sync::CancellationToken;

use super::Pull;
use crate::{
    blob::{Download, Retries},
    digest::Digest,
    downloads::{Claim, PartialBlob},
    error::{ErrorKind, ImageError},
    import::{Blob, Import, Pending},
    meter::Meter,
    pipe::pipe,
    space,
};

/// Layers that are downloaded besides the one that is being unpacked.
const MAX_PREFETCHES: usize = 5;
/// Downloads are stored only if this multiple of their size is free, so that they leave room for the unpacked layers.
const SPACE_FACTOR: u64 = 6;
/// The most `urls` that are tried for one layer.
const MAX_URLS: usize = 8;

/// A blob's part on disk, and the stream of the rest.
struct Transfer<'a> {
    arrived: PartialBlob,
    rest: BoxStream<'a, Result<Bytes, ImageError>>,
}

/// `None`: no transfer is in progress.
type Prefetched<'a> = Result<Option<Transfer<'a>>, ImageError>;

struct Layers<'a> {
    pull: &'a Pull<'a>,
    meter: &'a Meter,
    urls: &'a HashMap<Digest, Vec<Url>>,
    stores_downloads: bool,
    prefetches: Semaphore,
    retries: Retries,
}

/// Adds all layers to the image.
pub(super) async fn add_all(
    pull: &Pull<'_>,
    meter: &Meter,
    manifest: &ImageManifest,
    blobs: &[Blob],
    mut import: Import,
    mut image: Pending,
) -> Result<(Import, Pending), ImageError> {
    import.resume(image.id());
    let present = blobs.iter().take_while(|_| import.reuse_layer(&mut image)).count();
    let missing = &blobs[present..];
    let total: u64 = missing.iter().map(|blob| blob.size).sum();
    let spare = space::spare(&pull.store.staging_dir())?;
    if total > spare {
        return Err(ImageError::NoSpace { needed: Some(total), spare });
    }
    meter.begin(missing.iter().map(|blob| pull.store.downloads.stored_bytes(blob.digest)).sum(), total);
    let urls = external_urls(manifest, blobs);
    let layers = Layers {
        pull,
        meter,
        urls: &urls,
        stores_downloads: total * SPACE_FACTOR <= spare && total <= pull.store.limits.download_bytes,
        retries: Retries { outage: pull.store.limits.download_outage, parallel_downloads: CancellationToken::new() },
        prefetches: Semaphore::new(MAX_PREFETCHES),
    };
    let result = layers.run(missing, import, image).await;
    let Err(ImageError::NoSpace { .. }) = result else { return result };
    pull.store.downloads.remove(&missing.iter().map(|blob| blob.digest).collect::<Vec<_>>());
    Err(ImageError::NoSpace { needed: meter.share().map(|share| (spare as f64 / share) as u64), spare })
}

/// The `urls` of the layers' descriptors. As in containerd, only valid HTTP and HTTPS URLs count.
fn external_urls(manifest: &ImageManifest, blobs: &[Blob]) -> HashMap<Digest, Vec<Url>> {
    let parse = |text: &String| Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    let mut urls = HashMap::new();
    for (layer, blob) in manifest.layers().iter().zip(blobs) {
        urls.insert(blob.digest, layer.urls().iter().flatten().filter_map(parse).take(MAX_URLS).collect());
    }
    urls
}

impl<'a> Layers<'a> {
    async fn run(
        &self,
        blobs: &[Blob],
        mut import: Import,
        mut image: Pending,
    ) -> Result<(Import, Pending), ImageError> {
        let (mut prefetches, mut turns) = (Vec::new(), Vec::new());
        for &blob in blobs {
            let (turn, (sender, prefetched)) = (CancellationToken::new(), oneshot::channel());
            turns.push((blob, turn.clone(), prefetched));
            prefetches.push(async move {
                let transfer =
                    match self.retries.parallel_downloads.run_until_cancelled(self.prefetch(blob, turn)).await {
                        Some(Ok(transfer)) => transfer,
                        Some(Err(error)) => {
                            tracing::debug!("cannot download a layer ahead of its turn: {}", error.describe());
                            None
                        }
                        None => None,
                    };
                _ = sender.send(transfer);
                Ok::<_, ImageError>(())
            });
        }
        let unpack = async {
            for (blob, turn, prefetched) in turns {
                turn.cancel();
                let transfer = prefetched.await.unwrap_or(None);
                (import, image) = self.unpack(import, image, blob, transfer).await?;
            }
            Ok((import, image))
        };
        Ok(futures::future::try_join(unpack, futures::future::try_join_all(prefetches)).await?.0)
    }

    /// Downloads the blob until its turn. It holds the blob's lock only while it downloads, so that pulls with the same
    /// blobs in another order cannot deadlock.
    async fn prefetch(&self, blob: Blob, turn: CancellationToken) -> Prefetched<'a> {
        if !self.stores_downloads {
            return Ok(None);
        }
        let Some(_permit) = turn.run_until_cancelled(self.prefetches.acquire()).await else { return Ok(None) };
        let Some(claim) = self.pull.store.downloads.try_claim(blob.digest) else { return Ok(None) };
        let Transfer { mut arrived, mut rest } = self.open(claim, blob).await?;
        while let Some(piece) = turn.run_until_cancelled(rest.try_next()).await {
            let Some(piece) = piece? else { return Ok(None) };
            arrived = blocking(move || arrived.append(&piece).map(|()| arrived)).await?;
        }
        Ok(Some(Transfer { arrived, rest }))
    }

    async fn open(&self, claim: Claim, blob: Blob) -> Result<Transfer<'a>, ImageError> {
        let (arrived, meter) = (blocking(move || claim.open(blob.size)).await?, self.meter);
        let rest = Download::stream(
            self.pull.registries,
            self.pull.name,
            blob,
            &self.urls[&blob.digest],
            arrived.bytes,
            self.retries.clone(),
        );
        Ok(Transfer { arrived, rest: rest.inspect_ok(move |piece| meter.count(piece.len())).boxed() })
    }

    async fn unpack(
        &self,
        mut import: Import,
        mut image: Pending,
        blob: Blob,
        mut transfer: Option<Transfer<'a>>,
    ) -> Result<(Import, Pending), ImageError> {
        loop {
            let Transfer { arrived, rest } = match transfer.take() {
                Some(transfer) => transfer,
                None => self.open(self.pull.store.downloads.claim(blob.digest).await, blob).await?,
            };
            // Another pull may have added the layer meanwhile.
            if import.reuse_layer(&mut image) {
                return Ok((import, image));
            }
            let (is_resumed, stores_rest) = (arrived.bytes > 0, self.stores_downloads);
            let place = format!("layer {} of {}", blob.digest, self.pull.name.familiar());
            let (writer, reader) = pipe();
            let unpacking = blocking(move || {
                let unpacked = import.add_layer(&mut image, arrived.then(reader, stores_rest), Some(blob), &place);
                if unpacked.as_ref().is_err_and(|error| !error.is_transient()) {
                    arrived.discard();
                }
                (import, image, unpacked)
            });
            let unpacked;
            ((import, image, unpacked), ()) = futures::join!(unpacking, writer.send(rest));
            match unpacked {
                Ok(()) => return Ok((import, image)),
                // The resumed part may be corrupt, for example after a host crash.
                Err(error) if is_resumed && error.kind() == ErrorKind::Invalid => {
                    tracing::info!("downloading the layer again from the start: {}", error.describe());
                }
                Err(error @ ImageError::NoSpace { .. }) => return Err(error),
                Err(error) if error.is_transient() && !self.stores_downloads => {
                    blocking(move || import.suspend(image.id())).await?;
                    return Err(error);
                }
                Err(error) => return Err(error),
            }
        }
    }
}
