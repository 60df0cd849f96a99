//! A node's [`ImageStore`]: a content-addressed store on disk, filled from registries (`pull`), archives (`import`),
//! other nodes (`p2p`) and builds. `push` and `save` export images, and `gc` removes unused ones.
//!
//! ```text
//! ROOT/index.json            images, their layers and names (the source of truth, replaced atomically)
//! ROOT/blobs/sha256/HEX      configurations; an image's id is its configuration's digest
//! ROOT/builds.json           the build cache: which layer each build step produced
//! ROOT/layers/HEX/           unpacked layers by ChainID, each ready as an overlayfs lower directory
//! ROOT/recipes/HEX           tar-split data, to reproduce a layer's original archive
//! ROOT/downloads/HEX         partial layers of interrupted pulls, for resuming
//! ROOT/reserve               ballast file, deleted so that images can be removed on a full disk
//! ROOT/staging/              unfinished work; emptied at open
//! ```
//!
//! Guarantees: after a crash at any point, an image is either complete or absent. Data from an archive or registry is
//! verified against its digests, from the manifest down to the layers' content. No entry of an archive can reach a path
//! outside its own layer's directory. Memory is bounded, because archives and layers are streamed.
//!
//! Deliberately absent: compressed layer blobs, which are recreated on demand, and a lock on the root: the caller must
//! ensure that no other process has the store open.

mod archive;
mod blob;
mod built;
mod cache;
mod commit;
mod compression;
mod config;
mod digest;
mod downloads;
mod error;
mod files;
mod gc;
mod import;
mod index;
mod inflight;
mod layer;
mod layer_reader;
pub mod layers;
mod limits;
mod manifest;
mod meter;
pub mod overlay;
mod p2p;
mod partial_layer;
mod peers;
mod pinned;
mod pipe;
mod platform;
mod progress;
mod prune;
mod pull;
mod push;
mod reference;
mod registry;
mod reserve;
mod save;
mod space;
mod store;
mod tags;
mod tar_split;
#[cfg(test)]
mod tests;
mod unpack;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use futures::{
    FutureExt, Stream, StreamExt,
    future::{BoxFuture, Shared, WeakShared},
    stream::BoxStream,
};
use oci_spec::image::ImageConfiguration;
use parking_lot::Mutex;
use roster_model::{architecture::normalize, id::NodeId, report::ImageInfo, spec::Healthcheck};
use roster_util::task::blocking;
use tokio::io::AsyncRead;
use tokio_util::io::ReaderStream;

pub use self::{
    built::Building,
    compression::decompress,
    digest::{Digest, Hashing},
    layer::BuiltLayer,
};
pub use self::{
    commit::{Staged, Wanted},
    error::{ErrorKind, ImageError},
    p2p::{ExpectedPeer, IdentitySource, Offered, PeerChannel},
    peers::{PeerReachability, PeerSource},
    push::Pushed,
    registry::{Credentials, Found, Mirror, Registry, RegistryCaError, RegistryConfig},
};
use crate::{
    index::Origin,
    limits::Limits,
    p2p::Offers,
    peers::PeerMiss,
    reference::{Name, Reference},
    store::{Store, Users},
};

/// Returns the layer directories that are in use. Called before layers are deleted.
pub type LayersInUse = Box<dyn Fn() -> io::Result<Vec<PathBuf>> + Send + Sync>;

/// Size of the chunks in which an uploaded archive is read.
const CHUNK: usize = 64 << 10;

/// Whether two references are equivalent, such as `web` and `web:latest`. A malformed reference equals nothing.
pub fn is_same_reference(one: &str, other: &str) -> bool {
    matches!((Reference::parse(one), Reference::parse(other)), (Ok(one), Ok(other)) if one == other)
}

/// The images of one agent. Cheap to share as `Arc<ImageStore>`; all methods may be called concurrently.
#[derive(Debug)]
pub struct ImageStore {
    store: Arc<Store>,
    /// Fetches in progress. Concurrent requests for the same image share one.
    coming: Mutex<HashMap<FetchKey, WeakShared<Incoming>>>,
    peer_source: Mutex<Option<PeerSource>>,
    /// Tickets with which other nodes may fetch images from this one.
    offers: Offers,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum FetchKey {
    /// A registry pull, keyed by the fully qualified name.
    Pulled(String),
    /// A fetch from any source, keyed by the reference as it was requested.
    Found(String),
}

type Incoming = BoxFuture<'static, Result<Digest, ImageError>>;

/// An image that is present and unpacked.
#[derive(Clone, Debug)]
pub struct Image {
    /// The configuration's digest, as Docker's image id: `sha256:…`.
    pub id: String,
    /// Its names in short form (`hello:latest`), sorted. Names by digest appear only if it has no tag.
    pub names: Vec<String>,
    /// The configuration, without the history.
    pub config: Arc<ImageConfiguration>,
    /// Unpacked layers for overlayfs, lowest first (`lowerdir=` needs the reverse order).
    pub layers: Arc<[PathBuf]>,
    /// Bytes on disk.
    pub size: u64,
    /// Docker's addition to the configuration.
    pub healthcheck: Option<Healthcheck>,
}

/// The result of removing an image reference.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Removed {
    /// The removed names, in short form.
    pub untagged: Vec<String>,
    /// The id of the image, if it was deleted too.
    pub deleted: Option<String>,
}

