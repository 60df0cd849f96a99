//! A stream that hashes the bytes that pass through it.

use std::io::{self, Read, Write};

#[derive(Debug)]
pub(crate) struct Hashed<T> {
    pub(crate) inner: T,
    hasher: blake3::Hasher,
    /// Bytes that are not hashed yet. BLAKE3 is several times faster on large, aligned pieces.
    pending: Vec<u8>,
}

const PIECE: usize = 64 << 10;

impl<T> Hashed<T> {
    pub(crate) fn new(inner: T) -> Self {
        Self { inner, hasher: blake3::Hasher::new(), pending: Vec::with_capacity(PIECE) }
    }

    /// The content of a checksum entry at this position.
    pub(crate) fn checksum(&self) -> String {
        format!("{}\n", self.hasher.clone().update(&self.pending).finalize().to_hex())
    }

    fn add(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let (head, rest) = bytes.split_at(bytes.len().min(PIECE - self.pending.len()));
            self.pending.extend_from_slice(head);
            if self.pending.len() == PIECE {
                self.hasher.update(&self.pending);
                self.pending.clear();
            }
            bytes = rest;
        }
    }
}

impl<R: Read> Read for Hashed<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.inner.read(buffer)?;
        self.add(&buffer[..length]);
        Ok(length)
    }
}

impl<W: Write> Write for Hashed<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = self.inner.write(bytes)?;
        self.add(&bytes[..length]);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}
