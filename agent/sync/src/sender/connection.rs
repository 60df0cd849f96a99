//! The sender's end of the protocol.

use std::{
    mem,
    path::Path,
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;
use prost::Message;

use super::{
    index::{Index, Segment},
    pass::Progress,
};
use crate::{
    channel::{Incoming, MAX_RECORD, Outgoing, Reader, Writer},
    error::{Result, SyncError},
    hash::Hasher,
    message::{Data, End, Hello, Reply, ReplyRecord, Request, RequestRecord, VERSION, parse_array},
};

/// The channel cannot be polled, so the sender learns of the receiver's errors by reading the reply to a ping. It reads
/// each reply only when the next ping is due, after this many messages, so that it rarely has to wait.
const PING_INTERVAL: u32 = 32;

/// Limits the memory that a receiver can make the sender allocate. Files beyond that are sent whole.
const MAX_INVENTORY_RECORDS: u64 = 1 << 24;

pub(super) struct Connection {
    writer: Writer,
    reader: Reader,
    progress: Arc<Progress>,
    messages_since_ping: u32,
    is_ping_pending: bool,
}

impl Connection {
    pub(super) fn new(outgoing: Box<dyn Outgoing>, incoming: Box<dyn Incoming>, progress: Arc<Progress>) -> Self {
        let (writer, reader) = (Writer::new(outgoing), Reader::new(incoming));
        Self { writer, reader, progress, messages_since_ping: 0, is_ping_pending: false }
    }

    /// Sends the first message, and reads the receiver's inventory.
    pub(super) fn open(&mut self, roots: usize, hasher: &Hasher) -> Result<Index> {
        let hello = Hello { version: VERSION, roots: roots as u64, hash_key: Bytes::copy_from_slice(&hasher.0) };
        self.send_now(Request::Hello(hello))?;
        let (mut index, mut segments, mut records) = (Index::new(), Vec::new(), 0);
        loop {
            self.check_cancelled()?;
            records += 1;
            match self.reply()? {
                Reply::Done(()) => break,
                Reply::Segment(segment) if records <= MAX_INVENTORY_RECORDS => {
                    segments.push(Segment { offset: segment.offset, hash: parse_array(&segment.hash)? });
                }
                Reply::File(key) if records <= MAX_INVENTORY_RECORDS => {
                    index.insert(parse_array(&key)?, None, Some(mem::take(&mut segments)));
                }
                _ => {}
            }
        }
        index.end_pass();
        Ok(index)
    }

    /// Queues a request about the file at `path`.
    pub(super) fn send(&mut self, request: Request, path: &Path) -> Result<()> {
        let record = RequestRecord::from(request);
        if record.encoded_len() > MAX_RECORD {
            return Err(SyncError::TooLarge { path: path.to_owned() });
        }
        self.messages_since_ping += u32::from(self.writer.push(&record)?);
        if self.messages_since_ping == PING_INTERVAL {
            self.await_ping()?;
            self.send_now(Request::Ping(()))?;
            (self.messages_since_ping, self.is_ping_pending) = (0, true);
        }
        Ok(())
    }

    pub(super) fn send_data(&mut self, offset: u64, data: &[u8], path: &Path) -> Result<()> {
        self.send(Request::Data(Data { offset, bytes: Bytes::copy_from_slice(data) }), path)?;
        self.progress.sent.fetch_add(data.len() as u64, Ordering::Relaxed);
        Ok(())
    }

    /// Ends a pass, and waits until the receiver confirms it.
    pub(super) fn end(&mut self, end: End) -> Result<()> {
        self.check_cancelled()?;
        self.send_now(Request::End(end))?;
        self.await_ping()?;
        self.await_done()
    }

    /// Tells the receiver why the transfer ends. If the error was its own, this confirms that it has arrived.
    pub(super) fn abort(mut self, error: &SyncError) {
        // The first error is the one to report.
        let _ = self.send_now(Request::Failure(error.into()));
    }

    pub(super) fn check_cancelled(&self) -> Result<()> {
        if self.progress.cancelled.load(Ordering::Relaxed) { Err(SyncError::Cancelled) } else { Ok(()) }
    }

    fn send_now(&mut self, request: Request) -> Result<()> {
        self.writer.send(&RequestRecord::from(request))
    }

    fn await_ping(&mut self) -> Result<()> {
        if mem::take(&mut self.is_ping_pending) { self.await_done() } else { Ok(()) }
    }

    fn await_done(&mut self) -> Result<()> {
        match self.reply()? {
            Reply::Done(()) => Ok(()),
            _ => Err(SyncError::Protocol("a reply is out of order")),
        }
    }

    fn reply(&mut self) -> Result<Reply> {
        match self.reader.next::<ReplyRecord>()?.reply {
            Some(Reply::Failure(failure)) => Err(failure.into()),
            Some(reply) => Ok(reply),
            None => Err(SyncError::Protocol("a reply has an unknown type")),
        }
    }
}
