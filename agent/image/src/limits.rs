//! Resource limits for images. They are far above any real image, and exist to stop decompression bombs.

use std::time::Duration;

use roster_archive::{MAX_DEPTH, read::Bounds};

/// Bytes all layers of one image may unpack to.
const UNPACKED_BYTES: u64 = 64 << 30;
/// Bytes of one archive given to `load`, after decompression.
const ARCHIVE_BYTES: u64 = 128 << 30;
/// Total bytes of partial downloads kept from failed pulls.
const DOWNLOAD_BYTES: u64 = 32 << 30;
/// Bytes of the layer of a committed container.
const COMMIT_BYTES: u64 = 32 << 30;
/// Files, directories and links in one layer.
const LAYER_ENTRIES: u64 = 2_000_000;
/// Files in an archive given to `load`: a handful for each layer.
const ARCHIVE_ENTRIES: u64 = 10_000;
/// Layers per image: within the kernel's limit on overlayfs lower directories, and the same as in Docker.
const LAYERS: usize = 127;
/// Bytes of one manifest, index or configuration. Parsed in memory, so it also bounds that.
const DOCUMENT_BYTES: u64 = 1 << 20;
/// Images in one archive.
const ARCHIVE_IMAGES: usize = 100;
/// Bytes of one extended header: holds a path, a link target and extended attributes of at most 64 KiB each.
const EXTENSION_BYTES: u64 = 1 << 20;
/// Bytes of the paths of one layer's directories, which are kept in memory until their times can be set.
const DIRECTORY_PATH_BYTES: usize = 16 << 20;
/// Nesting depth of image indexes.
const INDEX_DEPTH: usize = 4;
/// How long a download is retried without progress.
const DOWNLOAD_OUTAGE: Duration = Duration::from_secs(70);

#[derive(Clone, Debug)]
pub(super) struct Limits {
    pub(super) unpacked_bytes: u64,
    pub(super) archive_bytes: u64,
    pub(super) download_bytes: u64,
    pub(super) download_outage: Duration,
    pub(super) commit_bytes: u64,
    pub(super) layer_entries: u64,
    pub(super) archive_entries: u64,
    pub(super) layers: usize,
    pub(super) document_bytes: u64,
    pub(super) archive_images: usize,
    pub(super) path_depth: usize,
    pub(super) extension_bytes: u64,
    pub(super) directory_path_bytes: usize,
    pub(super) index_depth: usize,
    /// Unpacking stops at the disk's reserve.
    pub(super) keeps_reserve: bool,
}

impl Limits {
    pub(super) fn tar(&self, entries: u64) -> Bounds {
        Bounds { entries, extension_bytes: self.extension_bytes }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            unpacked_bytes: UNPACKED_BYTES,
            archive_bytes: ARCHIVE_BYTES,
            download_bytes: DOWNLOAD_BYTES,
            download_outage: DOWNLOAD_OUTAGE,
            commit_bytes: COMMIT_BYTES,
            layer_entries: LAYER_ENTRIES,
            archive_entries: ARCHIVE_ENTRIES,
            layers: LAYERS,
            document_bytes: DOCUMENT_BYTES,
            archive_images: ARCHIVE_IMAGES,
            path_depth: MAX_DEPTH,
            extension_bytes: EXTENSION_BYTES,
            directory_path_bytes: DIRECTORY_PATH_BYTES,
            index_depth: INDEX_DEPTH,
            keeps_reserve: false,
        }
    }
}
