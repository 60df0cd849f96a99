//! The store's directory and its in-memory index, and the locking that keeps them consistent.
//!
//! One writer at a time changes the index (`writing`); readers take the current snapshot without waiting for disk I/O.
//! A layer that is about to be used is pinned, so that [`Store::sweep`] does not remove it.

pub(crate) mod interrupted;

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    fmt,
    fs::{self, DirBuilder},
    io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
};

use nix::errno::Errno;
use parking_lot::{Mutex, MutexGuard, RwLock};
use roster_util::{atomic, task::blocking_in_place};
use tokio::runtime::{Handle, RuntimeFlavor};

use self::interrupted::InterruptedPulls;
use crate::{
    Image, Removed,
    cache::BuildCache,
    config::ParsedConfig,
    digest::Digest,
    downloads::Downloads,
    error::ImageError,
    index::{ImageRecord, Index, LayerRecord},
    inflight::PendingImage,
    limits::Limits,
    reference::{Name, Reference},
    registry::{Registries, RegistryConfig},
    space::Shortages,
};

/// Maximum number of parsed image configurations cached in memory.
const PARSED_IMAGES: usize = 128;

#[derive(Debug)]
pub(super) struct Store {
    root: PathBuf,
    pub(super) limits: Limits,
    pub(super) registries: Arc<Registries>,
    pub(super) downloads: Arc<Downloads>,
    index: RwLock<Arc<Index>>,
    writing: Mutex<()>,
    pins: Mutex<HashMap<Digest, usize>>,
    parsed: Mutex<HashMap<Digest, Parsed>>,
    staged: AtomicU64,
    /// Images being fetched, by name.
    pub(super) expected: Mutex<HashMap<String, Weak<PendingImage>>>,
    /// The build cache.
    pub(super) built: Mutex<BuildCache>,
    pub(super) interrupted: InterruptedPulls,
    pub(super) shortages: Shortages,
    /// The images that garbage collection has seen in use since the agent started.
    pub(super) deployed: Mutex<HashSet<Digest>>,
    users: Users,
}

/// A callback that returns the layers in use by containers.
pub(super) struct Users(pub(super) Box<dyn Fn() -> io::Result<Vec<PathBuf>> + Send + Sync>);

impl fmt::Debug for Users {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Users")
    }
}

#[derive(Clone, Debug)]
struct Parsed {
    config: ParsedConfig,
    layers: Arc<[PathBuf]>,
}

/// The write lock, held while the index is changed or files are removed.
pub(super) type Writing<'s> = MutexGuard<'s, ()>;

