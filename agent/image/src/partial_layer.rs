//! A layer that is still being unpacked, served to nodes that fetch it from this one at the same time.
//!
//! Their archive is rebuilt from the tar-split file and the unpacked files while both are being written. Guarantee:
//! they receive the original archive. If an entry replaces an earlier one, streaming cannot continue, and they get the
//! rest once the layer is complete. Blocks: not for async code.

use std::{
    fs::File,
    io::{self, Read, Write},
    path::{Path, PathBuf},
    sync::{Condvar, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use super::{safe_path::Root, tar_split};

/// Keepalive interval while a reader waits for data.
pub(super) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// The progress of unpacking a layer.
#[derive(Debug, Default)]
pub(super) struct UnpackProgress {
    now: Mutex<ProgressState>,
    changed: Condvar,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct ProgressState {
    steps: u64,
    /// An entry has replaced a file that was already unpacked.
    spoilt: bool,
    /// `Some(true)` once the layer is complete, `Some(false)` if unpacking failed.
    end: Option<bool>,
}

impl UnpackProgress {
    pub(super) fn grow(&self) {
        self.change(|now| now.steps += 1);
    }

    /// Records that a file is being replaced. Must be called before the old file is removed.
    pub(super) fn spoil(&self) {
        self.change(|now| now.spoilt = true);
    }

    pub(super) fn end(&self, whole: bool) {
        self.change(|now| now.end = Some(whole));
    }

    fn change(&self, change: impl FnOnce(&mut ProgressState)) {
        change(&mut self.lock());
        self.changed.notify_all();
    }

    fn look(&self) -> ProgressState {
        *self.lock()
    }

    fn lock(&self) -> MutexGuard<'_, ProgressState> {
        self.now.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until the state differs from `was`. `pulse` sends a keepalive, and fails once the receiver is gone.
    fn wait(&self, was: ProgressState, pulse: Keepalive<'_>) -> io::Result<()> {
        let mut now = self.lock();
        while *now == was {
            let (next, waited) =
                self.changed.wait_timeout(now, KEEPALIVE_INTERVAL).unwrap_or_else(PoisonError::into_inner);
            now = next;
            if waited.timed_out() {
                drop(now);
                pulse()?;
                now = self.lock();
            }
        }
        Ok(())
    }
}

pub(super) type Keepalive<'p> = &'p (dyn Fn() -> io::Result<()> + 'p);

#[derive(Debug)]
pub(super) struct PartialLayer {
    pub(super) growth: std::sync::Arc<UnpackProgress>,
    /// Paths of the tar-split file and the layer directory: in staging (`aside`), and once the image is complete
    /// (`place`).
    pub(super) aside: (PathBuf, PathBuf),
    pub(super) place: (PathBuf, PathBuf),
}

impl PartialLayer {
    /// Writes the layer's archive as it arrives.
    pub(super) fn write(&self, out: impl Write, pulse: Keepalive<'_>) -> io::Result<()> {
        let mut out = Counted { inner: out, written: 0, known: 0 };
        let tail = |file| Tail { file, growth: &self.growth, pulse };
        let (recipe, layer) = self.open()?;
        let followed = tar_split::reassemble(tail(recipe), &layer, &mut out, tail);
        if followed.is_ok() || !self.growth.look().spoilt {
            return followed.and_then(|()| out.flush());
        }
        loop {
            let now = self.growth.look();
            match now.end {
                Some(true) => break,
                Some(false) => return Err(lost()),
                None => self.growth.wait(now, pulse)?,
            }
        }
        let (recipe, layer) = self.open()?;
        (out.known, out.written) = (out.written, 0);
        tar_split::reassemble(recipe, &layer, &mut out, |file| file)?;
        out.flush()
    }

    fn open(&self) -> io::Result<(File, Root)> {
        let dir = |path: &Path| Root::open(path).map_err(io::Error::other);
        let recipe = File::open(&self.aside.0).or_else(|_| File::open(&self.place.0))?;
        Ok((recipe, dir(&self.aside.1).or_else(|_| dir(&self.place.1))?))
    }
}

fn lost() -> io::Error {
    io::Error::other("the sending node failed to receive the layer")
}

/// Reads a file that is still being written, waiting at EOF until the layer is complete.
struct Tail<'t> {
    file: File,
    growth: &'t UnpackProgress,
    pulse: Keepalive<'t>,
}

impl Read for Tail<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let now = self.growth.look();
            let read = self.file.read(buffer)?;
            // Check again after the read: the file may have been replaced in the meantime.
            if self.growth.look().spoilt {
                return Err(io::Error::other("a file was replaced"));
            }
            match now.end {
                _ if read > 0 || buffer.is_empty() => return Ok(read),
                Some(true) => return Ok(0),
                Some(false) => return Err(lost()),
                None => self.growth.wait(now, self.pulse)?,
            }
        }
    }
}

struct Counted<W> {
    inner: W,
    written: u64,
    /// Number of leading bytes to skip because they were already sent.
    known: u64,
}

impl<W: Write> Write for Counted<W> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let known = usize::try_from(self.known - self.written.min(self.known)).unwrap_or(usize::MAX).min(data.len());
        let written = if known == 0 { self.inner.write(data)? } else { known };
        self.written += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}
