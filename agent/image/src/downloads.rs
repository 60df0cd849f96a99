//! Partial layer downloads of incomplete images, kept so that the next pull can resume.
//!
//! ```text
//! ROOT/downloads/HEX     the first bytes of the blob with that digest, as the registry sent them
//! ```
//!
//! A blob is written here while it is unpacked, and removed once its image is in the store. Blobs left by a failed pull
//! are kept for a day, across restarts, up to a total size limit. If the disk is nearly full nothing is kept, to leave
//! space for the image itself. These files are not trusted: the reader verifies the digest and discards the file on a
//! mismatch.

use std::{
    collections::HashMap,
    fs::{self, File, OpenOptions},
    io::{self, Read, Write},
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use roster_util::{disk_space::has_room, task::blocking};
use tokio::sync::OwnedMutexGuard;

use crate::{digest::Digest, error::ImageError};

const MAX_AGE: Duration = Duration::from_secs(24 * 3600);
/// Interval between cleanups of leftover downloads.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(3600);
/// Bytes written between checks of free disk space.
const SPACE_CHECK_BYTES: u64 = 1 << 20;

type BlobLock = tokio::sync::Mutex<()>;

#[derive(Debug)]
pub(super) struct Downloads {
    dir: PathBuf,
    /// Maximum total size of the files left by failed pulls.
    limit: u64,
    /// Per-blob locks. A later pull of the same blob waits, then reuses what the first one downloaded.
    turns: Mutex<HashMap<Digest, Weak<BlobLock>>>,
    is_watched: AtomicBool,
}

impl Downloads {
    pub(super) fn new(dir: PathBuf, limit: u64) -> Self {
        Self { dir, limit, turns: Mutex::default(), is_watched: AtomicBool::new(false) }
    }

    /// Waits for exclusive access to the blob.
    pub(super) async fn claim(self: &Arc<Self>, digest: Digest) -> Claim {
        Claim {
            downloads: self.clone(),
            path: self.dir.join(digest.hex()),
            _turn: self.lock(digest).lock_owned().await,
        }
    }

    /// `None` if the blob is in use.
    pub(super) fn try_claim(self: &Arc<Self>, digest: Digest) -> Option<Claim> {
        Some(Claim {
            downloads: self.clone(),
            path: self.dir.join(digest.hex()),
            _turn: self.lock(digest).try_lock_owned().ok()?,
        })
    }

    fn lock(&self, digest: Digest) -> Arc<BlobLock> {
        let mut turns = self.turns.lock();
        turns.retain(|_, turn| turn.strong_count() > 0);
        let turn = turns.get(&digest).and_then(Weak::upgrade).unwrap_or_default();
        turns.insert(digest, Arc::downgrade(&turn));
        turn
    }

    pub(super) fn stored_bytes(&self, digest: Digest) -> u64 {
        fs::metadata(self.dir.join(digest.hex())).map_or(0, |file| file.len())
    }

    /// Removes the downloads of these blobs once their image is complete.
    pub(super) fn remove(&self, blobs: &[Digest]) {
        for blob in blobs {
            discard(&self.dir.join(blob.hex()));
        }
    }

    /// Removes downloads that are stale or over the size limit, or all of them if the disk is nearly full. Skips those
    /// in use. Returns whether any remain.
    pub(super) fn tidy(&self) -> Result<bool, ImageError> {
        let failed = |error| ImageError::io("clean up", &self.dir, error);
        let mut left = Vec::new();
        for entry in fs::read_dir(&self.dir).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            let digest = entry.file_name().to_str().and_then(Digest::from_hex);
            if digest.is_some_and(|digest| self.is_worked_on(digest)) {
                continue;
            }
            // The file may just have been removed because its image is complete.
            let Ok(meta) = entry.metadata() else { continue };
            let age = meta.modified().ok().and_then(|modified| modified.elapsed().ok()).unwrap_or_default();
            if digest.is_none() || age > MAX_AGE {
                discard(&entry.path());
            } else {
                left.push((age, meta.len(), entry.path()));
            }
        }
        left.sort();
        let mut room = if has_room(&self.dir).map_err(failed)? { self.limit } else { 0 };
        let mut is_left = false;
        // Keep the newest.
        for (_, size, path) in left {
            match room.checked_sub(size) {
                Some(rest) => (room, is_left) = (rest, true),
                None => {
                    room = 0;
                    discard(&path);
                }
            }
        }
        Ok(is_left)
    }

    fn is_worked_on(&self, digest: Digest) -> bool {
        let turns = self.turns.lock();
        turns.get(&digest).and_then(Weak::upgrade).is_some_and(|turn| turn.try_lock().is_err())
    }
}