impl Store {
    pub(super) fn open(root: &Path, limits: Limits, places: RegistryConfig, users: Users) -> Result<Self, ImageError> {
        let downloads = root.join("downloads");
        let store = Self {
            root: root.to_owned(),
            downloads: Arc::new(Downloads::new(downloads.clone(), limits.download_bytes)),
            limits,
            registries: Arc::new(Registries::new(places)),
            index: RwLock::default(),
            writing: Mutex::default(),
            pins: Mutex::default(),
            parsed: Mutex::default(),
            staged: AtomicU64::new(0),
            expected: Mutex::default(),
            built: Mutex::default(),
            interrupted: InterruptedPulls::default(),
            shortages: Shortages::default(),
            deployed: Mutex::default(),
            users,
        };
        for dir in [store.blob_dir(), store.layer_dir(), store.recipe_dir(), store.staging_dir(), downloads] {
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&dir)
                .map_err(|error| ImageError::io("create", &dir, error))?;
        }
        // The directory itself stays, because it could not be created again on a full disk.
        for path in entries(&store.staging_dir())? {
            let removed = if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
            removed.map_err(|error| ImageError::io("remove", &path, error))?;
        }
        atomic::remove_unfinished(&store.root).map_err(|error| ImageError::io("clean", &store.root, error))?;
        let mut index = Index::read(&store.index_path())?;
        let writing = store.write_lock();
        if store.drop_incomplete(&mut index) {
            index.write(&store.index_path())?;
        }
        store.set_index(index);
        *store.built.lock() =
            BuildCache::read(&store.builds_path(), &store.index(), &|chain| store.layer_path(chain).is_dir());
        store.sweep(&writing)?;
        drop(writing);
        store.keep_reserve();
        store.downloads.tidy()?;
        Ok(store)
    }

    pub(super) fn index(&self) -> Arc<Index> {
        self.index.read().clone()
    }

    fn set_index(&self, index: Index) {
        *self.index.write() = Arc::new(index);
    }

    pub(super) fn write_lock(&self) -> Writing<'_> {
        self.writing.lock()
    }

    /// Writes a changed index to disk, then makes it the current one.
    pub(super) fn replace_index(&self, _writing: &Writing<'_>, mut index: Index) -> Result<(), ImageError> {
        let Index { images, names, origins, pushed, .. } = &mut index;
        origins.retain(|name, _| names.contains_key(name));
        pushed.retain(|_, id| images.contains_key(id));
        index.write(&self.index_path())?;
        self.set_index(index);
        Ok(())
    }

    pub(super) fn builds_path(&self) -> PathBuf {
        self.root.join("builds.json")
    }

    fn index_path(&self) -> PathBuf {
        self.root.join("index.json")
    }

    pub(super) fn reserve_path(&self) -> PathBuf {
        self.root.join("reserve")
    }

    pub(super) fn blob_dir(&self) -> PathBuf {
        self.root.join("blobs/sha256")
    }

    pub(super) fn blob_path(&self, digest: Digest) -> PathBuf {
        self.blob_dir().join(digest.hex())
    }

    pub(super) fn layer_dir(&self) -> PathBuf {
        self.root.join("layers")
    }

    /// The path of a layer's tar-split file, which may not exist.
    pub(super) fn recipe_path(&self, chain: Digest) -> PathBuf {
        self.recipe_dir().join(chain.hex())
    }

    fn recipe_dir(&self) -> PathBuf {
        self.root.join("recipes")
    }

    /// The directory name omits `sha256:`, because a colon separates paths in overlayfs mount options.
    pub(super) fn layer_path(&self, chain: Digest) -> PathBuf {
        self.layer_dir().join(chain.hex())
    }

    pub(super) fn staging_dir(&self) -> PathBuf {
        self.root.join("staging")
    }

    /// A new directory for unfinished work, removed with everything in it when dropped.
    pub(super) fn staging(&self) -> Result<Staging, ImageError> {
        let path = self.staging_path();
        DirBuilder::new().mode(0o700).create(&path).map_err(|error| ImageError::io("create", &path, error))?;
        Ok(Staging { path })
    }

    fn staging_path(&self) -> PathBuf {
        let number = self.staged.fetch_add(1, Ordering::Relaxed);
        self.staging_dir().join(number.to_string())
    }

    /// Protects a layer from the sweep. Returns its record if an image has it.
    pub(super) fn pin(&self, chain: Digest) -> Option<LayerRecord> {
        // Pin before the lookup, so that a concurrent sweep cannot remove the layer.
        *self.pins.lock().entry(chain).or_default() += 1;
        self.index().images.values().flat_map(|image| &image.layers).find(|layer| layer.chain == chain).copied()
    }

    pub(super) fn unpin(&self, chain: Digest) {
        let mut pins = self.pins.lock();
        if let Some(count) = pins.get_mut(&chain) {
            *count -= 1;
            if *count == 0 {
                pins.remove(&chain);
            }
        }
    }

    /// The ChainIDs of all images' layers.
    pub(super) fn layers(&self) -> BTreeSet<Digest> {
        self.index().images.values().flat_map(|image| &image.layers).map(|layer| layer.chain).collect()
    }

    /// Resolves a reference to the id of an image in the store.
    pub(super) fn find(&self, index: &Index, text: &str) -> Result<Option<Digest>, ImageError> {
        Ok(match Reference::parse(text)? {
            Reference::Id(id) => index.images.contains_key(&id).then_some(id),
            Reference::Name(name) => index.names.get(&name.to_string()).copied(),
            Reference::IdPrefix { digits, name } => {
                if let Some(id) = name.and_then(|name| index.names.get(&name.to_string())) {
                    return Ok(Some(*id));
                }
                let mut matching = index.images.keys().filter(|id| id.hex().starts_with(&digits));
                let found = matching.next().copied();
                if matching.next().is_some() {
                    let reason = "several images' ids begin with it: write more digits".to_owned();
                    return Err(ImageError::BadReference { reference: text.to_owned(), reason });
                }
                found
            }
        })
    }

    /// The image, if its configuration is in memory.
    pub(super) fn cached(&self, index: &Index, id: Digest) -> Option<Image> {
        let parsed = self.parsed.lock().get(&id).cloned()?;
        Some(image_of(id, index.images.get(&id)?, index, parsed))
    }

    /// Returns the image, reading and verifying its configuration. Blocks on disk I/O.
    pub(super) fn load_image(&self, index: &Index, id: Digest) -> Result<Option<Image>, ImageError> {
        if let Some(image) = self.cached(index, id) {
            return Ok(Some(image));
        }
        let Some(record) = index.images.get(&id) else { return Ok(None) };
        let path = self.blob_path(id);
        let bytes = fs::read(&path).map_err(|error| ImageError::io("read", &path, error))?;
        let found = Digest::of(&bytes);
        if found != id {
            return Err(ImageError::DigestMismatch {
                what: path.display().to_string(),
                expected: id.to_string(),
                found: found.to_string(),
            });
        }
        let parsed = Parsed {
            config: ParsedConfig::parse(&bytes, &path.display().to_string(), &self.limits)?,
            layers: record.layers.iter().map(|layer| self.layer_path(layer.chain)).collect(),
        };
        let mut cache = self.parsed.lock();
        if cache.len() >= PARSED_IMAGES {
            let any = cache.keys().next().copied();
            any.map(|id| cache.remove(&id));
        }
        cache.insert(id, parsed.clone());
        drop(cache);
        Ok(Some(image_of(id, record, index, parsed)))
    }

    /// Removes a name or, given an id, all names of an image. An image left without a tag is deleted. Blocks on disk
    /// I/O.
    pub(super) fn remove(&self, text: &str, in_use: &HashSet<String>) -> Result<Removed, ImageError> {
        let writing = self.write_lock();
        let mut index = (*self.index()).clone();
        let (id, removed) = self.remove_from(&mut index, text)?;
        if removed.deleted.as_ref().is_some_and(|id| in_use.contains(id)) {
            return Err(ImageError::InUse { reference: text.to_owned() });
        }
        self.freeing(|| {
            self.replace_index(&writing, index)?;
            self.parsed.lock().remove(&id);
            self.sweep(&writing)
        })?;
        Ok(removed)
    }

    /// Applies a removal to a copy of the index. Returns the image's id, too.
    pub(super) fn remove_from(&self, index: &mut Index, text: &str) -> Result<(Digest, Removed), ImageError> {
        let id = self.find(index, text)?.ok_or_else(|| not_here(text))?;
        let by_name = match Reference::parse(text)? {
            Reference::Name(name) => Some(name),
            Reference::IdPrefix { name, .. } => name.filter(|name| index.names.contains_key(&name.to_string())),
            Reference::Id(_) => None,
        };
        let mut removed = Removed::default();
        let goes = match &by_name {
            None => true,
            Some(name) => {
                index.names.remove(&name.to_string());
                removed.untagged.push(name.familiar());
                // Names by digest keep the image only if the user removed a name by digest, not a tag.
                let mut left = index.names.iter().filter(|(_, of)| **of == id).map(|(name, _)| name);
                !left.any(|left| !name.is_tag() || !left.contains('@'))
            }
        };
        if goes {
            removed
                .untagged
                .extend(index.names_of(id).iter().filter_map(|name| Name::parse(name).ok()).map(|n| n.familiar()));
            index.names.retain(|_, of| *of != id);
            index.images.remove(&id);
            removed.deleted = Some(id.to_string());
        }
        Ok((id, removed))
    }

    /// Removes the layers and blobs that are not referenced by an image or the build cache, used by a container, or
    /// pinned.
    pub(super) fn sweep(&self, _writing: &Writing<'_>) -> Result<(), ImageError> {
        let index = self.index();
        let mut layers: HashSet<String> =
            index.images.values().flat_map(|image| &image.layers).map(|layer| layer.chain.hex()).collect();
        layers.extend(self.built.lock().chains().map(|chain| chain.hex()));
        let blobs: HashSet<String> = index.images.keys().map(Digest::hex).collect();
        let used = (self.users.0)()
            .map_err(|error| ImageError::io("find the containers that use", &self.layer_dir(), error))?;
        let used: HashSet<&str> = used.iter().map(|layer| file_name(layer)).collect();
        // Removed after the lock is released. Renaming needs no new inode, which a full disk may not have.
        let mut unwanted = Vec::new();
        {
            let pins = self.pins.lock();
            let pinned: HashSet<String> = pins.keys().map(Digest::hex).collect();
            for path in entries(&self.layer_dir())? {
                let name = file_name(&path);
                if !layers.contains(name) && !pinned.contains(name) && !used.contains(name) {
                    let target = self.staging_path();
                    fs::rename(&path, &target).map_err(|error| ImageError::io("remove", &path, error))?;
                    unwanted.push(Staging { path: target });
                }
            }
        }
        for path in entries(&self.recipe_dir())? {
            if !self.layer_dir().join(file_name(&path)).is_dir() {
                fs::remove_file(&path).map_err(|error| ImageError::io("remove", &path, error))?;
            }
        }
        for path in entries(&self.blob_dir())? {
            if !blobs.contains(file_name(&path)) {
                fs::remove_file(&path).map_err(|error| ImageError::io("remove", &path, error))?;
            }
        }
        Ok(())
    }

    /// Drops images with missing files, for example after a careless `rm`, because every start of them would fail.
    fn drop_incomplete(&self, index: &mut Index) -> bool {
        let is_whole = |id: &Digest, image: &ImageRecord| {
            self.blob_path(*id).is_file() && image.layers.iter().all(|layer| self.layer_path(layer.chain).is_dir())
        };
        let before = index.images.len();
        index.images.retain(|id, image| {
            let whole = is_whole(id, image);
            if !whole {
                tracing::warn!(image = %id, "removing an image with missing files: load or pull it again");
            }
            whole
        });
        let images = &index.images;
        index.names.retain(|_, id| images.contains_key(id));
        before != index.images.len()
    }
}

