//! A layer that is still being unpacked, served to nodes that fetch it from this one at the same time.
//!
//! Their archive is rebuilt from the tar-split file and the unpacked files while both are being written. Guarantee:
//! they receive the original archive. If an entry replaces an earlier one, streaming cannot continue, and they get the
//! rest once the layer is complete. Blocks: not for async code.

use std::{
    fs::File,
    io::{self, Read, Write},
    path::PathBuf,
};

use roster_archive::Root;

use super::tar_split;
use crate::progress::{Keepalive, UnpackProgress};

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
    pub(super) fn write(&self, out: impl Write, heartbeat: Keepalive<'_>) -> io::Result<()> {
        let mut out = Counted { inner: out, written: 0, known: 0 };
        let tail = |file| Tail { file, growth: &self.growth, heartbeat };
        let (recipe, layer) = self.open()?;
        let followed = tar_split::reassemble(tail(recipe), &layer, &mut out, |content| Ok(tail(content.source.file)));
        if followed.is_ok() || !self.growth.look().spoilt {
            return followed.and_then(|()| out.flush());
        }
        loop {
            let now = self.growth.look();
            match now.end {
                Some(true) => break,
                Some(false) => return Err(lost()),
                None => self.growth.wait(now, heartbeat)?,
            }
        }
        let (recipe, layer) = self.open()?;
        (out.known, out.written) = (out.written, 0);
        tar_split::reassemble(recipe, &layer, &mut out, |content| Ok(content.source.file))?;
        out.flush()
    }

    fn open(&self) -> io::Result<(File, Root)> {
        let recipe = File::open(&self.aside.0).or_else(|_| File::open(&self.place.0))?;
        Ok((recipe, Root::layer(&self.aside.1).or_else(|_| Root::layer(&self.place.1))?))
    }
}

fn lost() -> io::Error {
    io::Error::other("the sending node failed to receive the layer")
}

/// Reads a file that is still being written, waiting at EOF until the layer is complete.
struct Tail<'t> {
    file: File,
    growth: &'t UnpackProgress,
    heartbeat: Keepalive<'t>,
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
                None => self.growth.wait(now, self.heartbeat)?,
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