impl ImageStore {
    /// Opens or creates the store at `root`, and removes leftovers of unfinished work. Blocks on disk I/O.
    pub fn open(root: &Path) -> Result<Self, ImageError> {
        Self::open_with(root, Limits::default(), RegistryConfig::default(), Box::new(|| Ok(Vec::new())))
    }

    /// Like `open`, but the layers that `used` returns are never deleted, even if their images are.
    pub fn open_for(root: &Path, places: RegistryConfig, used: LayersInUse) -> Result<Self, ImageError> {
        Self::open_with(root, Limits::default(), places, used)
    }

    fn open_with(root: &Path, limits: Limits, places: RegistryConfig, used: LayersInUse) -> Result<Self, ImageError> {
        let store = Arc::new(Store::open(root, limits, places, Users(used))?);
        Ok(Self { store, coming: Mutex::default(), peer_source: Mutex::default(), offers: Offers::default() })
    }

    /// Returns the local image for `reference`: `name[:tag][@digest]`, or an image id (`sha256:…`, or at least 12 of
    /// its digits). Only the first lookup of an image reads the disk.
    pub async fn resolve(&self, reference: &str) -> Result<Option<Image>, ImageError> {
        let index = self.store.index();
        match self.store.find_pinned(&index, reference)? {
            None => Ok(None),
            Some(id) => self.image(id).await,
        }
    }

    /// Returns the local image, or else fetches it from another node, or else pulls it. Concurrent calls for one
    /// reference share one fetch.
    pub async fn ensure(&self, reference: &str) -> Result<Image, ImageError> {
        if let Some(image) = self.resolve(reference).await? {
            return Ok(image);
        }
        let pulling = pullable(reference).map(|name| self.pulling(name));
        let (store, peer_source, wanted) = (self.store.clone(), self.peer_source.lock().clone(), reference.to_owned());
        let found = self.join_or_start(FetchKey::Found(reference.to_owned()), || async move {
            let fetch = async {
                match peers::fetch(peer_source, &store, &wanted).await {
                    Ok(id) => Ok(id),
                    Err(PeerMiss::Turn(turn)) => {
                        let pulled = async { pulling?.await };
                        pulled.await.map_err(|error| turn.explain(error))
                    }
                    Err(PeerMiss::Here(error)) => Err(error),
                }
            };
            store.shortages.fetch_if_it_may_fit(&store.staging_dir(), &wanted, fetch).await
        });
        self.brought(reference, found.await?).await
    }

    /// Imports all images of a docker-archive or OCI-layout tar (plain or compressed), or none. From a multi-platform
    /// OCI index it takes the image for this host. The returned images have only the archive's names.
    pub async fn load(&self, archive: impl AsyncRead + Send + Unpin) -> Result<Vec<Image>, ImageError> {
        self.load_own_variants(archive, Vec::new()).await
    }

    /// Like `load`, for an archive that is sent to nodes of these architectures: skips the images that are only for the
    /// others.
    pub async fn load_own_variants(
        &self,
        archive: impl AsyncRead + Send + Unpin,
        nodes: Vec<String>,
    ) -> Result<Vec<Image>, ImageError> {
        let mut images = Vec::new();
        for imported in peers::load(&self.store, Some(Origin::Given), nodes, pieces(archive)).await? {
            if let Some(mut image) = self.image(imported.id).await? {
                image.names.retain(|name| imported.names.contains(name));
                images.push(image);
            }
        }
        Ok(images)
    }

    /// Pulls the image from its registry, even if it is present. Layers that are present are not downloaded again.
    pub async fn pull(&self, reference: &str) -> Result<Image, ImageError> {
        let id = self.pulling(pullable(reference)?).await?;
        self.brought(reference, id).await
    }

    /// Like `pull`, with the given credentials.
    pub async fn pull_as(&self, reference: &str, credentials: Credentials) -> Result<Image, ImageError> {
        let id = pull::pull(self.store.clone(), Name::parse(reference)?, Some(credentials)).await?;
        self.brought(reference, id).await
    }

    async fn brought(&self, reference: &str, id: Digest) -> Result<Image, ImageError> {
        let gone = || ImageError::NotFound {
            reference: reference.to_owned(),
            place: "it was removed right after it arrived".into(),
        };
        self.record_pinned_tag(reference, id).await?;
        self.image(id).await?.ok_or_else(gone)
    }

    /// All images, by id.
    pub async fn list(&self) -> Result<Vec<Image>, ImageError> {
        let mut images = Vec::new();
        for id in self.store.index().images.keys() {
            images.extend(self.image(*id).await?);
        }
        Ok(images)
    }