fn image_of(id: Digest, record: &ImageRecord, index: &Index, parsed: Parsed) -> Image {
    let names = index.names_of(id).into_iter();
    Image {
        id: id.to_string(),
        names: names.map(|name| Name::parse(name).map_or_else(|_| name.to_owned(), |name| name.familiar())).collect(),
        config: parsed.config.config,
        layers: parsed.layers,
        size: record.config_size + record.layers.iter().map(|layer| layer.size).sum::<u64>(),
        healthcheck: parsed.config.healthcheck,
    }
}

pub(super) fn not_here(reference: &str) -> ImageError {
    ImageError::NotFound { reference: reference.to_owned(), place: "this node does not have it".into() }
}

fn entries(dir: &Path) -> Result<Vec<PathBuf>, ImageError> {
    fs::read_dir(dir)
        .and_then(|entries| entries.map(|entry| entry.map(|entry| entry.path())).collect())
        .map_err(|error| ImageError::io("list", dir, error))
}

fn file_name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

/// A directory for unfinished work.
#[derive(Debug)]
pub(super) struct Staging {
    pub(super) path: PathBuf,
}

impl Drop for Staging {
    /// Builds and cancelled pulls drop this in async code, where the other tasks must move to another thread first.
    fn drop(&mut self) {
        if Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread) {
            blocking_in_place(|| self.remove());
        } else {
            self.remove();
        }
    }
}

