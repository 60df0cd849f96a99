//! What rctl remembers of a checkout, in the user's cache directory. Losing it only costs time, causes a conflict,
//! or hides that the checkout was renamed.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    env, fs, io,
    os::unix::{ffi::OsStrExt, fs::MetadataExt},
    path::{Path, PathBuf},
    time::{SystemTime, UNIX_EPOCH},
};

use roster_ctl_common::{error::Error, image_archive::hex};
use roster_model::id::StackName;
use roster_project_files::{
    history::Fetched,
    listing::{Entry, Listing},
};
use roster_util::atomic::{self, Durability};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{mounts::StoredMount, node_files::NodeFiles};

/// The last comparison of a source with a deployed image. It holds while the source's stamp is the same.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Comparison {
    pub(crate) ignored: BTreeSet<PathBuf>,
    pub(crate) stamp: String,
    pub(crate) source_digest: String,
    pub(crate) image: String,
    pub(crate) image_digest: String,
    /// A stamp, and an image that certainly has the same contents and modes.
    pub(crate) packed: Option<(String, String)>,
}

/// `None` if the user has no cache directory.
#[derive(Debug)]
pub(crate) struct CacheFile(Option<PathBuf>);

impl CacheFile {
    /// Has a [`Comparison`].
    pub(crate) fn comparison(source: &Path) -> Self {
        Self::new("comparison", source)
    }

    fn new(prefix: &str, source: &Path) -> Self {
        let configured = env::var_os("XDG_CACHE_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
        let base = configured.or_else(|| Some(env::home_dir()?.join(".cache")));
        let name = format!("{prefix}-{:.32}.json", hex(source.as_os_str().as_bytes()));
        Self(base.map(|base| base.join("roster/project-files").join(name)))
    }

    /// The default if the file is missing or unreadable.
    pub(crate) fn read<T: DeserializeOwned + Default>(&self) -> T {
        let bytes = self.0.as_ref().and_then(|path| fs::read(path).ok());
        bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
    }

    fn write(&self, value: &impl Serialize) -> io::Result<()> {
        let path = self.0.as_ref().ok_or_else(|| io::Error::other("neither XDG_CACHE_HOME nor HOME is set"))?;
        path.parent().map(fs::create_dir_all).transpose()?;
        atomic::write(path, &serde_json::to_vec(value)?, 0o600, Durability::ProcessCrash)
    }
}

impl Comparison {
    pub(crate) fn save(&self, source: &Path) {
        // Without a writable cache, the next command reads the files again.
        _ = CacheFile::comparison(source).write(self);
    }
}

/// The last image that was uploaded from a source. An ID determines its image's files, so this cannot become outdated.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct UploadedImage<'a> {
    id: String,
    /// A sorted list, from which a map is built much faster than by inserting each path.
    files: Vec<(Cow<'a, Path>, Cow<'a, Entry>)>,
}

impl<'a> UploadedImage<'a> {
    /// `None` unless the source's last image has this ID.
    pub(crate) fn read_listing(source: &Path, id: &str) -> Option<Listing> {
        let this: Self = CacheFile::new("uploaded", source).read();
        (this.id == id)
            .then(|| this.files.into_iter().map(|(path, entry)| (path.into_owned(), entry.into_owned())).collect())
    }

    /// The files of an image of `source`, from the cache or else from a node. `None` if no node has the image.
    pub(crate) async fn list_files(source: &Path, id: &str, nodes: &NodeFiles) -> Option<Listing> {
        match Self::read_listing(source, id) {
            Some(listing) => nodes.has_image(id, "").await.then_some(listing),
            None => nodes.list_image(id).await,
        }
    }

    pub(crate) fn save(source: &Path, id: &str, listing: &'a Listing) {
        let files = listing.iter().map(|(path, entry)| (Cow::from(path), Cow::Borrowed(entry))).collect();
        // Without a writable cache, or with a name that is not UTF-8, the next apply gets the listing from a node.
        _ = CacheFile::new("uploaded", source).write(&Self { id: id.to_owned(), files });
    }
}

/// The digests of a build context's large files, by their [stamps](roster_project_files::layer::file_stamp).
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileDigests(pub BTreeMap<String, Vec<u8>>);

impl FileDigests {
    pub fn read(context: &Path) -> Self {
        CacheFile::new("digests", context).read()
    }

    pub fn save(&self, context: &Path) {
        // Without a writable cache, the next build reads the files again.
        _ = CacheFile::new("digests", context).write(self);
    }
}

/// The versions that the checkout has fetched, with paths relative to the directory's root.
/// They are kept by [`NodeFiles::identity`], because they hold neither for another cluster nor for replaced data.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct FetchHistory(BTreeMap<String, Fetched>);

impl FetchHistory {
    pub async fn read(mount: &StoredMount, nodes: &NodeFiles) -> Result<Fetched, Error> {
        let mut this: Self = Self::file(mount).read();
        if this.0.is_empty() {
            return Ok(Fetched::default());
        }
        Ok(this.0.remove(&nodes.identity(mount).await?).unwrap_or_default())
    }

    pub fn write(mount: &StoredMount, identity: String, fetched: Fetched) -> io::Result<()> {
        let mut this: Self = Self::file(mount).read();
        this.0.insert(identity, fetched);
        Self::file(mount).write(&this)
    }

    fn file(mount: &StoredMount) -> CacheFile {
        CacheFile::new(mount.volume.as_str(), &mount.root)
    }
}

/// What a stored directory does not get of its source.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct LeftOut {
    pub(crate) ignored: BTreeSet<PathBuf>,
    /// When `.env` was last edited, if it exists.
    pub(crate) env_modified: Option<SystemTime>,
}

impl LeftOut {
    pub(crate) fn new(source: &Path, ignored: &BTreeSet<PathBuf>) -> Self {
        let env_modified = fs::metadata(source.join(".env")).and_then(|metadata| metadata.modified()).ok();
        Self { ignored: ignored.clone(), env_modified }
    }

    pub(crate) fn without_reported(self, source: &Path) -> Self {
        let reported: Self = CacheFile::new("left-out", source).read();
        let env_modified = self.env_modified.filter(|time| Some(*time) != reported.env_modified);
        Self { ignored: &self.ignored - &reported.ignored, env_modified }
    }

    pub(crate) fn mark_reported(&self, source: &Path) {
        // Without a writable cache, the next apply repeats the warning.
        _ = CacheFile::new("left-out", source).write(self);
    }
}

/// The stacks that were applied from one directory, whatever its path was then.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct AppliedStacks {
    pub all: BTreeSet<StackName>,
    /// Those that got their name from the directory.
    pub named_after_directory: BTreeSet<StackName>,
}

impl AppliedStacks {
    pub fn read(directory: &Path) -> Self {
        Self::file(directory).read()
    }

    pub fn record(directory: &Path, stack: &StackName, is_named_after_directory: bool) {
        let mut this = Self::read(directory);
        let is_new = this.all.insert(stack.clone());
        if is_named_after_directory && this.named_after_directory.insert(stack.clone()) || is_new {
            // Without a writable cache, only the Git remote shows that the directory was renamed.
            _ = Self::file(directory).write(&this);
        }
    }

    /// A rename keeps the inode. The creation time tells the directory from a later one that reuses it.
    fn file(directory: &Path) -> CacheFile {
        let Ok(metadata) = fs::metadata(directory) else { return CacheFile(None) };
        let created = metadata.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        let identity = format!("{}-{}", metadata.ino(), created.map_or(metadata.dev().into(), |time| time.as_nanos()));
        CacheFile::new("stacks", identity.as_ref())
    }
}