    /// The ChainIDs of all images' layers.
    pub fn chain_ids(&self) -> BTreeSet<String> {
        self.store.layers().iter().map(ToString::to_string).collect()
    }

    /// Removes a name. The image is deleted with its last tag, along with the layers that no other image uses. An id
    /// removes all names of its image. If the image's id is in `in_use`, returns [`ImageError::InUse`] instead of
    /// deleting it, and changes nothing.
    pub async fn remove(&self, reference: &str, in_use: &HashSet<String>) -> Result<Removed, ImageError> {
        let (store, reference, in_use) = (self.store.clone(), reference.to_owned(), in_use.clone());
        blocking(move || store.remove(&reference, &in_use)).await
    }

    /// Returns the references in `needed` that resolve now but would not after [`Self::remove`]. Changes nothing.
    pub fn lost_by_removal(
        &self,
        reference: &str,
        mut needed: BTreeSet<String>,
    ) -> Result<BTreeSet<String>, ImageError> {
        let before = self.store.index();
        let mut after = (*before).clone();
        self.store.remove_from(&mut after, reference)?;
        let has = |index, image: &str| matches!(self.store.find_pinned(index, image), Ok(Some(_)));
        needed.retain(|image| has(&before, image) && !has(&after, image));
        Ok(needed)
    }

    async fn image(&self, id: Digest) -> Result<Option<Image>, ImageError> {
        let index = self.store.index();
        if let Some(image) = self.store.cached(&index, id) {
            return Ok(Some(image));
        }
        let store = self.store.clone();
        blocking(move || store.load_image(&index, id)).await
    }

    fn pulling(&self, name: Name) -> Shared<Incoming> {
        let store = self.store.clone();
        self.join_or_start(FetchKey::Pulled(name.to_string()), || pull::pull(store, name, None))
    }

    /// Joins the fetch in progress for `way`, or starts one. It continues as long as any caller waits for it.
    fn join_or_start<F>(&self, way: FetchKey, begin: impl FnOnce() -> F) -> Shared<Incoming>
    where
        F: Future<Output = Result<Digest, ImageError>> + Send + 'static,
    {
        let mut coming = self.coming.lock();
        coming.retain(|_, image| image.upgrade().is_some_and(|image| image.peek().is_none()));
        if let Some(image) = coming.get(&way).and_then(WeakShared::upgrade) {
            return image;
        }
        let image = begin().boxed().shared();
        coming.extend(image.downgrade().map(|weak| (way, weak)));
        image
    }
}

fn pieces(archive: impl AsyncRead + Send + Unpin) -> impl Stream<Item = Result<Bytes, ImageError>> {
    ReaderStream::with_capacity(archive, CHUNK)
        .map(|piece| piece.map_err(|error: io::Error| ImageError::Interrupted { source: Some(Arc::new(error)) }))
}

/// Parses a reference that can be pulled: a name, not an id.
fn pullable(reference: &str) -> Result<Name, ImageError> {
    match Reference::parse(reference)? {
        Reference::Name(name) | Reference::IdPrefix { name: Some(name), .. } => Ok(name),
        Reference::Id(_) | Reference::IdPrefix { name: None, .. } => {
            let place = "this node does not have it, and a registry cannot be asked for an id".to_owned();
            Err(ImageError::NotFound { reference: reference.to_owned(), place })
        }
    }
}

impl Image {
    pub fn info(&self, node: &NodeId) -> ImageInfo {
        let labels = self.config.config().as_ref().and_then(|config| config.labels().clone());
        ImageInfo {
            node: node.clone(),
            id: self.id.clone(),
            names: self.names.clone(),
            size: self.size,
            created: self.config.created().clone(),
            labels: labels.map(BTreeMap::from_iter).unwrap_or_default(),
            creators: BTreeMap::new(),
        }
    }
}

/// Unpacks a layer (tar, plain or compressed) into an empty directory, as an image's first layer. Returns the total
/// size of its files. Blocks.
pub fn unpack_layer(layer: impl io::Read, target: &Path) -> Result<u64, ImageError> {
    let limits = Limits::default();
    let mut budget = limits.unpacked_bytes;
    Ok(unpack::unpack(layer, "the layer", unpack::Destination::new(target), &[], &mut budget, &limits, None)?.size)
}

/// This host's platform, as Dockerfiles see it.
pub fn host_platform() -> roster_dockerfile::Platform {
    roster_dockerfile::Platform {
        os: "linux".to_owned(),
        architecture: platform::host_architecture().to_owned(),
        variant: String::new(),
    }
}

/// The other common CPU architecture, if this host emulates it.
pub fn emulated_architecture() -> Option<String> {
    platform::Host::emulated().map(|host| normalize(host.architecture))
}

/// The upload stream of an image load: a docker-archive or an OCI layout.
pub type Archive = BoxStream<'static, io::Result<Bytes>>;