impl Staging {
    fn remove(&self) {
        if let Err(error) = fs::remove_dir_all(&self.path)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(path = %self.path.display(), %error, "cannot remove a staging directory of the image store; it remains until the agent restarts");
        }
    }
}

pub(super) fn is_taken(error: &io::Error) -> bool {
    matches!(error.raw_os_error().map(Errno::from_raw), Some(Errno::ENOTEMPTY | Errno::EEXIST))
}

impl Store {
    pub(super) fn expect(&self, reference: &str) -> Arc<PendingImage> {
        let mut expected = self.expected.lock();
        expected.retain(|_, image| image.strong_count() > 0);
        let key = key(reference);
        if let Some(image) = expected.get(&key).and_then(Weak::upgrade) {
            return image;
        }
        let image = Arc::new(PendingImage::default());
        expected.insert(key, Arc::downgrade(&image));
        image
    }

    pub(super) fn expected(&self, reference: &str) -> Option<Weak<PendingImage>> {
        self.expected.lock().get(&key(reference)).filter(|image| image.strong_count() > 0).cloned()
    }
}

/// Normalizes a reference, so that `web` and `web:latest` give the same key.
fn key(reference: &str) -> String {
    match Reference::parse(reference) {
        Ok(Reference::Name(name)) => name.to_string(),
        _ => reference.to_owned(),
    }
}
