//! Keeps disk space in reserve, and writes data back steadily.

use std::{
    panic,
    path::Path,
    sync::Arc,
    thread::{self, JoinHandle},
};

use nix::unistd::syncfs;

use crate::{
    error::{Context, Result, SyncError},
    node::Node,
};

/// Added to each write, for the rounding to the file system's blocks and for its metadata.
const OVERHEAD: u64 = 8 << 10;
/// Other programs use the disk too, so free space is measured again after this many bytes.
const SPACE_INTERVAL: u64 = 1 << 20;
/// A background sync starts after this many bytes. One large sync would stall other programs' writes to the disk.
const SYNC_INTERVAL: u64 = 64 << 20;

pub(super) struct Disk {
    reserve: u64,
    /// The root that was last written to, and the bytes that may be written there without measuring again.
    allowance: Option<(Arc<Node>, u64)>,
    unsynced: u64,
    background_sync: Option<JoinHandle<Result<()>>>,
}

impl Disk {
    pub(super) fn new(reserve: u64) -> Self {
        Self { reserve, allowance: None, unsynced: 0, background_sync: None }
    }

    /// Must be called before `bytes` are written to `path`. Blocks while the disk is behind.
    pub(super) fn allocate(&mut self, root: &Arc<Node>, bytes: u64, path: &Path) -> Result<()> {
        let bytes = bytes + OVERHEAD;
        let allowance = match &self.allowance {
            Some((last, allowance)) if Arc::ptr_eq(last, root) && *allowance >= bytes => *allowance,
            _ => root.free_space()?.saturating_sub(self.reserve).min(bytes + SPACE_INTERVAL),
        };
        let left = allowance.checked_sub(bytes).ok_or_else(|| SyncError::DiskFull { path: path.to_owned() })?;
        self.allowance = Some((root.clone(), left));
        self.unsynced += bytes;
        if self.unsynced >= SYNC_INTERVAL {
            self.await_background_sync()?;
            let root = root.clone();
            let thread = thread::Builder::new().name("sync".to_owned()).spawn(move || sync(&root));
            (self.background_sync, self.unsynced) = (Some(thread.context("start a thread to sync", path)?), 0);
        }
        Ok(())
    }

    /// Makes everything durable, including what an interrupted earlier copy wrote.
    pub(super) fn sync(&mut self, roots: &[Arc<Node>]) -> Result<()> {
        self.await_background_sync()?;
        (self.allowance, self.unsynced) = (None, 0);
        roots.iter().try_for_each(|root| sync(root))
    }

    fn await_background_sync(&mut self) -> Result<()> {
        let Some(thread) = self.background_sync.take() else { return Ok(()) };
        thread.join().unwrap_or_else(|payload| panic::resume_unwind(payload))
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // A sync is still running only if the transfer has already failed.
        let _ = self.await_background_sync();
    }
}

fn sync(root: &Node) -> Result<()> {
    syncfs(&root.file).context("sync", &root.path)
}
