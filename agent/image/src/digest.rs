//! SHA-256 digests: as values, as file names, and computed over streams.

use std::{fmt, io, str::FromStr};

use aws_lc_rs::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// A SHA-256 digest, written `sha256:` and 64 lower-case hexadecimal digits.
///
/// Other algorithms that OCI descriptors allow are rejected, because images do not use them in practice.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Digest([u8; 32]);

#[derive(Debug, thiserror::Error)]
#[error("{0:?} is not a digest: write sha256: and 64 hexadecimal digits")]
pub struct InvalidDigest(String);

impl Digest {
    pub fn of(bytes: &[u8]) -> Self {
        Self(Sha256::digest(bytes).into())
    }

    pub fn finished(hasher: Sha256) -> Self {
        Self(hasher.finalize().into())
    }

    /// Reads 64 lower-case hexadecimal digits.
    pub(super) fn from_hex(hex: &str) -> Option<Self> {
        let mut bytes = [0; 32];
        if hex.len() != 64 {
            return None;
        }
        for (byte, pair) in bytes.iter_mut().zip(hex.as_bytes().as_chunks::<2>().0) {
            *byte = nibble(pair[0])? << 4 | nibble(pair[1])?;
        }
        Some(Self(bytes))
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    pub fn hex(&self) -> String {
        hex::encode(self.0)
    }

    /// The ChainID of a layer on top of `parent`, by the OCI image specification ("Layer ChainID").
    pub(super) fn chain(parent: Option<Digest>, diff: Digest) -> Self {
        match parent {
            None => diff,
            Some(parent) => Self::of(format!("{parent} {diff}").as_bytes()),
        }
    }
}

fn nibble(digit: u8) -> Option<u8> {
    match digit {
        b'0'..=b'9' => Some(digit - b'0'),
        b'a'..=b'f' => Some(digit - b'a' + 10),
        _ => None,
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "sha256:{}", self.hex())
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl FromStr for Digest {
    type Err = InvalidDigest;
    fn from_str(text: &str) -> Result<Self, InvalidDigest> {
        text.strip_prefix("sha256:").and_then(Self::from_hex).ok_or_else(|| InvalidDigest(text.to_owned()))
    }
}

impl TryFrom<String> for Digest {
    type Error = InvalidDigest;
    fn try_from(text: String) -> Result<Self, InvalidDigest> {
        text.parse()
    }
}

impl From<Digest> for String {
    fn from(digest: Digest) -> String {
        digest.to_string()
    }
}

/// A reader or writer that hashes and counts the bytes passing through it.
pub struct Hashing<T> {
    inner: T,
    /// Whole images pass through this. Unlike `sha2`, aws-lc is also fast on CPUs without x86's SHA extensions.
    hasher: Context,
    count: u64,
    limit: u64,
}

impl<T> Hashing<T> {
    pub fn new(inner: T) -> Self {
        Self::with_limit(inner, u64::MAX)
    }

    /// Fails once more than `limit` bytes have passed.
    pub(super) fn with_limit(inner: T, limit: u64) -> Self {
        Self { inner, hasher: Context::new(&SHA256), count: 0, limit }
    }

    /// The digest and the number of the bytes so far.
    pub fn finish(self) -> (Digest, u64) {
        (Digest(self.hasher.finish().as_ref().try_into().expect("SHA-256 has 32 bytes")), self.count)
    }

    fn pass(&mut self, data: &[u8]) -> io::Result<usize> {
        self.hasher.update(data);
        self.count += data.len() as u64;
        if self.count > self.limit { Err(io::ErrorKind::FileTooLarge.into()) } else { Ok(data.len()) }
    }
}

impl<T> fmt::Debug for Hashing<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Hashing").field("count", &self.count).finish_non_exhaustive()
    }
}

impl<R: io::Read> io::Read for Hashing<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.inner.read(buffer)?;
        self.pass(&buffer[..read])
    }
}

impl<W: io::Write> io::Write for Hashing<W> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let written = self.inner.write(data)?;
        self.pass(&data[..written])
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}
