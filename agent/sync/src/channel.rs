//! The transport's interface, and the batching of records into its messages.

use std::{io, mem};

use bytes::Bytes;
use prost::Message;

use crate::error::{Result, SyncError};

/// The size limit of a message, in bytes.
pub const MAX_MESSAGE: usize = 1 << 20;
/// A batch is sent at this size: large enough to amortise the transport's cost, and small enough for the CPU's cache.
const BATCH: usize = 256 << 10;
/// The size limit of a record, so that it fits into any batch that is not yet full, with its length prefix.
pub(crate) const MAX_RECORD: usize = MAX_MESSAGE - BATCH - 16;

/// The sending end of an ordered, reliable channel that buffers a bounded number of messages, but at least one.
pub trait Outgoing: Send {
    /// Blocks while the buffer is full. Fails once the peer is gone or the transfer is cancelled. Messages are not
    /// empty, and at most [`MAX_MESSAGE`] bytes long.
    fn send(&mut self, message: Bytes) -> io::Result<()>;
}

/// The receiving end of such a channel.
pub trait Incoming: Send {
    /// Blocks until a message arrives. Fails once the peer is gone or the transfer is cancelled.
    fn receive(&mut self) -> io::Result<Bytes>;
}

pub(crate) struct Writer {
    outgoing: Box<dyn Outgoing>,
    batch: Vec<u8>,
}

impl Writer {
    pub(crate) fn new(outgoing: Box<dyn Outgoing>) -> Self {
        Self { outgoing, batch: Vec::new() }
    }

    /// Adds a record of at most [`MAX_RECORD`] bytes to the batch. Returns whether that filled and sent the batch.
    pub(crate) fn push(&mut self, record: &impl Message) -> Result<bool> {
        prost::encoding::encode_varint(record.encoded_len() as u64, &mut self.batch);
        record.encode_raw(&mut self.batch);
        let is_full = self.batch.len() >= BATCH;
        if is_full {
            self.flush()?;
        }
        Ok(is_full)
    }

    /// Sends the record at once, after those in the batch.
    pub(crate) fn send(&mut self, record: &impl Message) -> Result<()> {
        self.push(record)?;
        self.flush()
    }

    pub(crate) fn flush(&mut self) -> Result<()> {
        if self.batch.is_empty() {
            return Ok(());
        }
        let next = Vec::with_capacity(self.batch.len());
        self.outgoing.send(mem::replace(&mut self.batch, next).into()).map_err(SyncError::Channel)
    }
}

pub(crate) struct Reader {
    incoming: Box<dyn Incoming>,
    batch: Bytes,
}

impl Reader {
    pub(crate) fn new(incoming: Box<dyn Incoming>) -> Self {
        Self { incoming, batch: Bytes::new() }
    }

    pub(crate) fn next<M: Message + Default>(&mut self) -> Result<M> {
        if self.batch.is_empty() {
            self.batch = self.incoming.receive().map_err(SyncError::Channel)?;
        }
        // After an error, the rest of the batch is dropped, because the start of its next record is unknown.
        let mut batch = mem::take(&mut self.batch);
        if batch.len() > MAX_MESSAGE {
            return Err(SyncError::Protocol("it is too long"));
        }
        let record = M::decode_length_delimited(&mut batch).map_err(|_| SyncError::Protocol("it cannot be decoded"))?;
        self.batch = batch;
        Ok(record)
    }
}