/// Called after a failed pull: cleans up now, then periodically until no download remains.
pub(super) fn watch(downloads: &Arc<Downloads>) {
    if downloads.is_watched.swap(true, Ordering::AcqRel) {
        return;
    }
    let downloads = Arc::downgrade(downloads);
    tokio::spawn(async move {
        while let Some(downloads) = downloads.upgrade() {
            let tidied = {
                let downloads = downloads.clone();
                blocking(move || downloads.tidy()).await
            };
            match tidied {
                Ok(true) => {}
                Ok(false) => {
                    downloads.is_watched.store(false, Ordering::Release);
                    return;
                }
                Err(error) => tracing::warn!("cannot clean up interrupted downloads: {}", error.describe()),
            }
            drop(downloads);
            tokio::time::sleep(CLEANUP_INTERVAL).await;
        }
    });
}

fn discard(path: &Path) {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!(path = %path.display(), %error, "cannot remove a download that is no longer needed");
        }
        _ => {}
    }
}

/// Exclusive access to a blob's download file.
#[derive(Debug)]
pub(super) struct Claim {
    downloads: Arc<Downloads>,
    path: PathBuf,
    _turn: OwnedMutexGuard<()>,
}

/// The part of a blob that has already been downloaded.
#[derive(Debug)]
pub(super) struct PartialBlob {
    claim: Claim,
    file: File,
    pub(super) bytes: u64,
}

impl Claim {
    /// Opens or creates the download file. Blocks.
    pub(super) fn open(self, size: u64) -> Result<PartialBlob, ImageError> {
        let failed = |error| ImageError::io("open", &self.path, error);
        let options = OpenOptions::new().read(true).append(true).create(true).mode(0o600).clone();
        let file = options.open(&self.path).map_err(failed)?;
        let mut bytes = file.metadata().map_err(failed)?.len();
        if bytes > size {
            file.set_len(0).map_err(failed)?;
            bytes = 0;
        }
        Ok(PartialBlob { claim: self, file, bytes })
    }
}

impl PartialBlob {
    /// Returns a reader of the downloaded part followed by `rest`. With `is_kept`, that is appended to the file.
    pub(super) fn then<R: Read>(&self, rest: R, is_kept: bool) -> ResumingReader<'_, R> {
        ResumingReader { arrived: self, offset: 0, rest, is_kept, unchecked: SPACE_CHECK_BYTES }
    }

    pub(super) fn append(&mut self, piece: &[u8]) -> Result<(), ImageError> {
        self.keep(piece, &mut (self.bytes % SPACE_CHECK_BYTES))?;
        self.bytes += piece.len() as u64;
        Ok(())
    }

    /// Deletes the file because its content is invalid.
    pub(super) fn discard(self) {
        discard(&self.claim.path);
    }

    fn keep(&self, piece: &[u8], unchecked: &mut u64) -> Result<(), ImageError> {
        let failed = |error| ImageError::io("write", &self.claim.path, error);
        *unchecked += piece.len() as u64;
        if *unchecked >= SPACE_CHECK_BYTES {
            *unchecked = 0;
            if !has_room(&self.claim.downloads.dir).map_err(failed)? {
                self.file.set_len(0).map_err(failed)?;
                self.claim.downloads.tidy()?;
                return Err(failed(io::ErrorKind::StorageFull.into()));
            }
        }
        (&self.file).write_all(piece).map_err(failed)
    }
}

#[derive(Debug)]
pub(super) struct ResumingReader<'a, R> {
    arrived: &'a PartialBlob,
    /// Bytes read from the file.
    offset: u64,
    rest: R,
    is_kept: bool,
    /// Bytes written since the last check of free disk space.
    unchecked: u64,
}

impl<R: Read> Read for ResumingReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.offset < self.arrived.bytes {
            let read = self.arrived.file.read_at(buffer, self.offset)?;
            self.offset += read as u64;
            // EOF here means that another process truncated the file.
            return if read > 0 || buffer.is_empty() { Ok(read) } else { Err(io::ErrorKind::UnexpectedEof.into()) };
        }
        let read = self.rest.read(buffer)?;
        if self.is_kept
            && let Err(error) = self.arrived.keep(&buffer[..read], &mut self.unchecked)
        {
            // The pull itself continues. The file still holds a valid prefix of the blob, or nothing.
            tracing::debug!("cannot save a download for resuming: {}", error.describe());
            self.is_kept = false;
        }
        Ok(read)
    }
}
